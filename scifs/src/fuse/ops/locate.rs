//! The ioctl that finds the nodes which hold a range of a file.

use std::cmp::Reverse;
use std::sync::Arc;

use fuser::ReplyIoctl;
use rustix::io::Errno;
use scifs_abi::messages::{HOLDERS_MAX, Holder, Location};

use super::control;
use crate::fuse::reply::Reply;
use crate::fuse::state::{MountState, Pool};

pub(super) fn locate(state: &Arc<MountState>, input: &[u8], reply: Reply<ReplyIoctl>) {
    let Ok(request) = Location::from_bytes(input) else { return reply.error(Errno::INVAL) };
    state.defer(Pool::Namespace, move |state| match complete(state, request) {
        Ok(location) => reply.finish().ioctl(0, &location.to_bytes()),
        Err(errno) => reply.error(errno),
    });
}

/// Asks all members. One that does not answer in time is no place for a call, so it is left out.
fn complete(state: &MountState, mut location: Location) -> Result<Location, Errno> {
    let file = control::keyed_file(state, location.span.key)?.file;
    let services = state.incarnations.current()?;
    let stats = services.pager.queries().stat_range(&file, location.span.offset, location.span.bytes);
    let view = services.cluster.view();
    let mut holders = Vec::new();
    for (node, stat) in stats.ok_or(Errno::INVAL)? {
        let pages = stat.map_or(0, |stat| stat.pages_exclusive.saturating_add(stat.pages_shared));
        if pages > 0
            && let Some(member) = view.member(node)
        {
            holders.push(Holder { node: member.number, pages: pages.try_into().unwrap_or(u32::MAX) });
        }
    }
    let me = services.namespace.member();
    holders.sort_by_key(|holder| (Reverse(holder.pages), Some(holder.node) != me, holder.node));
    holders.truncate(HOLDERS_MAX);
    location.count = holders.len() as u64;
    location.holders[..holders.len()].copy_from_slice(&holders);
    Ok(location)
}
