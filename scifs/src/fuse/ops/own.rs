//! The requests that the daemon causes itself; see `workarounds/own_mount.rs`.
//!
//! Any other request may be waiting for them, and so may a receive thread. They are therefore answered at
//! once, from the local replica.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use fuser::{FileAttr, FileType, INodeNo, ReplyAttr, ReplyEntry};
use rustix::io::Errno;

use super::control;
use super::lookup::{Preparation, offer_attr, offer_entry};
use crate::fuse::convert::{current_node_id, file_attr, inode_of};
use crate::fuse::inodes::Values;
use crate::fuse::reply::{GENERATION, Reply};
use crate::fuse::state::MountState;
use crate::fuse::workarounds::{OwnMount, Purpose};
use crate::namespace::{Attr, ROOT};

const PRIVATE_DIRECTORY: FileAttr =
    FileAttr { ino: OwnMount::DIRECTORY, kind: FileType::Directory, perm: 0o111, ..control::ATTR };

/// The private directory never changes.
const PRIVATE_TIMEOUT: Duration = Duration::from_secs(1 << 20);

pub(crate) fn lookup(state: &MountState, parent: INodeNo, name: &OsStr, reply: Reply<ReplyEntry>) {
    if parent.0 == ROOT && state.inodes.mount.is_private_name(name) {
        return reply.finish().entry(&PRIVATE_TIMEOUT, &PRIVATE_DIRECTORY, GENERATION);
    }
    reply.send(find(state, parent, name));
}

fn find(state: &MountState, parent: INodeNo, name: &OsStr) -> Result<FileAttr, Errno> {
    if parent == OwnMount::DIRECTORY {
        let node = INodeNo(name.to_str().and_then(|name| name.parse().ok()).ok_or(Errno::NOENT)?);
        return Ok(offer_entry(state, node, &local_attr(state, node)?, Preparation::Complete));
    }
    let services = state.incarnations.latest()?;
    let inode = services.namespace.read(|replica| replica.paths().inode_at(parent.0, name.as_bytes()));
    let node = current_node_id(inode.ok_or(Errno::NOENT)?, &state.files);
    let attr = local_attr(state, node)?;
    Ok(offer_entry(state, node, &attr, Preparation::Complete))
}

pub(crate) fn getattr(state: &MountState, node: INodeNo, purpose: Purpose, reply: Reply<ReplyAttr>) {
    if node == OwnMount::DIRECTORY {
        return reply.finish().attr(&PRIVATE_TIMEOUT, &PRIVATE_DIRECTORY);
    }
    let answer = match purpose {
        Purpose::Refresh(inode) => state.inodes.answer_refresh(node, reply.request(), &inode),
        Purpose::Other => local_attr(state, node).map(|attr| {
            offer_attr(state, node, &attr, Preparation::Complete);
            file_attr(&attr, &state.files)
        }),
    };
    reply.send(answer);
}

pub(crate) fn setattr(state: &MountState, node: INodeNo, reply: Reply<ReplyAttr>) {
    let answer = state.inodes.with_current(node, |record, current| {
        record.belief.answer_setattr(reply.request(), Values::of(&current)).within(current)
    });
    reply.send(answer.map(|attr| file_attr(&attr, &state.files)).ok_or(Errno::STALE));
}

fn local_attr(state: &MountState, node: INodeNo) -> Result<Attr, Errno> {
    state.incarnations.latest()?.metadata.local_attr(inode_of(node))
}
