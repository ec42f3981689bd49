//! OPEN, CREATE, FLUSH, FSYNC and RELEASE.

use std::sync::Arc;

use fuser::{FileAttr, FileHandle, INodeNo, Owner, ReplyCreate, ReplyEmpty, ReplyOpen};
use nix::libc::{O_ACCMODE, O_EXCL, O_RDONLY, O_RDWR, O_TRUNC, O_WRONLY};
use rustix::fs::Access;
use rustix::io::Errno;

use super::dir::{self, Entry};
use super::{lazy, lookup};
use crate::fuse::convert::{inode_of, node_id};
use crate::fuse::inodes::{Goal, Request};
use crate::fuse::processes::ProcessOrigin;
use crate::fuse::reply::{Reply, SendValue};
use crate::fuse::state::{Handle, MountState, Pool, Updater};
use crate::namespace::{Attr, FileInfo, Inode, Kind};
use crate::pager::{FencingToken, File};
use crate::replication::ReplicationError;
use crate::services::Services;
use crate::services::errno::replication_errno;
use crate::sync::locks::LockSpace;
use crate::user_map;
use crate::vm::{Ancestry, process_of};

/// The error of [`open_handle`] for a file that has yet to return to its last cut.
const ROLLING_BACK: Errno = Errno::INPROGRESS;

/// How often other nodes may create and remove a name during one CREATE.
const CREATE_ATTEMPTS: u32 = 16;

#[derive(Clone, Copy)]
pub(crate) struct OpenRequest {
    pub(crate) flags: i32,
    /// The TID of the caller.
    pub(crate) thread: u32,
}

/// The flag that the kernel adds to the open of execve(2).
const FMODE_EXEC: i32 = 0x20;

fn is_readable(flags: i32) -> bool {
    matches!(flags & O_ACCMODE, O_RDONLY | O_RDWR)
}

fn is_writable(flags: i32) -> bool {
    // Access mode 3 permits only ioctls, and the kernel grants it even on a read-only bind mount.
    matches!(flags & O_ACCMODE, O_WRONLY | O_RDWR)
}

/// Returns the permissions that an open with these flags requires.
pub(crate) fn required_access(flags: i32) -> Access {
    match flags & O_ACCMODE {
        O_RDONLY if flags & FMODE_EXEC != 0 => Access::EXEC_OK,
        O_RDONLY => Access::READ_OK,
        O_WRONLY => Access::WRITE_OK,
        _ => Access::READ_OK | Access::WRITE_OK,
    }
}

/// Selects the pool for an open. A read-write open may have to invalidate the page cache.
fn pool_for(flags: i32) -> Pool {
    if is_readable(flags) && is_writable(flags) { Pool::Invalidate } else { Pool::Namespace }
}

pub(crate) fn open(state: &Arc<MountState>, node: INodeNo, request: OpenRequest, reply: Reply<ReplyOpen>) {
    if is_writable(request.flags) {
        state.admit_change(request.thread, reply, move |state, reply| {
            open_admitted(state, node, request, reply)
        });
    } else {
        open_admitted(state, node, request, reply);
    }
}

fn open_admitted(state: &Arc<MountState>, node: INodeNo, request: OpenRequest, reply: Reply<ReplyOpen>) {
    let inode = inode_of(node);
    let services = state.incarnations.current();
    let is_fenced = state.files.get(inode).is_some_and(|file| file.fences().is_pending());
    state.defer(if is_fenced { Pool::Invalidate } else { pool_for(request.flags) }, move |state| {
        let open = |services: Arc<Services>| {
            open_handle(state, &services, node, request, || services.metadata.refresh(inode))
        };
        match services.and_then(open) {
            Err(ROLLING_BACK) => open_after_rollback(state, node, request, reply),
            Err(errno) => reply.error(errno),
            Ok((_, fh)) => {
                state.inodes.table.on_use(node, |belief| belief.on_open(is_writable(request.flags)));
                // The file may have grown since the kernel last asked, and only open files are extended.
                let size = state.inodes.with_current(node, |_, current| current.size).unwrap_or(0);
                let shared = Arc::clone(state);
                state.inodes.when_reached(node, [Goal::Openable, Goal::Mappable(size)], move |ready| {
                    reply.send(ready.map(|()| fh).inspect_err(|_| release(&shared, fh.0, false)));
                });
            }
        }
    });
}

fn open_after_rollback(
    state: &Arc<MountState>,
    node: INodeNo,
    request: OpenRequest,
    reply: Reply<ReplyOpen>,
) {
    let inode = inode_of(node);
    state.defer(Pool::Rollback, move |state| {
        let restored = state.incarnations.current().and_then(|services| {
            services.replicator.finish_rollback(inode).map_err(|error| {
                tracing::error!(inode, "failed to return a file to its last cut: {error}");
                if error == ReplicationError::Full { Errno::NOSPC } else { Errno::IO }
            })
        });
        match restored {
            Ok(()) => open(state, node, request, reply),
            Err(errno) => reply.error(errno),
        }
    });
}

