//! The [`fuser::Filesystem`] implementation, which times each request and routes it to its operation.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use fuser::{
    AccessFlags, CopyFileRangeFlags, FallocateFlags, FileHandle, FileType, Filesystem, FopenFlags, INodeNo,
    InitFlags, IoctlFlags, KernelConfig, LockOwner, LockType, Mode, OpenFlags, Owner, PollEvents,
    PollNotifier, RenameFlags, ReplyAttr, ReplyCopyFileRange, ReplyCreate, ReplyData, ReplyDirectory,
    ReplyEmpty, ReplyEntry, ReplyIoctl, ReplyLock, ReplyLseek, ReplyOpen, ReplyPoll, ReplyStatfs, ReplyStatx,
    ReplyWrite, ReplyXattr, Request, RequestId, SecurityContext, SetAttr, StatxMask, TimeOrNow, Whence,
    WriteFlags, XattrFlags,
};
use nix::libc::{O_APPEND, O_DSYNC};
use rustix::fs::Access;
use rustix::io::Errno;
use scifs_abi::{ATTACH, CONNECT, CONTROL_NAME};
use scifs_control::options::FastPathUsers;

use super::convert::{self, inode_of};
use super::inodes::{self, Belief};
use super::ops::dir::Entry;
use super::ops::ioctl::Target;
use super::ops::open::OpenRequest;
use super::ops::{
    attr, control, dir, fill, io, ioctl, lock, lookup, messages, open, own, setgid, sparse, xattr,
};
use super::processes;
use super::reply::{Reply, RequestMetrics, SendError, SendValue};
use super::session::negotiate;
use super::size::extend::WriteRequest;
use super::state::{MountState, Pool, mark_fuse_worker};
use super::transfers::{Incoming, Transfer, Transfers};
use super::watch::Viewer;
use super::workarounds::{OwnMount, WritebackBarrier, device_of};
use crate::failpoint::{self, Step};
use crate::namespace::{AttrChanges, NewInode};
use crate::services::Services;
use crate::sync::locks::{LockRequest, LockSpace};
use crate::user_map;

/// The inclusive end of a lock that covers the whole file.
const OFFSET_MAX: u64 = i64::MAX as u64;

pub(super) struct SciFs {
    pub(super) state: Arc<MountState>,
    pub(super) transfers: Arc<Transfers>,
    pub(super) metrics: RequestMetrics,
    pub(super) mountpoint: PathBuf,
    pub(super) fast_path_users: FastPathUsers,
}

impl SciFs {
    /// Starts handling a request. `kind` labels its latency metric.
    fn begin<R>(&self, kind: &'static str, req: &Request, reply: R) -> Reply<R> {
        self.record_arrival(req);
        self.begin_unrecorded(kind, req, reply)
    }

    fn record_arrival(&self, req: &Request) {
        self.state.arrivals.record(req.request_id().0);
    }

    /// Works like `begin` for a request that must take effect before it counts as arrived.
    fn begin_unrecorded<R>(&self, kind: &'static str, req: &Request, reply: R) -> Reply<R> {
        // `fuser` has no hook that runs when a worker starts.
        mark_fuse_worker();
        self.metrics.track(kind, request_of(req), reply)
    }

    /// Starts handling a request that changes names, and so holds the locks of their `directories`.
    fn begin_naming<R>(
        &self,
        kind: &'static str,
        req: &Request,
        directories: &[INodeNo],
        reply: R,
    ) -> Reply<R> {
        let reply = self.begin(kind, req, reply);
        for directory in directories {
            self.state.inodes.table.on_use(*directory, Belief::on_locked);
        }
        reply
    }

    /// Records a request that holds the lock of an inode, and whose reply overwrites its attributes.
    fn begin_forced<R>(&self, node: INodeNo, reply: Reply<R>) -> Reply<R> {
        let table = Arc::clone(&self.state.inodes.table);
        table.on_use(node, Belief::begin_change);
        reply.before_sending(move || _ = table.on_use(node, Belief::end_change))
    }

    /// Returns whether the daemon itself has made a request.
    fn is_own(&self, req: &Request) -> bool {
        self.state.inodes.mount.purpose_of(req.pid()).is_some()
    }

