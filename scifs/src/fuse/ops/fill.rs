//! A READ that fills the page cache, for a page fault or a cached read(2).
//!
//! The kernel keeps the page locked until it has the reply, so an invalidation of the page follows that.

use std::sync::Arc;
use std::time::Duration;

use fuser::ReplyData;
use rustix::io::Errno;
use scios::Nanos;
use scios::timer::poll_until;

use crate::fuse::convert::PAGE;
use crate::fuse::reply::Reply;
use crate::fuse::state::{Handle, MountState, PageRead, Pool};
use crate::fuse::workarounds::PendingRead;
use crate::namespace::Inode;
use crate::pager::{File, FillPurpose, PagerError};
use crate::services::Services;

const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// Exceeds the duration of a revocation or a prefill that is not blocked.
const REVOCATION_TIMEOUT: Duration = Duration::from_millis(100);

pub(crate) fn fill(
    state: &Arc<MountState>,
    services: Arc<Services>,
    handle: &Handle,
    offset: u64,
    bytes: u32,
    thread: u32,
    reply: Reply<ReplyData>,
) {
    // Reject multi-page readahead. It would keep one page locked while waiting for the owner of another,
    // which may be waiting for the first. The kernel falls back to reading single pages on demand.
    let read = match u32::try_from(offset / PAGE) {
        Ok(page) if u64::from(bytes) <= PAGE => PageRead { page, thread },
        _ => return reply.error(Errno::AGAIN),
    };
    let file = Arc::clone(&handle.file);
    let purpose = if handle.cached_reader.is_some() { reading(&file, read) } else { FillPurpose::Mapping };
    Fill { state: Arc::clone(state), services, file, read, purpose, reply }.start();
}

/// Samples the page's generation. This must precede a look at the size, so that no truncation is missed.
fn reading(file: &File, read: PageRead) -> FillPurpose {
    FillPurpose::Read { generation: file.generations().generation(read.page) }
}

struct Fill {
    state: Arc<MountState>,
    services: Arc<Services>,
    file: Arc<File>,
    read: PageRead,
    purpose: FillPurpose,
    reply: Reply<ReplyData>,
}

impl Fill {
    fn inode(&self) -> Inode {
        self.file.inode()
    }

    fn may_be_read(&self) -> bool {
        self.purpose != FillPurpose::Mapping
    }

    fn passes_eof(&self) -> bool {
        u64::from(self.read.page) >= self.file.size() / PAGE
    }

    fn start(self) {
        if self.may_be_read() && self.passes_eof() && self.state.truncations.is_running(self.inode()) {
            return self.fetch_after_truncation();
        }
        let offset = u64::from(self.read.page) * PAGE;
        if offset < self.file.size() {
            return self.fetch();
        }
        Arc::clone(&self.state).defer(Pool::Namespace, move |_| {
            match self.services.metadata.current_size(self.inode()) {
                Ok(size) if offset < size => self.fetch(),
                Ok(_) if self.may_be_read() => self.fetch_after_truncation(),
                // The process gets SIGBUS, as for any access beyond EOF.
                Ok(_) => self.reply.error(Errno::IO),
                Err(errno) => self.reply.error(errno),
            }
        });
    }

    fn restart(mut self) {
        self.purpose = reading(&self.file, self.read);
        self.start();
    }

    /// Continues on a thread that may block for long.
    fn spawn(self, next: impl FnOnce(Self) + Send + 'static) {
        Arc::clone(&self.state).probe.spawn(move || next(self));
    }

    /// Serves a read(2) that a truncation has overtaken. It must not fail, and the kernel checks its size again
    /// afterwards. That is lowered before the page is taken, so that no append has to wait for it.
    fn fetch_after_truncation(self) {
        self.file.kernel().prepare_resize();
        self.spawn(|fill| match fill.state.lower_cached_size_for(&fill.file, fill.read) {
            Ok(()) => fill.fetch(),
            Err(errno) => fill.reply.error(errno),
        });
    }

    fn fetch(self) {
        let inode = self.inode();
        let cache = Arc::clone(&self.state.page_cache);
        let pending = match cache.prefills.on_read(inode, self.read.page) {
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
        let pager = Arc::clone(&self.services.pager);
        let file = Arc::clone(&self.file);
        pager.io().cache_fault(&file, self.read.page, self.purpose, self.reply.started(), move |result| {
            match result {
                Ok(data) => self.on_granted(data, pending),
                Err(PagerError::Discarded) => {
                    drop(pending);
                    self.spawn(Self::restart);
                }
                Err(error) => {
                    drop(pending);
                    tracing::warn!(%error, page = self.read.page, "failed to fetch a mapped page");
                    self.reply.error(Errno::IO);
                }
            }
        });
    }

    /// Replies, unless a read(2) needs checks that block. Runs under the shard lock.
    fn on_granted(self, data: &[u8], pending: PendingRead) {
        let is_doubtful = self.may_be_read() && !self.file.doubts().are_settled();
        if is_doubtful || self.may_be_read() && self.may_be_oversized() {
            // No receive thread may wait for this page, because the checks depend on those threads.
            self.file.kernel().prepare_resize();
        } else if !self.may_be_read() || !self.may_be_expelled() {
            // A prefill that starts from now on sees the page as cached.
            drop(pending);
            return self.reply.data(data);
        }
        let data = data.to_vec();
        self.spawn(move |fill| match fill.check_page() {
            Ok(Page::Current) => fill.reply.data(&data),
            Ok(Page::Discarded) => {
                drop(pending);
                fill.restart();
            }
            Err(errno) => fill.reply.error(errno),
        });
    }

    /// Blocks until a read(2) may have the granted page, or that turns out to be discarded.
    fn check_page(&self) -> Result<Page, Errno> {
        let has_lease = || self.services.cluster.has_lease();
        if self.may_be_expelled() && !poll_until(POLL_INTERVAL, self.lease_margin(), has_lease) {
            return Err(Errno::IO);
        }
        // If a receive thread is already waiting for this page, the answer to a query may never arrive. That
        // is unlikely for a truncated page, which no other node has a reason to request.
        let can_query = || self.file.kernel().prepare_resize();
        if !self.file.doubts().are_settled() && poll_until(POLL_INTERVAL, REVOCATION_TIMEOUT, can_query) {
            self.services.metadata.refresh(self.inode())?;
        }
        if self.may_be_oversized() {
            self.state.lower_cached_size_for(&self.file, self.read)?;
        }
        Ok(if self.purpose == reading(&self.file, self.read) { Page::Current } else { Page::Discarded })
    }

    /// Returns whether the kernel's size may cover bytes of the page that lie beyond EOF.
    fn may_be_oversized(&self) -> bool {
        self.passes_eof() && self.state.cached_reads.may_be_oversized(self.inode())
    }

    /// The pager repeats a granted page even without a lease. After a stall, the request may be for one that
    /// the guard has dropped, and that other nodes have changed since they expelled this one.
    fn may_be_expelled(&self) -> bool {
        Nanos::monotonic().since(self.services.cluster.lease_until()) > self.lease_margin()
    }

    fn lease_margin(&self) -> Duration {
        self.state.config.failure_timeout / 10
    }
}

enum Page {
    Current,
    Discarded,
}
