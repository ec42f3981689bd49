//! SETATTR and STATFS.

use std::sync::Arc;

use fuser::{INodeNo, ReplyAttr, ReplyStatfs};
use rustix::io::Errno;

use crate::fuse::convert::{PAGE, inode_of};
use crate::fuse::inodes::Goal;
use crate::fuse::reply::Reply;
use crate::fuse::size::truncate::truncate;
use crate::fuse::state::{MountState, Pool};
use crate::namespace::limits::NAME_BYTES_MAX;
use crate::namespace::{AttrChanges, Query, QueryResult};
use crate::services::Services;
use crate::services::errno::unexpected_response;
use crate::user_map;

/// The caller of a SETATTR.
#[derive(Clone, Copy)]
pub(crate) struct Setter {
    pub(crate) uid: u32,
    /// It sets a time other than the present one.
    pub(crate) chooses_time: bool,
}

/// Refuses a change that only the owner may make, if the caller no longer is the owner. For a call on a
/// descriptor, the kernel checks whichever owner it last saw, without asking again. Blocks.
fn check_owner(
    state: &MountState,
    services: &Services,
    node: INodeNo,
    setter: Setter,
    changes: AttrChanges,
) -> Result<(), Errno> {
    let uid = user_map::uid(setter.uid);
    if setter.uid == 0
        || state.inodes.table.with(node, |record| record.belief.may_be_owned_by(uid)) != Some(true)
    {
        return Ok(());
    }
    let attr = services.metadata.attr(inode_of(node))?;
    // The kernel also clears the set-ID bits on behalf of any writer.
    let sets_mode = changes.mode.is_some_and(|mode| (mode ^ attr.mode) & !(attr.mode & 0o6000) != 0);
    let needs_owner = sets_mode || changes.uid.is_some() || changes.gid.is_some() || setter.chooses_time;
    if needs_owner && attr.uid != uid { Err(Errno::PERM) } else { Ok(()) }
}

/// Changes attributes. `changes` is evaluated again before the commit, so that UTIME_NOW is later than any
/// write that this request waited for.
pub(crate) fn set(
    state: &Arc<MountState>,
    node: INodeNo,
    setter: Setter,
    changes: impl Fn() -> AttrChanges + Send + 'static,
    reply: Reply<ReplyAttr>,
) {
    let inode = inode_of(node);
    let request = reply.request();
    let AttrChanges { size, mtime, .. } = changes();
    if size.is_some() {
        return truncate(state, node, changes, reply);
    }
    let may_have_dirty_pages =
        mtime.is_some() && state.files.get(inode).is_some_and(|file| file.has_writers());
    if !may_have_dirty_pages
        && let Ok(services) = state.incarnations.current()
        && let Some(attr) = state.publisher.defer_attrs(&services, inode, changes())
    {
        return match state.inodes.try_force(node, request) {
            Some(forced) => reply.send(Ok(forced)),
            None => state
                .inodes
                .spawn(move |inodes| reply.send(inodes.force(node, request, Goal::Forcible, attr))),
        };
    }
    let pool = if mtime.is_some() { Pool::Invalidate } else { Pool::Namespace };
    state.reply_from(pool, reply, move |state, services| {
        // Write back dirty mapped pages now, or their later writeback would overwrite the new mtime.
        if mtime.is_some()
            && let Some(file) = state.files.get(inode).filter(|file| file.has_writers())
        {
            services.pager.io().flush_page_cache(&file);
        }
        if let Some(attr) = state.publisher.defer_attrs(services, inode, changes()) {
            return state.inodes.force(node, request, Goal::Forcible, attr);
        }
        check_owner(state, services, node, setter, changes())?;
        if state.publisher.attrs.is_dirty(inode) {
            state.publisher.publish(services, inode)?;
        }
        let superseded = mtime.and(state.mtimes.get(inode));
        let (attr, _) = services.metadata.set_attr(inode, changes())?;
        if let Some(superseded) = superseded {
            state.mtimes.mark_published(inode, superseded);
        }
        state.inodes.force(node, request, Goal::Forcible, attr)
    });
}

/// Reports the combined memory of all members as the capacity of the file system.
pub(crate) fn statfs(state: &Arc<MountState>, reply: Reply<ReplyStatfs>) {
    state.defer(Pool::Namespace, |state| {
        let usage = state.incarnations.current().and_then(|services| {
            match services.metadata.query(&Query::StatFs)? {
                QueryResult::Totals(totals) => Ok((totals, services.capacity.cluster_memory())),
                _ => Err(unexpected_response("statfs")),
            }
        });
        match usage {
            Ok((totals, memory)) => reply.finish().statfs(
                memory.total_bytes / PAGE,
                memory.free_bytes / PAGE,
                memory.free_bytes / PAGE,
                totals.inodes_max,
                totals.inodes_max.saturating_sub(totals.inodes),
                PAGE as u32,
                NAME_BYTES_MAX as u32,
                PAGE as u32,
            ),
            Err(errno) => reply.error(errno),
        }
    });
}