pub(crate) fn create(
    state: &Arc<MountState>,
    entry: Entry,
    mode: u32,
    request: OpenRequest,
    owner: Owner,
    reply: Reply<ReplyCreate>,
) {
    let shared = Arc::clone(state);
    let flags = request.flags;
    let (creator, parent) = (reply.request(), entry.parent);
    state.reply_from(pool_for(flags), reply, move |state, services| {
        let delegate = if is_writable(flags) { services.namespace.member() } else { None };
        let mut attempts = 1..CREATE_ATTEMPTS;
        let inode = loop {
            match dir::create(services, entry.clone(), state.new_file(delegate), mode, owner) {
                Err(Errno::EXIST) if flags & O_EXCL == 0 => {}
                result => break result?.inode,
            }
            if let Some(opened) = open_existing(&shared, services, &entry, request, owner)? {
                return finish_create(&shared, creator, parent, flags, opened);
            }
            attempts.next().ok_or(Errno::STALE)?;
        };
        // The local replica suffices: any change by another node is ordered after this open.
        let opened = open_handle(&shared, services, node_id(inode, 0), request, || {
            if state.files.is_client() {
                // Another node may have got the size delegation before this one declared the file.
                return services.metadata.refresh(inode);
            }
            services.metadata.refresh_local(inode)
        });
        if opened.is_ok() && delegate.is_some() {
            state.delegations.accept(inode, || services.namespace.holds_delegation(inode));
            state.delegations.mark_original(inode);
            // Watchers wait for the close of a new file even if it stays empty, as a marker does.
            state.mtimes.closes.on_write(inode);
        }
        if let Err(errno) = opened
            && let Err(error) = dir::unlink(services, entry)
        {
            tracing::warn!(inode, %errno, %error, "failed to remove a new file that could not be opened");
        }
        finish_create(&shared, creator, parent, flags, opened?)
    });
}

fn finish_create(
    state: &Arc<MountState>,
    creator: Request,
    parent: Inode,
    flags: i32,
    (attr, fh): (Attr, FileHandle),
) -> Result<(FileAttr, FileHandle), Errno> {
    let entry = lookup::new_entry(state, creator, parent, &attr);
    state.inodes.table.with(INodeNo(attr.inode), |record| record.belief.on_open(is_writable(flags)));
    entry.map(|entry| (entry, fh)).inspect_err(|_| release(state, fh.0, false))
}

/// Opens the file that another node has created since the kernel's lookup. Returns `None` if it is gone again.
///
/// After CREATE, the kernel neither checks permissions nor truncates. Where that matters, ESTALE makes it repeat
/// the lookup, which it does only once.
fn open_existing(
    state: &Arc<MountState>,
    services: &Services,
    entry: &Entry,
    request: OpenRequest,
    caller: Owner,
) -> Result<Option<(Attr, FileHandle)>, Errno> {
    let Some(inode) = entry.inode(services) else { return Ok(None) };
    let attr = services.metadata.attr(inode)?;
    if attr.kind == Kind::Directory {
        return Err(Errno::ISDIR);
    }
    let truncates = request.flags & O_TRUNC != 0;
    let mut access = required_access(request.flags);
    if truncates {
        access |= Access::WRITE_OK;
    }
    let owner_access = Access::from_bits_truncate(attr.mode >> 6 & 0o7);
    let is_permitted = attr.uid == user_map::uid(caller.uid) && owner_access.contains(access);
    if attr.kind != Kind::File || !is_permitted || truncates && attr.size > 0 {
        return Err(Errno::STALE);
    }
    match open_handle(state, services, node_id(inode, 0), request, || services.metadata.refresh(inode)) {
        Ok(opened) => Ok(Some(opened)),
        Err(ROLLING_BACK) => Err(Errno::STALE),
        Err(errno) => Err(errno),
    }
}