    /// Repeats the kernel's permission check if that may have used an outdated mode or owner.
    fn check_access(&self, req: &Request, ino: INodeNo, access: Access) -> Result<(), Errno> {
        let inode = inode_of(ino);
        if self.state.inodes.table.with(ino, |record| record.needs_access_checks) != Some(true) {
            return Ok(());
        }
        // The request for the attributes that the kernel may have ignored has updated the local replica.
        let attr = self.state.incarnations.current()?.metadata.local_attr(inode)?;
        let caller = Viewer::of_thread(req.pid(), uid_of(req), req.gid());
        if caller.may_access(&attr, access) { Ok(()) } else { Err(Errno::ACCESS) }
    }

    /// Runs an operation on the namespace pool and replies with its result.
    fn blocking<R: SendValue>(
        &self,
        reply: Reply<R>,
        operation: impl FnOnce(&Services) -> Result<R::Value, Errno> + Send + 'static,
    ) {
        self.state.reply_from(Pool::Namespace, reply, |_, services| operation(services));
    }

    /// Runs a change on the namespace pool, unless the caller has lost a lock, and replies with its result.
    fn change<R: SendValue>(
        &self,
        req: &Request,
        reply: Reply<R>,
        operation: impl FnOnce(&MountState, &Services) -> Result<R::Value, Errno> + Send + 'static,
    ) {
        self.state.admit_change(req.pid(), reply, |state, reply| {
            state.reply_from(Pool::Namespace, reply, operation)
        });
    }

    /// Runs a change with a copy of the request's data, once it is the caller's turn to use memory.
    fn with_data<R: SendError>(
        &self,
        req: &Request,
        data: &[u8],
        reply: Reply<R>,
        operation: impl FnOnce(&Arc<MountState>, Vec<u8>, Reply<R>) + Send + 'static,
    ) {
        let state = Arc::clone(&self.state);
        let thread = req.pid();
        self.transfers.admit_data(uid_of(req), data, move |admitted| match admitted {
            Ok(Incoming { permit, data }) => {
                state.admit_change(thread, reply.holding(permit), |state, reply| {
                    operation(state, data, reply)
                });
            }
            Err(errno) => reply.error(errno),
        });
    }

    /// Serves read(2), once it is the caller's turn to use memory.
    fn read_directly(&self, req: &Request, fh: FileHandle, offset: u64, size: u32, reply: Reply<ReplyData>) {
        let state = Arc::clone(&self.state);
        let transfer = Transfer { uid: uid_of(req), bytes: size as usize };
        self.transfers.admit(transfer, move |permit| match permit {
            Ok(permit) => state.with_handle(fh.0, reply.holding(permit), |services, handle, reply| {
                io::read(&state, services, handle, offset, size, reply);
            }),
            Err(errno) => reply.error(errno),
        });
    }

    fn create_inode(
        &self,
        req: &Request,
        entry: Entry,
        kind: NewInode,
        mode: Mode,
        owner: Owner,
        reply: Reply<ReplyEntry>,
    ) {
        let request = reply.request();
        self.change(req, reply, move |state, services| {
            let parent = entry.parent;
            let created = dir::create(services, entry, kind, mode.bits().into(), owner)?;
            lookup::new_entry(state, request, parent, &created)
        });
    }
}

fn request_of(req: &Request) -> inodes::Request {
    inodes::Request { thread: req.pid(), id: req.request_id().0 }
}

fn uid_of(req: &Request) -> u32 {
    // IDs are absent only on idmapped mounts, which are not enabled.
    req.uid().unwrap_or(u32::MAX)
}

fn is_unsupported_xattr(ino: INodeNo, name: &OsStr) -> bool {
    ino == control::INODE || xattr::is_unsupported(name.as_bytes())
}

impl Filesystem for SciFs {
    fn init(&mut self, req: &Request, config: &mut KernelConfig) -> std::io::Result<()> {
        self.record_arrival(req);
        negotiate(config)?;
        if self.state.config.is_caching {
            self.state.cache.enable(config.capabilities());
        }
        let device = device_of(rustix::fs::CWD, &self.mountpoint)?;
        self.state.device.get_or_init(|| device);
        if !config.capabilities().contains(InitFlags::FUSE_DIRECT_IO_ALLOW_MMAP) {
            tracing::warn!(
                "the kernel is older than Linux 6.6: MAP_SHARED fails with ENODEV, except under \
                 `scifs exec` or through scifs_map"
            );
        } else {
            self.state
                .page_cache
                .set_barrier(WritebackBarrier::new(config.kernel_abi(), &self.state.inodes.mount));
        }
        Ok(())
    }

