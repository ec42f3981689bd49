//! Directory operations: creating, linking, renaming, removing and listing entries.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;

use fuser::{FileAttr, FileType, INodeNo, Owner, RenameFlags, ReplyDirectory, ReplyEmpty};
use rustix::io::Errno;
use scifs_abi::CONTROL_NAME;

use super::control;
use crate::expiry;
use crate::fuse::convert::{current_node_id, file_type, inode_of};
use crate::fuse::inodes::{Goal, Request, Values};
use crate::fuse::limits::CORRECTION_WAIT_MAX;
use crate::fuse::reply::Reply;
use crate::fuse::state::{MountState, Pool};
use crate::namespace::{
    Attr, Command, FsError, Inode, NamespaceError, NewInode, Query, QueryResult, RenameMode, Special, Time,
};
use crate::services::Services;
use crate::services::errno::{namespace_errno, queried_attr, replication_errno, unexpected_response};
use crate::user_map;

/// Entries per namespace query; roughly what fits in one READDIR reply.
const READDIR_BATCH: u32 = 128;

/// A name within a directory.
#[derive(Clone)]
pub(crate) struct Entry {
    pub(crate) parent: Inode,
    pub(super) name: Vec<u8>,
}

impl Entry {
    pub(crate) fn new(parent: INodeNo, name: &OsStr) -> Self {
        Self { parent: parent.0, name: name.as_bytes().to_vec() }
    }

    /// Looks the entry up in the local replica, which a preceding lookup or command has brought up to date.
    pub(crate) fn inode(&self, services: &Services) -> Option<Inode> {
        let query = Query::Lookup { parent: self.parent, name: self.name.clone() };
        Some(queried_attr(services.namespace.query_local(&query)).ok()?.inode)
    }

    /// Returns the directory and the name for a command. The control file's entry cannot be changed.
    fn into_parts(self) -> Result<(Inode, Vec<u8>), Errno> {
        if self.name == CONTROL_NAME.as_bytes() { Err(Errno::PERM) } else { Ok((self.parent, self.name)) }
    }
}

/// Creates an inode of any type.
pub(crate) fn create(
    services: &Services,
    entry: Entry,
    kind: NewInode,
    mode: u32,
    owner: Owner,
) -> Result<Attr, Errno> {
    let (parent, name) = entry.into_parts()?;
    let uid = user_map::uid(owner.uid);
    let gid = user_map::gid(owner.gid);
    let command = Command::Create { parent, name, kind, mode: mode & 0o7777, uid, gid, now: Time::now() };
    Ok(services.metadata.commit_inode(&command)?.0)
}

/// Returns the inode that mknod(2) creates for a file type.
pub(crate) fn mknod_kind(file_type: FileType, device: u32, file: NewInode) -> Result<NewInode, Errno> {
    let special = |kind| Ok(NewInode::Special { kind, device });
    match file_type {
        FileType::RegularFile => Ok(file),
        FileType::NamedPipe => special(Special::Fifo),
        FileType::Socket => special(Special::Socket),
        FileType::CharDevice => special(Special::CharDevice),
        FileType::BlockDevice => special(Special::BlockDevice),
        FileType::Directory => Err(Errno::PERM),
        FileType::Symlink => Err(Errno::INVAL),
    }
}

pub(crate) fn link(
    state: &MountState,
    services: &Services,
    request: Request,
    node: INodeNo,
    entry: Entry,
) -> Result<FileAttr, Errno> {
    if node == control::INODE {
        return Err(Errno::PERM);
    }
    let (parent, name) = entry.into_parts()?;
    let command = Command::Link { inode: inode_of(node), parent, name, now: Time::now() };
    let (attr, _) = services.metadata.commit_inode(&command)?;
    let forced = state.inodes.force(node, request, Goal::Forcible, attr)?;
    state.inodes.table.add_lookup(node, Values::of(&attr), |_| ());
    Ok(FileAttr { ino: node, ..forced })
}

/// Prepares the reply to a request that has removed a name of the `victim`. The kernel then decrements its
/// own link count, and refuses further links if that leaves zero. Blocks.
pub(crate) fn finish_removal(state: &MountState, request: Request, victim: Option<Inode>) {
    let Some(node) = victim.map(|inode| current_node_id(inode, &state.files)) else { return };
    state.inodes.table.with(node, |record| record.belief.on_removal(request));
    if state.inodes.reach_within(node, Goal::Linked, CORRECTION_WAIT_MAX).is_err() {
        expiry::CORRECTION.count();
    }
}

pub(crate) fn unlink(services: &Services, entry: Entry) -> Result<(), Errno> {
    let (parent, name) = entry.into_parts()?;
    services.metadata.commit(&Command::Unlink { parent, name, now: Time::now() }).map(drop)
}

pub(crate) fn rmdir(services: &Services, Entry { parent, name }: Entry) -> Result<(), Errno> {
    services.metadata.commit(&Command::RmDir { parent, name, now: Time::now() }).map(drop)
}

