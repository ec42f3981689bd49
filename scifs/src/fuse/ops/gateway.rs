//! The ioctls with which a process finds the [gateways](crate::gateway) of the nodes, and gets their tickets.

use std::sync::Arc;

use fuser::ReplyIoctl;
use rustix::io::Errno;
use scifs_abi::gateway::{StoreList, TicketForm};
use scios::limits::PAGE_BYTES;

use super::ioctl::{Caller, send_output};
use crate::fuse::reply::Reply;
use crate::fuse::state::{MountState, Pool};
use crate::gateway;

pub(super) fn stores(state: &MountState) -> Result<StoreList, Errno> {
    Ok(StoreList::new(&gateway::stores(&*state.incarnations.current()?)))
}

pub(super) fn ticket(
    state: &Arc<MountState>,
    caller: Caller,
    fh: u64,
    form: TicketForm,
    reply: Reply<ReplyIoctl>,
) {
    state.with_handle(fh, reply, |services, handle, reply| {
        if !(handle.readable && handle.writable) {
            return reply.error(Errno::BADF);
        }
        // The member installs the file's layout, which may wait for an invalidation of its page cache.
        state.defer(Pool::Invalidate, move |state| {
            let ticket = state.gateway.obtain_ticket(&services, form.member(), handle.inode, caller.uid);
            send_output(reply, ticket.map(|ticket| form.filled_in(ticket).to_bytes()));
        });
    });
}

/// Returns the target of the node's budget, unless that is the default.
pub(super) fn configured_memory(state: &MountState) -> Option<u64> {
    let target = state.files.memory().target_bytes();
    let default = state.config.default_memory_bytes.map(|bytes| bytes - bytes % PAGE_BYTES as u64);
    (default != Some(target)).then_some(target)
}