    /// Releases the handles whose RELEASE the kernel dropped. The node may outlive its mount for a long time.
    fn destroy(&self) {
        for fh in self.state.handles.numbers() {
            open::release(&self.state, fh, true);
        }
        for fh in self.state.control_files.handles() {
            control::release(&self.state, fh);
        }
        self.state.inodes.table.clear();
    }

    fn forget(&self, req: &Request, ino: INodeNo, lookups: u64) {
        self.record_arrival(req);
        self.state.inodes.table.update(ino, |record| record.forget(lookups));
        if ino == OwnMount::DIRECTORY {
            // If this fails, the next correction tries again and reports it.
            self.state.inodes.spawn(|inodes| _ = inodes.mount.prepare());
        }
    }

    /// Cancels a lock, futex, barrier, message or prefetch wait. All other requests complete in bounded time.
    fn interrupt(&self, _: &Request, RequestId(id): RequestId) -> Result<(), fuser::Errno> {
        self.state.prefetches.complete(id, Err(Errno::INTR));
        if let Ok(services) = self.state.incarnations.current() {
            services.interrupt(id);
            // Applications do not repeat an unlock or a close after EINTR, so a release normally continues.
            if services.is_isolated() {
                self.state.uninterruptible.complete(id, Err(Errno::IO));
            }
        }
        // The request may not have started waiting yet, or this node may lose its lease before the request is
        // cancelled. EAGAIN makes `fuser` retry while it is pending.
        Err(fuser::Errno::EAGAIN)
    }

    fn lookup(&self, req: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let reply = self.begin("lookup", req, reply);
        if name == CONTROL_NAME {
            return reply.send(Ok(control::ATTR));
        }
        if self.is_own(req) {
            return own::lookup(&self.state, parent, name, reply);
        }
        lookup::lookup(&self.state, Entry::new(parent, name), reply);
    }

    fn getattr(&self, req: &Request, ino: INodeNo, fh: Option<FileHandle>, reply: ReplyAttr) {
        let reply = self.begin("getattr", req, reply);
        if ino == control::INODE {
            return reply.send(Ok(control::ATTR));
        }
        // The kernel passes the handle for SEEK_END, which must not reveal a size that has rolled back.
        let is_fenced = |fh: FileHandle| self.state.handles.get(fh.0).is_ok_and(|handle| handle.is_fenced());
        if fh.is_some_and(|fh| fh == WritebackBarrier::HANDLE || is_fenced(fh)) {
            return reply.error(Errno::IO);
        }
        match self.state.inodes.mount.purpose_of(req.pid()) {
            Some(purpose) => own::getattr(&self.state, ino, purpose, reply),
            None => lookup::get(&self.state, ino, fh.is_some(), reply),
        }
    }

    fn setattr(
        &self,
        req: &Request,
        ino: INodeNo,
        changes: SetAttr,
        fh: Option<FileHandle>,
        _kill_suid_gid: bool,
        reply: ReplyAttr,
    ) {
        let SetAttr { mode, uid, gid, size, atime, mtime, .. } = changes;
        let reply = self.begin("setattr", req, reply);
        if self.is_own(req) {
            return own::setattr(&self.state, ino, reply);
        }
        let mut reply = self.begin_forced(ino, reply);
        if ino == control::INODE {
            return reply.error(Errno::PERM);
        }
        if size.is_some()
            && fh.is_none()
            && let Err(errno) = self.check_access(req, ino, Access::WRITE_OK)
        {
            return reply.error(errno);
        }
        if size.is_some()
            && let Some(fh) = fh
            && let Ok(handle) = self.state.handles.get(fh.0)
        {
            reply = reply.counted(&handle.requests);
            if handle.is_fenced() {
                return reply.error(Errno::IO);
            }
        }
        let drop_setgid = (size.is_some() || uid.is_some() || gid.is_some())
            && setgid::must_drop(&self.state, req, inode_of(ino));
        let chooses_time = [atime, mtime].iter().any(|time| matches!(time, Some(TimeOrNow::SpecificTime(_))));
        let setter = attr::Setter { uid: uid_of(req), chooses_time };
        let changes = move || AttrChanges {
            mode: mode.map(|mode| mode.bits().into()),
            uid: uid.map(user_map::uid),
            gid: gid.map(user_map::gid),
            size,
            atime: atime.map(convert::time),
            mtime: mtime.map(convert::time),
            drop_privileges: false,
            drop_setgid,
        };
        self.state.admit_change(req.pid(), reply, move |state, reply| {
            attr::set(state, ino, setter, changes, reply)
        });
    }

