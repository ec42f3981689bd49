//! Answers the requests of a replay, without changing anything. See `fuse/inotify/mod.rs`.

use std::sync::Arc;

use fuser::{FileAttr, FileHandle, FopenFlags, INodeNo, ReplyAttr, ReplyEmpty, ReplyEntry, ReplyOpen};
use rustix::io::Errno;
use scifs_abi::INODE_BITS;

use super::{attr, control};
use crate::fuse::convert::{entry_attr, file_attr, file_type, inode_of, node_id};
use crate::fuse::inotify::{REFUSED, STAND_IN};
use crate::fuse::reply::Reply;
use crate::fuse::state::MountState;
use crate::namespace::{Attr, Component, Inode, Kind, Query};
use crate::pager::FileTable;
use crate::services::errno::queried_attr;

/// The handle of every file that a replay opens. No real operation accepts it.
pub(crate) const HANDLE: FileHandle = FileHandle(u64::MAX - 1);

pub(crate) fn lookup(state: &Arc<MountState>, parent: INodeNo, name: &[u8], reply: Reply<ReplyEntry>) {
    match state.inotify.script.look_up(parent.0, name) {
        Err(errno) => reply.error(errno),
        Ok(entry) if entry.inode == STAND_IN => {
            reply.send(Ok(FileAttr { ino: new_stand_in(state), ..invented(&entry) }))
        }
        Ok(entry) => with_attributes(state, entry.inode, entry_attr, |state, found| {
            // A process may have made a lookup while the query was under way.
            reply.send(state.inotify.script.check_current().and(found.or(Err(REFUSED))));
        }),
    }
}

/// Replies to RENAME, UNLINK or RMDIR. This is the last chance to save a dentry that is in use.
pub(crate) fn remove_name(state: &MountState, reply: Reply<ReplyEmpty>) {
    state.inotify.script.end_change();
    reply.send(state.inotify.script.check_current());
}

pub(crate) fn getattr(state: &Arc<MountState>, node: INodeNo, reply: Reply<ReplyAttr>) {
    with_attributes(state, inode_of(node), file_attr, |_, found| reply.send(found));
}

pub(crate) fn setattr(state: &Arc<MountState>, node: INodeNo, reply: Reply<ReplyAttr>) {
    let inode = inode_of(node);
    if state.inotify.script.begin_setattr(inode, || state.open_files.is_open(inode)) {
        getattr(state, node, reply);
    } else {
        reply.error(Errno::BUSY);
    }
}

/// Replies to MKNOD or MKDIR with a stand-in, which the next lookup of the name replaces.
pub(crate) fn create(state: &MountState, kind: Kind, reply: Reply<ReplyEntry>) {
    state.inotify.script.end_change();
    reply.send(Ok(FileAttr { ino: new_stand_in(state), kind: file_type(kind), perm: 0, ..control::ATTR }));
}

pub(crate) fn open(reply: Reply<ReplyOpen>) {
    let flags = FopenFlags::FOPEN_DIRECT_IO | FopenFlags::FOPEN_KEEP_CACHE | FopenFlags::FOPEN_NOFLUSH;
    reply.finish().opened(HANDLE, flags);
}

/// Finds the attributes that any process would get. An inode without links may be deleted at any
/// moment unless it is open, and a replay must still find it then.
fn with_attributes(
    state: &Arc<MountState>,
    inode: Inode,
    convert: fn(&Attr, &FileTable) -> FileAttr,
    done: impl FnOnce(&MountState, Result<FileAttr, Errno>) + Send + 'static,
) {
    let query = Query::GetAttr { inode };
    match state
        .incarnations
        .current()
        .and_then(|services| queried_attr(services.namespace.query_local(&query)))
    {
        Ok(attr) if attr.links > 0 || state.open_files.is_open(inode) => {
            attr::query(state, query, move |state, found| {
                done(state, found.map(|attr| convert(&attr, &state.files)))
            });
        }
        Ok(attr) => done(state, Ok(convert(&attr, &state.files))),
        Err(Errno::STALE) => {
            done(state, state.inotify.script.find(inode).map(|entry| invented(&entry)).ok_or(Errno::STALE))
        }
        Err(errno) => done(state, Err(errno)),
    }
}

/// Returns attributes for an inode that does not exist, or no longer does.
fn invented(entry: &Component) -> FileAttr {
    let Component { inode, kind, mode, uid, gid, .. } = *entry;
    FileAttr { ino: INodeNo(inode), kind: file_type(kind), perm: mode as u16, uid, gid, ..control::ATTR }
}

fn new_stand_in(state: &MountState) -> INodeNo {
    node_id(STAND_IN, state.inotify.script.next_stand_in() % (1 << (u64::BITS - INODE_BITS)))
}