fn open_handle(
    state: &Arc<MountState>,
    services: &Services,
    node: INodeNo,
    OpenRequest { flags, thread }: OpenRequest,
    refresh: impl FnOnce() -> Result<(Arc<File>, FileInfo), Errno>,
) -> Result<(Attr, FileHandle), Errno> {
    let inode = inode_of(node);
    state.open_files.add_ref(inode)?;
    let (file, info) = match services.declare_open(inode).and_then(|()| refresh()) {
        Ok(refreshed) => refreshed,
        Err(errno) => {
            state.open_files.drop_ref(inode);
            return Err(errno);
        }
    };
    state.on_rollbacks(inode, info.rollbacks);
    let token = FencingToken::new(file);
    // This follows the token, which any later rollback fences.
    if services.namespace.read(|namespace| namespace.replicas().is_restoring(inode)) {
        state.open_files.drop_ref(inode);
        return Err(ROLLING_BACK);
    }
    if node != node_id(inode, token.fences) {
        // This makes the kernel repeat the lookup, which finds the new node ID.
        state.open_files.drop_ref(inode);
        return Err(Errno::STALE);
    }
    if state.open_files.has_rolled_back(inode) {
        // Until the view of the rollback, the caller would see the locks of processes that it has fenced.
        if let Err(errno) = services.wait_for_view() {
            state.open_files.drop_ref(inode);
            return Err(errno);
        }
    }
    if token.file.fences().enforced() < token.fences {
        state.enforce_fences(services, &token.file);
    }
    state.open_files.model(inode)?.select(&services.pager, &token.file, info.consistency);
    let opener = Ancestry::of_thread(thread).unwrap_or_default();
    let mut handle = Handle::new(token, opener, is_readable(flags), is_writable(flags));
    if handle.readable && handle.writable && handle.file.is_replicated() {
        handle.updater =
            ProcessOrigin::of(opener.process).map(|origin| Updater { origin, rollbacks: info.rollbacks });
    }
    if state.lost_writes.affects(&handle) {
        tracing::warn!(inode, opener.process, "a program has lost writes to a file; restart it");
        handle.revoke();
    }
    if handle.allows_writable_mapping() {
        // FUSE does not report write faults, so the first writer invalidates pages that are cached shared.
        services.pager.io().begin_writing(&handle.file);
    }
    Ok((info.attr, FileHandle(state.handles.insert(handle))))
}

/// Handles close(2) of one descriptor: publishes lazy stores, releases the process's record locks, and
/// secures the data and the metadata.
pub(crate) fn flush(
    state: &Arc<MountState>,
    inode: Inode,
    fh: u64,
    lock_owner: u64,
    thread: u32,
    reply: Reply<ReplyEmpty>,
) {
    state.lost_locks.on_close(inode, lock_owner);
    let shared = Arc::clone(state);
    lazy::release_for(state, reply.id(), move |released| {
        let has_written = shared.handles.get(fh).is_ok_and(|handle| handle.completes_writes(lock_owner));
        if has_written {
            shared.mtimes.closes.close(inode);
        }
        let services = shared.incarnations.current().ok();
        let sync = move || match released.map(|()| shared.handles.get(fh)) {
            Ok(Ok(handle)) if handle.writable => {
                close_writer(&shared, handle, Closer { thread, has_written }, reply)
            }
            Ok(_) => reply.send(Ok(())),
            Err(errno) => reply.error(errno),
        };
        // The descriptor is closed even after an error, so its locks must not remain.
        match services.as_ref().and_then(|services| services.locks.get()) {
            Some(locks) => locks.release_owner(inode, LockSpace::Posix, lock_owner, sync),
            None => sync(),
        }
    });
}

/// The process that closes a descriptor.
struct Closer {
    thread: u32,
    /// It has made the last write(2) through the handle.
    has_written: bool,
}

/// Replies once a failure of this node can no longer leave a replicated file with its size but not its data.
fn close_writer(state: &Arc<MountState>, handle: Arc<Handle>, closer: Closer, mut reply: Reply<ReplyEmpty>) {
    let inode = handle.inode;
    // The loss of a lock fences other files too, but undoes none of their writes.
    if !handle.is_revoked() || handle.file.is_lazy() {
        reply = reply.guard(handle.token.clone());
    }
    // PostgreSQL repeats a failed write for ever, but starts crash recovery if close(2) fails.
    if reply.is_fenced() || handle.is_revoked() && handle.file.is_replicated() {
        return reply.error(Errno::IO);
    }
    if !handle.file.is_replicated() || !state.needs_flush(inode) {
        return sync_metadata(state, inode, true, reply);
    }
    state.defer(Pool::Replicate, move |state| {
        // A child that merely drops an inherited descriptor must not make each fork of a server wait for a
        // flush. The opener, or an heir that has outlived it, may have stored through a mapping.
        let opener = handle.opener.process;
        if !closer.has_written
            && process_of(closer.thread).is_some_and(|pid| pid != opener)
            && process_of(opener).is_some()
        {
            return reply.send(Ok(()));
        }
        let secured = state.incarnations.current().and_then(|services| {
            services.replicator.secure_own_writes(inode).map_err(|error| replication_errno(inode, error))
        });
        let Err(errno) = secured else { return sync_metadata(state, inode, true, reply) };
        // Nobody sees this error if the process is exiting.
        if !handle.has_requested_lock() && !handle.is_revoked() && !holds_locks(state, handle.opener.process)
        {
            state.lost_writes.insert(&handle);
        }
        reply.error(errno);
    });
}

