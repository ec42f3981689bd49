//! Clears the set-group-ID bit when a user outside a file's group changes its contents or its owner.
//!
//! Local file systems do that whatever the other bits are. The FUSE client asks for it only if the file is
//! group-executable, so the daemon must look at the caller's groups itself.

use std::sync::Arc;

use fuser::Request;
use nix::libc::S_ISGID;
use rustix::thread::CapabilitySet;

use crate::fuse::processes;
use crate::fuse::reply::{Reply, SendError};
use crate::fuse::state::{MountState, Pool};
use crate::namespace::{AttrChanges, Inode, Kind};
use crate::user_map;

/// Returns whether a file has the bit, and the caller may not keep it. Does not block.
pub(crate) fn must_drop(state: &MountState, caller: &Request, inode: Inode) -> bool {
    let Ok(services) = state.incarnations.current() else { return false };
    let Some(attr) = services.namespace.read(|namespace| namespace.attr(inode)) else {
        return false;
    };
    if attr.kind == Kind::Directory || attr.mode & S_ISGID == 0 {
        return false;
    }
    // Any user has all capabilities in a user namespace of their own, so only those of root count.
    let is_privileged = caller.uid() == Some(0)
        && processes::capabilities(caller.pid()).is_none_or(|set| set.contains(CapabilitySet::FSETID));
    !is_privileged && !processes::groups(caller.pid(), caller.gid()).contains(&user_map::gid(attr.gid))
}

/// Clears the bit of an open file if `must_drop` is set, and then continues with `change`.
pub(crate) fn drop_then<R: SendError>(
    state: &Arc<MountState>,
    must_drop: bool,
    fh: u64,
    reply: Reply<R>,
    change: impl FnOnce(&Arc<MountState>, Reply<R>) + Send + 'static,
) {
    if !must_drop {
        return change(state, reply);
    }
    state.with_handle(fh, reply, |services, handle, reply| {
        state.defer(Pool::Namespace, move |state| {
            let changes = AttrChanges { drop_setgid: true, ..AttrChanges::default() };
            match services.metadata.set_attr(handle.inode, changes) {
                Ok(_) => change(state, reply),
                Err(errno) => reply.error(errno),
            }
        });
    });
}