    fn statfs(&self, req: &Request, _: INodeNo, reply: ReplyStatfs) {
        attr::statfs(&self.state, self.begin("statfs", req, reply));
    }

    /// Grants all access. The kernel checks permissions itself, under `default_permissions`.
    fn access(&self, req: &Request, _: INodeNo, _: AccessFlags, reply: ReplyEmpty) {
        self.begin("access", req, reply).send(Ok(()));
    }

    fn readlink(&self, req: &Request, ino: INodeNo, reply: ReplyData) {
        self.blocking(self.begin("readlink", req, reply), move |services| {
            dir::readlink(services, inode_of(ino))
        });
    }

    fn mknod(
        &self,
        req: &Request,
        parent: INodeNo,
        name: &OsStr,
        file_type: FileType,
        mode: Mode,
        _umask: Mode,
        rdev: u32,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let reply = self.begin_naming("mknod", req, &[parent], reply);
        match dir::mknod_kind(file_type, rdev, self.state.new_file(None)) {
            Ok(kind) => self.create_inode(req, Entry::new(parent, name), kind, mode, owner, reply),
            Err(errno) => reply.error(errno),
        }
    }

    fn mkdir(
        &self,
        req: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        _umask: Mode,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let reply = self.begin_naming("mkdir", req, &[parent], reply);
        self.create_inode(req, Entry::new(parent, name), NewInode::Directory, mode, owner, reply);
    }

    fn symlink(
        &self,
        req: &Request,
        parent: INodeNo,
        name: &OsStr,
        target: &Path,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let kind = NewInode::SymLink { target: target.as_os_str().as_bytes().to_vec() };
        self.create_inode(
            req,
            Entry::new(parent, name),
            kind,
            Mode::S_IRWXU | Mode::S_IRWXG | Mode::S_IRWXO,
            owner,
            self.begin_naming("symlink", req, &[parent], reply),
        );
    }

    fn link(&self, req: &Request, ino: INodeNo, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let entry = Entry::new(parent, name);
        let reply = self.begin_forced(ino, self.begin_naming("link", req, &[parent], reply));
        let request = reply.request();
        self.change(req, reply, move |state, services| dir::link(state, services, request, ino, entry));
    }

    fn unlink(&self, req: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let reply = self.begin_naming("unlink", req, &[parent], reply);
        let entry = Entry::new(parent, name);
        let request = reply.request();
        self.change(req, reply, move |state, services| {
            let victim = entry.inode(services);
            dir::unlink(services, entry).map(|()| dir::finish_removal(state, request, victim))
        });
    }

    fn rmdir(&self, req: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let reply = self.begin_naming("rmdir", req, &[parent], reply);
        let entry = Entry::new(parent, name);
        self.change(req, reply, |_, services| dir::rmdir(services, entry));
    }

    fn rename(
        &self,
        req: &Request,
        parent: INodeNo,
        name: &OsStr,
        new_parent: INodeNo,
        new_name: &OsStr,
        flags: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        let kind = if flags.is_empty() { "rename" } else { "rename2" };
        let reply = self.begin_naming(kind, req, &[parent, new_parent], reply);
        let from = Entry::new(parent, name);
        let to = Entry::new(new_parent, new_name);
        self.state
            .admit_change(req.pid(), reply, move |state, reply| dir::rename(state, from, to, flags, reply));
    }

    fn opendir(&self, req: &Request, _: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        let fh = FileHandle(self.state.control_files.open_directory());
        self.begin("opendir", req, reply).finish().opened(fh, FopenFlags::empty());
    }

    fn readdir(&self, req: &Request, ino: INodeNo, _: FileHandle, offset: u64, reply: ReplyDirectory) {
        dir::readdir(&self.state, inode_of(ino), offset, self.begin("readdir", req, reply));
    }