fn holds_locks(state: &MountState, process: u32) -> bool {
    let held = state.incarnations.latest().and_then(|services| Ok(services.locks()?.held()));
    held.is_ok_and(|held| held.iter().any(|lock| lock.pid == process))
}

/// Handles fsync(2) and fdatasync(2).
pub(crate) fn fsync_handle(state: &Arc<MountState>, handle: &Handle, thread: u32, reply: Reply<ReplyEmpty>) {
    let inode = handle.inode;
    if !handle.is_fenced() {
        fsync(state, handle.token.clone(), thread, reply);
    } else if state.lost_writes.on_reported(handle) {
        state.reply_from(Pool::Namespace, reply, move |_, services| {
            Err(services.metadata.report_write_error(inode))
        });
    } else {
        reply.error(Errno::IO);
    }
}

/// Syncs a file for a descriptor, or for msync(2) on the fast path. Like Linux after a failed writeback, it
/// reports discarded writes once, even if the file has been opened since.
pub(crate) fn fsync<R: SendValue<Value: Default>>(
    state: &Arc<MountState>,
    token: FencingToken,
    thread: u32,
    reply: Reply<R>,
) {
    let inode = token.file.inode();
    let services = match state.incarnations.current() {
        Ok(services) => services,
        Err(errno) => return reply.error(errno),
    };
    if token.is_fenced() || !services.metadata.has_write_error(inode) {
        return sync_file(state, token, reply);
    }
    state.defer(Pool::Namespace, move |state| {
        // All users of the file have lost their locks. That tells a database such as SQLite to recover, and
        // an error would only make the recovery fail. The error remains for other programs.
        let is_recovering = process_of(thread).is_some_and(|process| {
            let mut handles = state.handles.opened_by(inode, process).into_iter();
            handles.any(|fh| state.handles.get(fh).is_ok_and(|handle| handle.writable))
                && holds_locks(state, process)
        });
        if is_recovering {
            sync_file(state, token, reply);
        } else {
            reply.error(services.metadata.report_write_error(inode));
        }
    });
}

fn sync_file<R: SendValue<Value: Default>>(state: &Arc<MountState>, token: FencingToken, reply: Reply<R>) {
    let inode = token.file.inode();
    lazy::release_then(state, reply.guard(token), move |state, reply| {
        let is_replicated = state.files.get(inode).is_some_and(|file| file.is_replicated());
        // A client may have writes that no contributor has yet.
        let has_clients = (state.incarnations.current())
            .is_ok_and(|services| services.cluster.view().members().any(|member| member.is_client));
        if !is_replicated && !has_clients {
            return sync_metadata(state, inode, false, reply);
        }
        state.reply_from(Pool::Replicate, reply, move |state, services| {
            state.publisher.sync_replicas(services, inode).map(|()| R::Value::default())
        });
    });
}

/// Replies once the file's size and modification time are published.
fn sync_metadata<R: SendValue<Value: Default>>(
    state: &Arc<MountState>,
    inode: Inode,
    is_closing: bool,
    reply: Reply<R>,
) {
    if !state.publisher.is_dirty(inode) {
        return reply.send(Ok(R::Value::default()));
    }
    state.reply_from(Pool::Publish, reply, move |state, services| {
        if is_closing && state.open_files.is_open_once(inode) {
            state.publisher.publish_and_return(services, inode)?;
        } else {
            state.publisher.publish(services, inode)?;
        }
        Ok(R::Value::default())
    });
}

/// Handles the last close of an open file. The kernel sends RELEASE asynchronously.
pub(crate) fn release(state: &Arc<MountState>, fh: u64, may_hold_flock: bool) {
    let Some(handle) = state.handles.remove(fh) else { return };
    let inode = handle.inode;
    state.fast_path.on_release(fh);
    state.inodes.table.on_use(handle.node(), |belief| belief.on_release(handle.writable));
    if handle.allows_writable_mapping() {
        state.page_cache.remove_writer(&handle.file);
    }
    // Stores through a mapping may have followed the last FLUSH.
    state.open_files.begin_release(inode);
    let is_writer = handle.writable;
    lazy::release_in_background(state, move |state| {
        if is_writer {
            state.on_writer_gone(inode);
        }
        finish_release(state, inode, fh, may_hold_flock);
    });
}

fn finish_release(state: &MountState, inode: Inode, fh: u64, may_hold_flock: bool) {
    if let Ok(services) = state.incarnations.current()
        && let Ok(locks) = services.locks()
    {
        if may_hold_flock {
            locks.release_owner(inode, LockSpace::Flock, fh, || {});
        }
        // The kernel sends no unlock request for OFD locks.
        locks.release_handle(inode, fh);
    }
    state.open_files.end_release(inode);
    state.open_files.drop_ref(inode);
}