/// Renames an entry. Like ext4, it first secures the data of a file that replaces another, so that a failure
/// leaves the old or the new contents.
pub(crate) fn rename(
    state: &Arc<MountState>,
    from: Entry,
    to: Entry,
    flags: RenameFlags,
    reply: Reply<ReplyEmpty>,
) {
    let mut unsecured = Vec::new();
    if let Ok(services) = state.incarnations.current()
        && let Some(target) = to.inode(&services)
    {
        unsecured.extend(from.inode(&services));
        if flags == RenameFlags::RENAME_EXCHANGE {
            unsecured.push(target);
        }
        unsecured.retain(|inode| may_lose_writes(state, &services, *inode));
    }
    let request = reply.request();
    let pool = if unsecured.is_empty() { Pool::Namespace } else { Pool::Replicate };
    state.reply_from(pool, reply, move |state, services| {
        for inode in unsecured {
            services.replicator.secure_all_writes(inode).map_err(|error| replication_errno(inode, error))?;
            if services.metadata.has_write_error(inode) {
                return Err(refuse_replacement(inode));
            }
            state.publisher.publish(services, inode)?;
        }
        let victim = if flags.is_empty() { to.inode(services) } else { None };
        let damaged = from.inode(services).filter(|inode| services.metadata.has_write_error(*inode));
        match damaged {
            Some(inode) => move_aside(services, inode, from, to, flags)?,
            None => commit_rename(services, from, to, flags)?,
        }
        finish_removal(state, request, victim);
        Ok(())
    });
}

/// Renames a file that has lost writes, unless that replaces another. The namespace decides that, because
/// another node may be creating the target. The file keeps its error for the next sync.
fn move_aside(
    services: &Services,
    inode: Inode,
    from: Entry,
    to: Entry,
    flags: RenameFlags,
) -> Result<(), Errno> {
    if flags == RenameFlags::RENAME_EXCHANGE {
        return Err(refuse_replacement(inode));
    }
    match commit_rename(services, from, to, flags | RenameFlags::RENAME_NOREPLACE) {
        Err(Errno::EXIST) if flags.is_empty() => Err(refuse_replacement(inode)),
        result => result,
    }
}

/// Returns the error for a damaged file that would replace another. Shells ignore the error of close(2), so
/// this may be the last chance to keep the good file.
fn refuse_replacement(inode: Inode) -> Errno {
    tracing::warn!(inode, "a file that has lost writes may not replace another; see scifs check");
    Errno::IO
}

/// Returns whether a failure could undo some writes to a file, or has done so unnoticed.
fn may_lose_writes(state: &MountState, services: &Services, inode: Inode) -> bool {
    services.namespace.read(|namespace| namespace.replicas().writers(inode).next().is_some())
        || state.publisher.has_delegated_changes(inode)
        || services.metadata.has_write_error(inode)
}

fn commit_rename(services: &Services, from: Entry, to: Entry, flags: RenameFlags) -> Result<(), Errno> {
    let mode = match flags {
        RenameFlags::RENAME_NOREPLACE => RenameMode::NoReplace,
        RenameFlags::RENAME_EXCHANGE => RenameMode::Exchange,
        _ if flags.is_empty() => RenameMode::Replace,
        _ => return Err(Errno::INVAL),
    };
    let (parent, name) = from.into_parts()?;
    let (new_parent, new_name) = to.into_parts()?;
    services
        .metadata
        .commit(&Command::Rename { parent, name, new_parent, new_name, mode, now: Time::now() })
        .map(drop)
}

pub(crate) fn readlink(services: &Services, inode: Inode) -> Result<Vec<u8>, Errno> {
    match services.metadata.query(&Query::ReadLink { inode })? {
        QueryResult::Target(target) => Ok(target),
        _ => Err(unexpected_response("readlink")),
    }
}

pub(crate) fn readdir(state: &Arc<MountState>, inode: Inode, after: u64, mut reply: Reply<ReplyDirectory>) {
    let services = match state.incarnations.current() {
        Ok(services) => services,
        Err(errno) => return reply.error(errno),
    };
    // The lease on the attributes of a directory covers its listing. The kernel does not keep that itself,
    // because its cache of listings has no timeout.
    if state.cache.find(&services, &Query::GetAttr { inode }).is_some() {
        let result = list(|query| services.namespace.query_local(query), inode, after, reply.raw_mut());
        return reply.send(result);
    }
    state.defer(Pool::Namespace, move |_| {
        let result = list(|query| services.namespace.query(query), inode, after, reply.raw_mut());
        reply.send(result);
    });
}

/// Fills `buffer` with the entries that follow the cookie `after`.
fn list(
    query: impl Fn(&Query) -> Result<QueryResult, NamespaceError>,
    inode: Inode,
    mut after: u64,
    buffer: &mut ReplyDirectory,
) -> Result<(), Errno> {
    loop {
        let entries = match query(&Query::ReadDir { inode, after, max: READDIR_BATCH }) {
            Ok(QueryResult::Entries(entries)) if entries.is_empty() => return Ok(()),
            Ok(QueryResult::Entries(entries)) => entries,
            Ok(_) => return Err(unexpected_response("readdir")),
            // A directory that was removed while open reads as empty.
            Err(NamespaceError::Fs(FsError::Stale)) => return Ok(()),
            Err(error) => return Err(namespace_errno(error)),
        };
        for entry in &entries {
            let name = OsStr::from_bytes(&entry.name);
            let is_full = buffer.add(INodeNo(entry.inode), entry.cookie, file_type(entry.kind), name);
            if is_full {
                return Ok(());
            }
            after = entry.cookie;
        }
    }
}