    fn releasedir(&self, req: &Request, _: INodeNo, fh: FileHandle, _: OpenFlags, reply: ReplyEmpty) {
        self.state.control_files.release_directory(fh.0);
        self.begin("releasedir", req, reply).send(Ok(()));
    }

    /// Succeeds immediately, because directory changes are replicated before they are acknowledged.
    fn fsyncdir(&self, req: &Request, _: INodeNo, _: FileHandle, _datasync: bool, reply: ReplyEmpty) {
        self.begin("fsyncdir", req, reply).send(Ok(()));
    }

    fn open(&self, req: &Request, ino: INodeNo, flags: OpenFlags, _kill_suid_gid: bool, reply: ReplyOpen) {
        let reply = self.begin("open", req, reply);
        if ino == control::INODE {
            return control::open(&self.state, flags.0, reply);
        }
        if self.is_own(req) {
            return reply.finish().opened(WritebackBarrier::HANDLE, WritebackBarrier::OPEN_FLAGS);
        }
        if let Err(errno) = self.check_access(req, ino, open::required_access(flags.0)) {
            return reply.error(errno);
        }
        open::open(&self.state, ino, OpenRequest { flags: flags.0, thread: req.pid() }, reply);
    }

    fn create(
        &self,
        req: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        _umask: Mode,
        OpenFlags(flags): OpenFlags,
        _kill_suid_gid: bool,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let reply = self.begin_naming("create", req, &[parent], reply);
        let request = OpenRequest { flags, thread: req.pid() };
        let entry = Entry::new(parent, name);
        self.state.admit_change(req.pid(), reply, move |state, reply| {
            open::create(state, entry, mode.bits().into(), request, owner, reply);
        });
    }

    fn flush(&self, req: &Request, ino: INodeNo, fh: FileHandle, owner: LockOwner, reply: ReplyEmpty) {
        let reply = self.begin("flush", req, reply);
        if ino == control::INODE {
            return control::flush(&self.state, fh.0, reply);
        }
        open::flush(&self.state, inode_of(ino), fh.0, owner.0, req.pid(), reply);
    }

    fn fsync(&self, req: &Request, ino: INodeNo, fh: FileHandle, _datasync: bool, reply: ReplyEmpty) {
        let reply = self.begin("fsync", req, reply);
        if ino == control::INODE {
            return control::flush(&self.state, fh.0, reply);
        }
        self.state.inodes.table.on_use(ino, Belief::on_locked);
        match self.state.handles.get(fh.0) {
            Ok(handle) => open::fsync_handle(&self.state, &handle, req.pid(), reply),
            Err(errno) => reply.error(errno),
        }
    }

    fn release(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        _: OpenFlags,
        flock_owner: Option<LockOwner>,
        _flush: bool,
        reply: ReplyEmpty,
    ) {
        let reply = self.begin_unrecorded("release", req, reply);
        failpoint::delay(Step::Release);
        if ino == control::INODE {
            control::release(&self.state, fh.0);
        } else {
            open::release(&self.state, fh.0, flock_owner.is_some());
        }
        self.record_arrival(req);
        reply.send(Ok(()));
    }

    fn read(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        lock_owner: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let reply = self.begin("read", req, reply);
        if fh == WritebackBarrier::HANDLE {
            return reply.error(Errno::IO);
        }
        // The kernel sends a lock owner with every direct read, and never with a page-cache fill.
        if lock_owner.is_some() {
            self.state.inodes.table.on_use(ino, |belief| belief.on_request(reply.request()));
            return self.read_directly(req, fh, offset, size, reply);
        }
        self.state.with_handle(fh.0, reply, |services, handle, reply| {
            self.state.fast_path.on_page_cache_fill(fh.0, reply.started());
            services.slow_path.on_fault(req.pid(), &handle.file, reply.started());
            fill::fill(&self.state, services, &handle, offset, size, reply);
        });
    }

