//! The pager's public interface, which assembles the components and forwards each call to one of them.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use scios::limits::PAGE_BYTES;
use scios::memory::{Memory, MemoryError, Region};
use scios::metrics::Registry;
use scios::rpc::Rpc;
use scios::rpc::codec::Message;
use scios::{Nanos, NodeId};

use super::dispatch::{Admission, CacheRevoker, Dispatcher, ProcessRevoker};
use super::error::PageFault;
use super::file::{File, Files, Layout};
use super::host::{KernelCache, Membership, NoProcesses, NodeView, Programs};
use super::io::{self, Later, PageIo, truncate};
use super::limits::{HOLD_MIN, ISOLATION_TIMEOUT};
use super::membership::{Gate, Handover, Lifecycle, StallWatchdog};
use super::memory::{FirstTouchPlacement, FreeMemory, ReclaimQueue};
use super::metrics::{Metrics, PageCounts};
use super::net::{Peers, wire};
use super::query::{self, FileStat, Seeker};
use super::reclaim::Reclaimer;
use super::request::{Begun, CacheFault, Granted, ProcessFault, Touched};
use super::service::PagerService;
use super::shard::{ShardEnv, Shards};
use crate::coherence::{Config, MemberNo, Mode, Strict};

// RENAME: PagerConfig
pub struct PagesConfig {
    pub rpc: Arc<Rpc>,
    pub files: Arc<Files>,
    pub cache: Arc<dyn KernelCache>,
    /// The processes on the fast path. There are none by default.
    // RENAME: processes
    pub programs: Arc<dyn Programs>,
    pub membership: Arc<dyn Membership>,
    /// The minimum time that this node holds a contended page.
    pub hold_min: Duration,
    /// How long requests wait while this node has no lease.
    // RENAME: isolation_timeout
    pub patience: Duration,
}

impl fmt::Debug for PagesConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PagerConfig").field("hold_min", &self.hold_min).finish_non_exhaustive()
    }
}

impl PagesConfig {
    pub fn new(
        rpc: &Arc<Rpc>,
        files: &Arc<Files>,
        cache: Arc<dyn KernelCache>,
        membership: Arc<dyn Membership>,
    ) -> Self {
        let (rpc, files) = (Arc::clone(rpc), Arc::clone(files));
        Self {
            rpc,
            files,
            cache,
            programs: Arc::new(NoProcesses),
            membership,
            hold_min: HOLD_MIN,
            patience: ISOLATION_TIMEOUT,
        }
    }
}

/// Provides coherent access to file pages for the duration of one membership.
///
/// Methods documented as blocking must not be called from a FUSE worker or a receive thread.
// RENAME: Pager
pub struct Pages {
    io: Arc<PageIo>,
    lifecycle: Arc<Lifecycle>,
    gate: Arc<Gate>,
    dispatcher: Arc<Dispatcher>,
    peers: Arc<Peers>,
    files: Arc<Files>,
    free: Arc<FreeMemory>,
    metrics: Arc<Metrics>,
    /// Keeps the reclaim thread alive after the RPC endpoint has stopped.
    _reclaimer: Arc<Reclaimer>,
}

