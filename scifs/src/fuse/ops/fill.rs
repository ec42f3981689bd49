//! A READ that fills the page cache, for a page fault.
//!
//! The kernel keeps the page locked until it has the reply, so an invalidation of the page follows that.

use std::sync::Arc;

use fuser::{INodeNo, ReplyData};
use rustix::io::Errno;

use crate::expiry;
use crate::fuse::convert::PAGE;
use crate::fuse::inodes::{Belief, Goal};
use crate::fuse::reply::Reply;
use crate::fuse::state::{Handle, MountState, Pool, Stuck, report_timeout};
use crate::fuse::workarounds::PendingRead;
use crate::namespace::Inode;
use crate::pager::File;
use crate::services::Services;

pub(crate) fn fill(
    state: &Arc<MountState>,
    services: Arc<Services>,
    handle: &Handle,
    offset: u64,
    bytes: u32,
    reply: Reply<ReplyData>,
) {
    // Reject multi-page readahead. It would keep one page locked while waiting for the owner of another,
    // which may be waiting for the first. The kernel falls back to reading single pages on demand.
    let page = match u32::try_from(offset / PAGE) {
        Ok(page) if u64::from(bytes) <= PAGE => page,
        _ => return reply.error(Errno::AGAIN),
    };
    let file = Arc::clone(&handle.file);
    let node = handle.node();
    let fill = Fill { state: Arc::clone(state), services, file, node, page, reply };
    if state.inodes.table.on_use(node, |belief| belief.begin_fill(u64::from(page) * PAGE)) != Some(true) {
        return fill.start();
    }
    state.inodes.spawn(move |inodes| {
        match inodes.reach(node, Goal::Written) {
            Ok(()) => {}
            Err(Stuck::Unreachable) => {
                // Only the mount point could show that the extension, which waits for this page, has begun.
                expiry::MOUNT_POINT.count();
                inodes.table.on_use(node, Belief::confirm_writes);
            }
            Err(Stuck::TimedOut) => return fill.reply.error(report_timeout(node, Goal::Written)),
        }
        fill.start();
    });
}

struct Fill {
    state: Arc<MountState>,
    services: Arc<Services>,
    file: Arc<File>,
    node: INodeNo,
    page: u32,
    reply: Reply<ReplyData>,
}

impl Fill {
    fn inode(&self) -> Inode {
        self.file.inode()
    }

    fn start(self) {
        let size = self.file.size();
        if self.state.inodes.table.with(self.node, |record| record.belief.is_mappable(size)) == Some(false) {
            // Otherwise a busy process could get a new cropped copy each time before the size is raised.
            self.state.inodes.pursue(self.node, Goal::Mappable(size));
        }
        let offset = u64::from(self.page) * PAGE;
        if offset < size {
            return self.fetch();
        }
        Arc::clone(&self.state).defer(Pool::Namespace, move |_| {
            match self.services.metadata.current_size(self.inode()) {
                Ok(size) if offset < size => self.fetch(),
                // The process gets SIGBUS, as for any access beyond EOF.
                Ok(_) => self.reply.error(Errno::IO),
                Err(errno) => self.reply.error(errno),
            }
        });
    }

    fn fetch(self) {
        let inode = self.inode();
        let cache = Arc::clone(&self.state.page_cache);
        let pending = match cache.prefills.on_read(inode, self.page) {
            Ok(pending) => pending,
            Err(error) => {
                tracing::error!(%error, inode, "refused to map a page: cannot stop a prefill of it");
                return self.reply.error(Errno::IO);
            }
        };
        cache.prepare_fill(&Arc::clone(&self.file), move |prepared| match prepared {
            Ok(()) => self.fault(pending),
            Err(error) => {
                tracing::error!(
                    %error,
                    inode,
                    "refused to map a page: before Linux 6.16, stores can be lost unless the daemon can open \
                     the file through its mount point; make the file readable for the daemon's user, or run \
                     the program with `scifs exec`"
                );
                self.reply.error(Errno::IO);
            }
        });
    }

    fn fault(self, pending: PendingRead) {
        let Self { state, services, file, node, page, reply } = self;
        services.pager.io().cache_fault(&file, page, reply.started(), move |result| {
            // This runs under the shard lock, so a prefill that starts from now on sees the page as cached.
            drop(pending);
            match result {
                Ok(data) => send_page(&state, node, u64::from(page) * PAGE, data, reply),
                Err(error) => {
                    tracing::warn!(%error, page, "failed to fetch a mapped page");
                    reply.error(Errno::IO);
                }
            }
        });
    }
}

/// Replies with a granted page. Does not block.
fn send_page(state: &MountState, node: INodeNo, offset: u64, data: &[u8], reply: Reply<ReplyData>) {
    if state.inodes.table.with(node, |record| record.belief.try_fill(offset, data)) != Some(false) {
        return reply.data(data);
    }
    let data = data.to_vec();
    // A receive thread may be waiting for this page, but the goal needs no other node.
    state.inodes.spawn(move |inodes| {
        while inodes.table.with(node, |record| record.belief.try_fill(offset, &data)) == Some(false) {
            match inodes.reach(node, Goal::Extended) {
                Ok(()) if inodes.with_current(node, |_, _| ()).is_some() => continue,
                // The file has been deleted.
                Ok(()) => {}
                Err(Stuck::Unreachable) => expiry::MOUNT_POINT.count(),
                Err(Stuck::TimedOut) => return reply.error(report_timeout(node, Goal::Extended)),
            }
            inodes.table.with(node, |record| record.belief.on_filled(offset, &data));
            break;
        }
        reply.data(&data);
    });
}