    fn write(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        data: &[u8],
        write_flags: WriteFlags,
        flags: OpenFlags,
        lock_owner: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let reply = self.begin("write", req, reply);
        if write_flags.contains(WriteFlags::FUSE_WRITE_CACHE) {
            return io::write_back(&self.state, fh.0, offset, data, reply);
        }
        self.state.inodes.table.on_use(ino, Belief::on_write);
        let clear_setid = write_flags.contains(WriteFlags::FUSE_WRITE_KILL_SUIDGID);
        let drop_setgid = clear_setid && setgid::must_drop(&self.state, req, inode_of(ino));
        self.with_data(req, data, reply, move |state, data, reply| {
            setgid::drop_then(state, drop_setgid, fh.0, reply, move |state, reply| {
                state.with_handle(fh.0, reply, |services, handle, reply| {
                    handle.on_write(lock_owner.map_or(0, |owner| owner.0));
                    let append = flags.0 & O_APPEND != 0;
                    let is_sync = flags.0 & O_DSYNC != 0 && handle.file.is_replicated();
                    let request = WriteRequest {
                        handle,
                        offset,
                        append,
                        clear_setid,
                        is_sync,
                        state: Arc::clone(state),
                        reply,
                    };
                    io::write(state, services, request, data);
                });
            });
        });
    }

    fn fallocate(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        length: u64,
        mode: FallocateFlags,
        reply: ReplyEmpty,
    ) {
        let reply = self.begin("fallocate", req, reply);
        self.state.inodes.table.on_use(ino, Belief::on_locked);
        let drop_setgid = setgid::must_drop(&self.state, req, inode_of(ino));
        self.state.admit_change(req.pid(), reply, move |state, reply| {
            setgid::drop_then(state, drop_setgid, fh.0, reply, move |state, reply| {
                state.with_handle(fh.0, reply, |services, handle, reply| {
                    sparse::fallocate(state, services, handle, offset, length, mode, reply);
                });
            });
        });
    }

    fn lseek(
        &self,
        req: &Request,
        _: INodeNo,
        fh: FileHandle,
        offset: u64,
        whence: Whence,
        reply: ReplyLseek,
    ) {
        self.state.with_handle(fh.0, self.begin("lseek", req, reply), |_, handle, reply| {
            self.blocking(reply, move |services| sparse::seek(services, &handle, offset, whence));
        });
    }

    fn getxattr(&self, req: &Request, ino: INodeNo, name: &OsStr, size: u32, reply: ReplyXattr) {
        let reply = self.begin("getxattr", req, reply);
        if is_unsupported_xattr(ino, name) {
            return reply.error(Errno::OPNOTSUPP);
        }
        let name = name.as_bytes().to_vec();
        self.blocking(reply, move |services| Ok((xattr::get(services, inode_of(ino), name)?, size)));
    }

    fn setxattr(
        &self,
        req: &Request,
        ino: INodeNo,
        name: &OsStr,
        value: &[u8],
        flags: XattrFlags,
        _position: u32,
        _kill_sgid: bool,
        reply: ReplyEmpty,
    ) {
        let reply = self.begin("setxattr", req, reply);
        if is_unsupported_xattr(ino, name) {
            return reply.error(Errno::OPNOTSUPP);
        }
        let name = name.as_bytes().to_vec();
        self.with_data(req, value, reply, move |state, value, reply| {
            xattr::set(state, inode_of(ino), name, value, flags, reply);
        });
    }

    fn listxattr(&self, req: &Request, ino: INodeNo, size: u32, reply: ReplyXattr) {
        let reply = self.begin("listxattr", req, reply);
        let is_root = req.uid() == Some(0);
        if ino == control::INODE {
            return reply.send(Ok((Vec::new(), size)));
        }
        self.blocking(reply, move |services| Ok((xattr::list(services, inode_of(ino), is_root)?, size)));
    }

    fn removexattr(&self, req: &Request, ino: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let reply = self.begin("removexattr", req, reply);
        if is_unsupported_xattr(ino, name) {
            return reply.error(Errno::OPNOTSUPP);
        }
        let name = name.as_bytes().to_vec();
        self.change(req, reply, move |_, services| xattr::remove(services, inode_of(ino), name));
    }

    fn getlk(
        &self,
        req: &Request,
        ino: INodeNo,
        FileHandle(handle): FileHandle,
        LockOwner(owner): LockOwner,
        start: u64,
        end: u64,
        lock_type: LockType,
        reply: ReplyLock,
    ) {
        let reply = self.begin("getlk", req, reply);
        let kind = lock::kind(lock_type);
        let request =
            LockRequest { space: LockSpace::Posix, owner, pid: 0, start, end, kind, wait: false, handle };
        lock::test(&self.state, inode_of(ino), request, reply);
    }