impl Pages {
    /// Creates a pager and registers it with the RPC endpoint, which must not have been started yet.
    pub fn new(config: PagesConfig) -> Result<Arc<Self>, MemoryError> {
        let PagesConfig { rpc, files, cache, membership, hold_min, .. } = config;
        let (processes, isolation_timeout) = (config.programs, config.patience);
        let (clock, memory) = (rpc.fabric(), files.memory());
        let peers = Arc::new(Peers::new(&rpc));
        let free = Arc::new(FreeMemory::default());
        let queue = Arc::new(ReclaimQueue::default());
        let metrics = Arc::new(Metrics::default());
        let shards = Arc::new(Shards::new(ShardEnv {
            files: Arc::clone(&files),
            peers: Arc::clone(&peers),
            processes: Arc::clone(&processes),
            reclaim: Arc::clone(&queue),
            metrics: Arc::clone(&metrics),
            zeros: Region::new("scifs-zeros", PAGE_BYTES as u64)?.whole(),
        })?);
        let engine_config = Arc::new(Config {
            hold_min,
            placement: Arc::new(FirstTouchPlacement::new(&free)),
            protocol: Arc::new(Strict),
            #[cfg(feature = "mutations")]
            mutation: None,
        });

        let admission = Arc::new(Admission::new(&shards, memory, &free, &queue, clock));
        let cache_revoker = Arc::new(CacheRevoker::new(&shards, &files, &cache, &metrics));
        let process_revoker = ProcessRevoker::new(&shards, &processes);
        let dispatcher = Dispatcher::start(
            &shards,
            &peers,
            &membership,
            &admission,
            &cache_revoker,
            process_revoker,
            clock,
        );
        let reclaimer = Reclaimer::new(&queue, &shards, &dispatcher, &admission, &files, &free).start();
        let gate = Arc::new(Gate::new(&membership, clock, isolation_timeout));
        let lifecycle = Arc::new(Lifecycle::new(&gate, &dispatcher, &peers, &queue, &cache, &engine_config));
        let io = Arc::new(PageIo::new(&gate, &dispatcher, &admission, &cache_revoker, memory));

        let watchdog = StallWatchdog::new(isolation_timeout);
        let service =
            Arc::new(PagerService::new(&dispatcher, &peers, &membership, &lifecycle, &reclaimer, watchdog));
        rpc.serve(wire::KINDS, Arc::clone(&service) as _);
        rpc.listen(service);
        memory.set_evictor(queue);
        Ok(Arc::new(Self {
            io,
            lifecycle,
            gate,
            dispatcher,
            peers,
            files,
            free,
            metrics,
            _reclaimer: reclaimer,
        }))
    }

    pub fn memory(&self) -> &Arc<Memory> {
        self.files.memory()
    }

    pub fn files(&self) -> &Arc<Files> {
        &self.files
    }

    /// Returns the local state of a file, creating it if needed.
    pub fn file(&self, inode: u64) -> Result<Arc<File>, PageFault> {
        self.files.get_or_make(inode)
    }

    /// Returns the estimates of each member's free memory, which drive home placement.
    pub fn free_memory(&self) -> &Arc<FreeMemory> {
        &self.free
    }

    pub fn counts(&self) -> PageCounts {
        self.metrics.counts()
    }

    // RENAME: register_metrics
    pub fn show(&self, registry: &Registry) {
        self.metrics.register(registry);
    }
}

/// Reads, writes and page faults.
impl Pages {
    /// Reads a range coherently. `done` runs once, possibly on another thread, and must not block.
    pub fn read(
        &self,
        file: &Arc<File>,
        offset: u64,
        bytes: usize,
        done: impl FnOnce(Result<Vec<u8>, PageFault>) + Send + 'static,
    ) {
        self.io.read(file, offset, bytes, Box::new(|result, bytes| done(result.map(|()| bytes))));
    }

    /// Makes the buffer of a completed read available for reuse.
    // RENAME: recycle_buffer
    pub fn give_back(&self, buffer: Vec<u8>) {
        self.io.recycle(buffer);
    }

    /// Writes a range coherently. `done` runs as for `read`.
    pub fn write(
        &self,
        file: &Arc<File>,
        offset: u64,
        data: Vec<u8>,
        done: impl FnOnce(Result<(), PageFault>) + Send + 'static,
    ) {
        self.begin_write(file, offset, data, done);
    }

    /// Works like `write`, and returns a cancellation handle unless the write is empty or invalid.
    pub fn begin_write(
        &self,
        file: &Arc<File>,
        offset: u64,
        data: Vec<u8>,
        done: impl FnOnce(Result<(), PageFault>) + Send + 'static,
    ) -> Option<Begun> {
        self.write_kept(file, offset, data, |result, _| done(result))
    }

    /// Works like `begin_write`, and passes the buffer back to `done`.
    // RENAME: write_returning_buffer
    pub fn write_kept(
        &self,
        file: &Arc<File>,
        offset: u64,
        data: Vec<u8>,
        done: impl FnOnce(Result<(), PageFault>, Vec<u8>) + Send + 'static,
    ) -> Option<Begun> {
        self.io.access(file, (Mode::Write, Mode::Write), offset, data, Box::new(done))
    }

    /// Zeroes part of a file's last page. This may use the read reserve, because the bytes beyond the end of
    /// the file must read as zeros even when memory is short.
    // RENAME: zero_past_eof
    pub fn clear(
        &self,
        file: &Arc<File>,
        offset: u64,
        bytes: usize,
        done: impl FnOnce(Result<(), PageFault>) + Send + 'static,
    ) -> Option<Begun> {
        self.io.access(
            file,
            (Mode::Write, Mode::Read),
            offset,
            vec![0; bytes],
            Box::new(|result, _| done(result)),
        )
    }

    /// Overwrites a few pages with zeros, even lost ones. Large ranges are punched out with a new layout
    /// instead.
    pub fn zero(
        &self,
        file: &Arc<File>,
        pages: std::ops::Range<u32>,
        done: impl FnOnce(Result<(), PageFault>) + Send + 'static,
    ) {
        let (offset, bytes) = (u64::from(pages.start), pages.len());
        self.write(file, offset * PAGE_BYTES as u64, vec![0; bytes * PAGE_BYTES], done);
    }

    /// Serves a page cache READ that arrived at `started_at`. `done` runs once, possibly under a shard lock.
    /// It must reply to the kernel and must not call the pager.
    // RENAME: cache_fault
    pub fn map_read(
        &self,
        file: &Arc<File>,
        page: u32,
        started_at: Nanos,
        done: impl FnOnce(Result<&[u8], PageFault>) + Send + 'static,
    ) {
        let (file, done) = (Arc::clone(file), Box::new(done));
        self.io.cache_fault(CacheFault { file, page, started_at, local: true, done });
    }

    /// Serves a fast-path fault. `done` runs once, possibly under a shard lock. It must map the granted
    /// frames before it returns and must not call the pager.
    // RENAME: process_fault
    pub fn map_for_program(
        &self,
        file: &Arc<File>,
        range: Touched,
        mode: Mode,
        done: impl FnOnce(Result<Granted<'_>, PageFault>) + Send + 'static,
    ) {
        let (file, started_at, done) = (Arc::clone(file), self.gate.now(), Box::new(done));
        self.io.process_fault(ProcessFault { file, range, mode, started_at, local: true, done });
    }

    /// Starts fetching a byte range, clipped to the file size. Stops at the first error or when memory is
    /// low.
    pub fn prefetch(&self, file: &Arc<File>, range: (u64, u64), mode: Mode, executor: &Arc<Later>) {
        io::prefetch(&self.io, file, range, mode, executor);
    }

    /// Stores data that the kernel wrote back from the page cache.
    pub fn write_back(&self, file: &Arc<File>, offset: u64, data: &[u8]) -> Result<(), PageFault> {
        self.dispatcher.shards().write_back(file, offset, data)
    }

    /// Records that a file was opened for writing. Blocks until its read-only pages have left the page cache,
    /// because the kernel would not report stores to them.
    pub fn begin_writing(&self, file: &Arc<File>) {
        self.io.begin_writing(file);
    }

    /// Blocks until the kernel has written back earlier stores to mappings of the file. Concurrent stores do
    /// not prolong the wait.
    // RENAME: flush_page_cache
    pub fn write_stores_back(&self, file: &Arc<File>) {
        self.dispatcher.flush_page_cache(file);
    }
}

/// Truncation, deletion and queries.
impl Pages {
    /// Zeroes from `offset` to the end of its page for a local truncation. A writable page in the page cache
    /// stays there, and its tail is zeroed again on writeback.
    // RENAME: truncate_tail
    pub fn cut_tail(
        &self,
        file: &Arc<File>,
        offset: u64,
        done: impl FnOnce(Result<(), PageFault>) + Send + 'static,
    ) -> Option<Begun> {
        let remaining = truncate::zero_cached_tail(self.dispatcher.shards(), file, offset);
        self.clear(file, offset, remaining, done)
    }

    /// Installs a file's layout and size as of Raft log index `index`. The caller must then invalidate the
    /// ranges from `File::take_stale_ranges` in the page cache.
    // RENAME: apply_layout
    pub fn relayout(&self, file: &Arc<File>, layout: &Layout, (index, size): (u64, u64)) {
        truncate::apply_layout(&self.dispatcher, file, layout, (index, size));
    }