    fn setlk(
        &self,
        req: &Request,
        ino: INodeNo,
        FileHandle(handle): FileHandle,
        LockOwner(owner): LockOwner,
        start: u64,
        end: u64,
        lock_type: LockType,
        pid: u32,
        wait: bool,
        reply: ReplyEmpty,
    ) {
        let reply = self.begin(if wait { "setlkw" } else { "setlk" }, req, reply);
        let kind = lock::kind(lock_type);
        let request = LockRequest { space: LockSpace::Posix, owner, pid, start, end, kind, wait, handle };
        lock::set(&self.state, inode_of(ino), request, reply);
    }

    fn flock(
        &self,
        req: &Request,
        ino: INodeNo,
        FileHandle(handle): FileHandle,
        _: LockOwner,
        lock_type: LockType,
        pid: u32,
        wait: bool,
        reply: ReplyEmpty,
    ) {
        let reply = self.begin(if wait { "setlkw" } else { "setlk" }, req, reply);
        let kind = lock::kind(lock_type);
        // The kernel derives its lock owner from the address of the `struct file`, which can be reused before
        // RELEASE arrives. Handles are never reused.
        let request = LockRequest {
            space: LockSpace::Flock,
            owner: handle,
            pid,
            start: 0,
            end: OFFSET_MAX,
            kind,
            wait,
            handle,
        };
        lock::set(&self.state, inode_of(ino), request, reply);
    }

    /// Reports whether a watch has an event, or a subscription a message. Every other file is always ready, but
    /// ENOSYS would make the kernel assume that for these too.
    fn poll(
        &self,
        req: &Request,
        _: INodeNo,
        fh: FileHandle,
        _: PollEvents,
        notifier: Option<PollNotifier>,
        reply: ReplyPoll,
    ) {
        let reply = self.begin("poll", req, reply);
        let readable = PollEvents::POLLIN | PollEvents::POLLRDNORM;
        let of_watch = self.state.watches.poll(fh.0, notifier.clone());
        reply.finish().poll(match of_watch.or_else(|| messages::poll(&self.state, fh.0, notifier)) {
            Some(true) => readable,
            Some(false) => PollEvents::empty(),
            None => readable | PollEvents::POLLOUT | PollEvents::POLLWRNORM,
        });
    }

    // After ENOSYS, the kernel has a fallback for the next three. `fuser` would give the same answer, but would
    // not record the arrival, and the next lock conflict would then wait for it.
    fn statx(&self, req: &Request, _: INodeNo, _: Option<FileHandle>, _: StatxMask, reply: ReplyStatx) {
        self.record_arrival(req);
        reply.error(fuser::Errno::ENOSYS);
    }

    fn tmpfile(
        &self,
        req: &Request,
        _: INodeNo,
        _: Mode,
        _: Mode,
        _: OpenFlags,
        _: bool,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        self.record_arrival(req);
        reply.error(fuser::Errno::ENOSYS);
    }

    fn copy_file_range(
        &self,
        req: &Request,
        _: INodeNo,
        _: FileHandle,
        _: u64,
        _: INodeNo,
        _: FileHandle,
        _: u64,
        _: u64,
        _: CopyFileRangeFlags,
        reply: ReplyCopyFileRange,
    ) {
        self.record_arrival(req);
        reply.error(fuser::Errno::ENOSYS);
    }

    fn ioctl(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        flags: IoctlFlags,
        command: u32,
        input: &[u8],
        _out_size: u32,
        reply: ReplyIoctl,
    ) {
        let uid = uid_of(req);
        let thread = req.pid();
        // Looking up the groups is too slow for the ioctls of locks and barriers.
        let may_attach = matches!(command, ATTACH | CONNECT)
            && self.fast_path_users.admits(uid, || processes::groups(thread, req.gid()));
        let caller = ioctl::Caller { uid, gid: req.gid(), thread, may_attach };
        let target = match ino {
            control::INODE => Target::Control(fh.0),
            _ if flags.contains(IoctlFlags::FUSE_IOCTL_DIR) => {
                Target::Directory { inode: inode_of(ino), fh: fh.0 }
            }
            _ => Target::File(fh.0),
        };
        ioctl::dispatch(&self.state, caller, target, command, input, self.begin("ioctl", req, reply));
    }
}