    /// Applies the layout of a file without local state. This node may still be its registrar or home.
    // RENAME: discard_stale_segments
    pub fn relayout_unseen(&self, inode: u64, layout: &Layout) {
        truncate::discard(&self.dispatcher, &layout.dropped(inode), &[]);
    }

    /// Discards a deleted file. Only handles from an earlier membership may still be open.
    // RENAME: delete_file
    pub fn forget(&self, inode: u64) {
        truncate::delete(&self.dispatcher, &self.files, inode);
    }

    /// Returns each member's page counts for a file, or `None` if it did not reply in time. Blocks.
    pub fn stat(&self, file: &File) -> Vec<(NodeId, Option<FileStat>)> {
        query::residency(self.dispatcher.shards(), &self.peers, file)
    }

    /// Returns the first page in `page..=last` that holds data. Blocks.
    pub fn next_data(&self, file: &File, page: u32, last: u32) -> Result<Option<u32>, PageFault> {
        Seeker::new(self.dispatcher.shards(), &self.peers).next_data(file, page, last)
    }

    /// Returns the first hole in `page..=last`, or `last + 1` if there is none. Blocks.
    pub fn next_hole(&self, file: &File, page: u32, last: u32) -> Result<u64, PageFault> {
        Seeker::new(self.dispatcher.shards(), &self.peers).next_hole(file, page, last)
    }
}

/// Membership and messaging.
impl Pages {
    /// Applies a membership view. Every view must be applied, in log order.
    // RENAME: apply_view
    pub fn view(&self, view: &NodeView) {
        self.lifecycle.apply_view(view);
    }

    /// Returns the newest coherence epoch known to this node.
    pub fn epoch(&self) -> u64 {
        self.peers.epoch()
    }

    /// Starts or resumes serving requests after this node has obtained a lease.
    pub fn serve(&self) {
        self.gate.open();
    }

    /// Holds back requests until the next `serve`, and revokes all mapped pages in the background.
    pub fn isolate(&self) {
        self.lifecycle.isolate();
    }

    /// Stops serving requests and moves this node's pages to other members. Blocks for a bounded time.
    ///
    /// Returns the epoch in which the handover completed, or `None` if it failed. `refresh_file` must apply
    /// any truncation or deletion of the given inode, because peers do not accept stale pages.
    pub fn hand_over(&self, refresh_file: impl Fn(u64)) -> Option<u64> {
        Handover::new(&self.dispatcher, &self.peers, &self.free).run(&self.gate, refresh_file)
    }

    /// Ends the membership: all requests fail and the engines stop. `wipe` does the blocking cleanup.
    pub fn end(&self) {
        self.lifecycle.end();
    }

    /// Empties the page cache and frees all frames, so that the next membership can use the files. Blocks.
    pub fn wipe(&self) {
        self.lifecycle.wipe(&self.files);
    }

    /// Sends an unfenced message of another subsystem over the pager's links, without blocking. It arrives
    /// exactly once and in order, or the epoch changes. Returns false if `to` is not a known member.
    // RENAME: send_message
    pub fn post(&self, to: MemberNo, epoch: u64, message: &impl Message) -> bool {
        self.peers.send_to(to, epoch, message)
    }

    /// Returns whether `node` is in the newest view.
    // RENAME: is_member
    pub fn knows(&self, node: NodeId) -> bool {
        self.peers.roster().number(node).is_some()
    }

    /// Checks a message sent with `send_message` and returns its sender. Returns `None` if it must not be
    /// processed, because the sender is not a known member or earlier messages may have been lost.
    // RENAME: accept_message
    pub fn heard(&self, from: NodeId, epoch: u64) -> Option<MemberNo> {
        self.peers.accept(from, epoch)
    }
}

#[cfg(test)]
impl Pages {
    pub(super) fn now(&self) -> Nanos {
        self.gate.now()
    }

    pub(super) fn dispatcher(&self) -> &Arc<Dispatcher> {
        &self.dispatcher
    }

    pub(super) fn reclaimer(&self) -> &Reclaimer {
        &self._reclaimer
    }

    pub(super) fn metrics(&self) -> &Metrics {
        &self.metrics
    }
}

impl fmt::Debug for Pages {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pager").field("peers", &self.peers).finish_non_exhaustive()
    }
}
