//! The pager's public interface, which assembles the components and forwards each call to one of them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::num::NonZeroU32;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use roaring::RoaringBitmap;
use scios::limits::PAGE_BYTES;
use scios::memory::{Memory, MemoryError, Region};
use scios::metrics::Registry;
use scios::{Nanos, NodeId};

use super::dispatch::{Admission, CacheRevoker, Dispatcher, ProcessRevoker};
use super::error::PagerError;
use super::file::{File, FileTable, inode_of, segment, segments};
use super::host::{KernelCache, NoProcesses, ProcessMappings};
use super::io::{self, PageIo, PrefetchExecutor, PrefetchRange, truncate};
use super::limits::{HOLD_MIN, ISOLATION_TIMEOUT, QUERY_TIMEOUT, SHARDS};
use super::membership::{Gate, Handover, Lifecycle, RetainedPages, StallWatchdog};
use super::memory::watermarks::read_reserve;
use super::memory::{FirstTouchPlacement, FreeMemory, ReclaimQueue};
use super::metrics::{Metrics, PageCounts};
use super::net::repair::{ScrubProgress, ScrubQuery};
use super::query::{
    self, Capacity, CapacityQuery, CapacityReporter, Damage, DirectoryScan, FileStat, Seeker, Usage,
};
use super::reclaim::Reclaimer;
use super::request::{
    CacheFault, FaultRange, MapGrant, PendingWrite, ProcessFault, Release, Releases, WriteGate,
};
use super::service::PagerService;
use super::shard::{PageActivity, ShardContext, ShardEnv, Shards, shard_of};
use super::snapshot::Snapshot;
use crate::coherence::{Config, Input, Mode, NoReplicas, PageId, Replicas, Strict};
use crate::namespace::{FileInfo, Layout};
use crate::peers::{NodeView, Peers};

pub struct PagerConfig {
    pub peers: Arc<Peers>,
    pub files: Arc<FileTable>,
    pub cache: Arc<dyn KernelCache>,
    /// The processes on the fast path. There are none by default.
    pub processes: Arc<dyn ProcessMappings>,
    /// Knows which extents can be restored from replicas. By default none can.
    pub replicas: Arc<dyn Replicas>,
    /// The minimum time that this node holds a contended page.
    pub hold_min: Duration,
    /// How long requests wait while this node has no lease.
    pub isolation_timeout: Duration,
}

impl fmt::Debug for PagerConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PagerConfig").field("hold_min", &self.hold_min).finish_non_exhaustive()
    }
}

impl PagerConfig {
    pub fn new(peers: &Arc<Peers>, files: &Arc<FileTable>, cache: Arc<dyn KernelCache>) -> Self {
        Self {
            peers: Arc::clone(peers),
            files: Arc::clone(files),
            cache,
            processes: Arc::new(NoProcesses),
            replicas: Arc::new(NoReplicas),
            hold_min: HOLD_MIN,
            isolation_timeout: ISOLATION_TIMEOUT,
        }
    }
}

/// Provides coherent access to file pages for the duration of one membership.
///
/// Methods documented as blocking must not be called from a FUSE worker or a receive thread.
pub struct Pager {
    io: Arc<PageIo>,
    lifecycle: Arc<Lifecycle>,
    gate: Arc<Gate>,
    dispatcher: Arc<Dispatcher>,
    peers: Arc<Peers>,
    files: Arc<FileTable>,
    free: Arc<FreeMemory>,
    capacity: Arc<CapacityReporter>,
    metrics: Arc<Metrics>,
    reclaimer: Arc<Reclaimer>,
}

impl Pager {
    /// Creates a pager and registers it with the RPC endpoint, which must not have been started yet.
    pub fn new(config: PagerConfig) -> Result<Arc<Self>, MemoryError> {
        let PagerConfig { peers, files, cache, hold_min, .. } = config;
        let rpc = Arc::clone(peers.rpc());
        let membership = Arc::clone(peers.membership());
        let (processes, isolation_timeout) = (config.processes, config.isolation_timeout);
        let (clock, memory) = (rpc.fabric(), files.memory());
        let free = Arc::new(FreeMemory::default());
        let queue = Arc::new(ReclaimQueue::default());
        let metrics = Arc::new(Metrics::default());
        let constants = Region::new("scifs-constants", 2 * PAGE_BYTES as u64)?.whole();
        constants.write_at(PAGE_BYTES, &[1])?;
        let releases = Arc::new(Releases::default());
        let shards = Arc::new(Shards::new(ShardEnv {
            releases: Arc::clone(&releases),
            writes: Arc::default(),
            snapshot: Default::default(),
            has_twins: Default::default(),
            files: Arc::clone(&files),
            peers: Arc::clone(&peers),
            processes: Arc::clone(&processes),
            reclaim: Arc::clone(&queue),
            metrics: Arc::clone(&metrics),
            contention: Default::default(),
            zeros: constants.part(0, PAGE_BYTES)?,
            flags: [constants.part(0, 1)?, constants.part(PAGE_BYTES, 1)?],
        })?);
        let engine_config = Arc::new(Config {
            hold_min,
            placement: Arc::new(FirstTouchPlacement::new(&free)),
            protocol: Arc::new(Strict),
            replicas: config.replicas,
            unflushed: Arc::clone(releases.unflushed()),
            #[cfg(feature = "mutations")]
            mutation: None,
        });

        let admission = Arc::new(Admission::new(&shards, memory, &free, &queue, clock));
        let cache_revoker = Arc::new(CacheRevoker::new(&shards, &files, &cache, &metrics));
        let process_revoker = ProcessRevoker::new(&shards, &processes);
        let dispatcher =
            Dispatcher::start(&shards, &peers, &membership, &admission, &cache_revoker, process_revoker);
        let reclaimer = Reclaimer::new(&queue, &shards, &dispatcher, &admission, &files, &free).start();
        let gate = Arc::new(Gate::new(&membership, clock, isolation_timeout));
        let lifecycle = Arc::new(Lifecycle::new(&gate, &dispatcher, &peers, &queue, &cache, &engine_config));
        let io = Arc::new(PageIo::new(&gate, &dispatcher, &admission, &cache_revoker, memory));

        let capacity = Arc::new(CapacityReporter::new(&shards, memory));
        let watchdog = StallWatchdog::new(isolation_timeout);
        let service = Arc::new(PagerService::new(
            &dispatcher,
            &membership,
            &lifecycle,
            &reclaimer,
            &capacity,
            watchdog,
        ));
        service.register(&rpc);
        memory.set_evictor(queue);
        Ok(Arc::new(Self {
            io,
            lifecycle,
            gate,
            dispatcher,
            peers,
            files,
            free,
            capacity,
            metrics,
            reclaimer,
        }))
    }

    pub fn memory(&self) -> &Arc<Memory> {
        self.files.memory()
    }

    pub fn files(&self) -> &Arc<FileTable> {
        &self.files
    }

    /// Returns the local state of a file, creating it if needed.
    pub fn file(&self, inode: u64) -> Result<Arc<File>, PagerError> {
        self.files.get_or_create(inode)
    }

    /// Blocks until this node has memory for more metadata, or fails if none can be freed.
    pub fn wait_for_metadata_room(&self) -> Result<(), PagerError> {
        self.reclaimer.wait_for_metadata_room()
    }

    /// Returns the estimates of each member's free memory, which drive home placement.
    pub fn free_memory(&self) -> &Arc<FreeMemory> {
        &self.free
    }

    pub fn counts(&self) -> PageCounts {
        self.metrics.counts()
    }

    pub fn register_metrics(&self, registry: &Registry) {
        self.metrics.register(registry);
    }
}

/// Reads, writes and page faults.
impl Pager {
    /// Reads a range coherently. `done` runs once, possibly on another thread, and must not block.
    pub fn read(
        &self,
        file: &Arc<File>,
        offset: u64,
        bytes: usize,
        done: impl FnOnce(Result<Vec<u8>, PagerError>) + Send + 'static,
    ) {
        self.io.read(file, offset, bytes, Box::new(|result, bytes| done(result.map(|()| bytes))));
    }

    /// Makes the buffer of a completed read available for reuse.
    pub fn recycle_buffer(&self, buffer: Vec<u8>) {
        self.io.recycle(buffer);
    }

    /// Writes a range coherently. `done` runs as for `read`.
    pub fn write(
        &self,
        file: &Arc<File>,
        offset: u64,
        data: Vec<u8>,
        done: impl FnOnce(Result<(), PagerError>) + Send + 'static,
    ) {
        self.begin_write(file, offset, data, done);
    }

    /// Works like `write`, and returns a cancellation handle unless the write is empty or invalid.
    pub fn begin_write(
        &self,
        file: &Arc<File>,
        offset: u64,
        data: Vec<u8>,
        done: impl FnOnce(Result<(), PagerError>) + Send + 'static,
    ) -> Option<PendingWrite> {
        self.write_returning_buffer(file, offset, data, |result, _| done(result))
    }

    /// Works like `begin_write`, and passes the buffer back to `done`.
    pub fn write_returning_buffer(
        &self,
        file: &Arc<File>,
        offset: u64,
        data: Vec<u8>,
        done: impl FnOnce(Result<(), PagerError>, Vec<u8>) + Send + 'static,
    ) -> Option<PendingWrite> {
        self.io.access(file, (Mode::Write, Mode::Write), offset, data, Box::new(done))
    }

    /// Zeroes part of a file's last page. This may use the read reserve, because the bytes beyond the end of
    /// the file must read as zeros even when memory is short.
    pub fn zero_past_eof(
        &self,
        file: &Arc<File>,
        offset: u64,
        bytes: usize,
        done: impl FnOnce(Result<(), PagerError>) + Send + 'static,
    ) -> Option<PendingWrite> {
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
        done: impl FnOnce(Result<(), PagerError>) + Send + 'static,
    ) {
        let (offset, bytes) = (u64::from(pages.start), pages.len());
        self.write(file, offset * PAGE_BYTES as u64, vec![0; bytes * PAGE_BYTES], done);
    }

    /// Returns the pages in a range that have no memory of their own. Blocks.
    pub fn unallocated_pages(
        &self,
        file: &Arc<File>,
        pages: RangeInclusive<u32>,
    ) -> Result<RoaringBitmap, PagerError> {
        Seeker::new(self.dispatcher.shards(), &self.peers).unwritten_pages(file, pages)
    }

    /// Gives a non-empty range of pages memory, without changing them. `done` runs as for `read`.
    pub fn allocate(
        &self,
        file: &Arc<File>,
        pages: RangeInclusive<u32>,
        done: impl FnOnce(Result<(), PagerError>) + Send + 'static,
    ) {
        self.io.allocate(file, *pages.start(), *pages.end(), Box::new(|result, _| done(result)));
    }

    /// Serves a page cache READ that arrived at `started_at`. `done` runs once, possibly under a shard lock.
    /// It must reply to the kernel and must not call the pager.
    pub fn cache_fault(
        &self,
        file: &Arc<File>,
        page: u32,
        started_at: Nanos,
        done: impl FnOnce(Result<&[u8], PagerError>) + Send + 'static,
    ) {
        let (file, done) = (Arc::clone(file), Box::new(done));
        self.io.cache_fault(CacheFault { file, page, started_at, local: true, permit: None, done });
    }

    /// Serves a fast-path fault. `done` runs once, possibly under a shard lock. It must map the granted
    /// frames before it returns and must not call the pager.
    pub fn process_fault(
        &self,
        file: &Arc<File>,
        range: FaultRange,
        mode: Mode,
        done: impl FnOnce(Result<MapGrant<'_>, PagerError>) + Send + 'static,
    ) {
        let (file, started_at, done) = (Arc::clone(file), self.gate.now(), Box::new(done));
        self.io.process_fault(ProcessFault {
            file,
            range,
            expected: None,
            mode,
            started_at,
            local: true,
            permit: None,
            done,
        });
    }

    /// Starts fetching byte ranges, clipped to the file size. Stops at the first error or when memory is low.
    /// `done` runs as for `read`.
    pub fn prefetch(
        &self,
        file: &Arc<File>,
        ranges: &[PrefetchRange],
        executor: &Arc<PrefetchExecutor>,
        done: impl FnOnce(Result<(), PagerError>) + Send + 'static,
    ) {
        io::prefetch((&self.io, &self.gate), file, ranges, executor, Box::new(done));
    }

    /// Stores data that the kernel wrote back from the page cache.
    pub fn write_back(&self, file: &Arc<File>, offset: u64, data: &[u8]) -> Result<(), PagerError> {
        self.dispatcher.shards().write_back(file, offset, data)
    }

    /// Records that a file was opened for writing. Blocks until its read-only pages have left the page cache,
    /// because the kernel would not report stores to them.
    pub fn begin_writing(&self, file: &Arc<File>) {
        self.io.begin_writing(file);
    }

    /// Revokes all pages of a file from the page cache and from processes. Blocks.
    pub fn revoke_file(&self, file: &File) {
        self.dispatcher.revoke_matching(segments(file.inode()), |_, _| true);
    }

    /// Blocks until the kernel has written back earlier stores to mappings of the file. Concurrent stores do
    /// not prolong the wait.
    pub fn flush_page_cache(&self, file: &Arc<File>) {
        self.dispatcher.flush_page_cache(file);
    }
}

/// Lazy release consistency.
impl Pager {
    /// Makes all earlier stores of this node to lazy pages visible to the other nodes. `done` runs once,
    /// possibly on another thread, and must not block.
    pub fn release(&self, done: impl FnOnce(Result<(), PagerError>) + Send + 'static) {
        if self.dispatcher.shards().releases().count() == 0 {
            return done(Ok(()));
        }
        self.dispatcher.release(Release::Request(Box::new(done)));
    }

    /// Sets the consistency model of a file that is not in use on this node, and forgets its pins. Blocks.
    pub fn set_lazy(&self, file: &Arc<File>, lazy: bool) {
        file.set_lazy(lazy, || self.dispatcher.pin(file, &(0..=u32::MAX)));
    }

    /// Makes pages of a lazy file strict on this node, so that atomic instructions work on them. Blocks.
    pub fn pin(&self, file: &Arc<File>, pages: RangeInclusive<u32>) -> Result<(), PagerError> {
        if pages.is_empty() {
            return Err(PagerError::Range);
        }
        file.pin(&pages, |pages| self.dispatcher.pin(file, pages));
        Ok(())
    }
}

/// Replication.
impl Pager {
    pub fn writes(&self) -> &Arc<WriteGate> {
        self.dispatcher.shards().writes()
    }

    /// Write-protects dirty pages, and returns those that have not been truncated since. Blocks.
    pub fn protect(&self, file: &File, pages: &RoaringBitmap) -> RoaringBitmap {
        self.dispatcher.protect(pages.iter().map(|index| file.page(index)));
        let mut kept = RoaringBitmap::new();
        self.for_each_page(file, pages, |shard, page| kept.extend(shard.is_kept(page).then_some(page.index)));
        kept
    }

    /// Write-protects all pages of a file. Blocks.
    pub fn protect_file(&self, inode: u64) {
        self.dispatcher.protect_file(inode);
    }

    /// Blocks until all earlier stores to lazy pages have reached the other copies.
    pub fn release_and_wait(&self) -> Result<(), PagerError> {
        self.dispatcher.release_and_wait()
    }

    /// Fetches a non-empty range of pages, and keeps them until `unkeep`. `done` runs as for `read`.
    pub fn fetch_replicas(
        &self,
        file: &Arc<File>,
        pages: RangeInclusive<u32>,
        done: impl FnOnce(Result<(), PagerError>) + Send + 'static,
    ) {
        self.io.fetch_replicas(file, pages.into_inner(), Box::new(|result, _| done(result)));
    }

    /// Stops keeping the flushed pages among `pages`, except in the extents for which `is_replica` holds.
    /// That runs under a shard lock, so it cannot race with a fetch.
    pub fn unkeep(&self, file: &File, pages: &RoaringBitmap, is_replica: impl Fn(u32) -> bool) {
        self.for_each_page(file, pages, |shard, page| {
            if shard.is_kept(page) && !is_replica(page.extent().index) {
                shard.unkeep(page);
            }
        });
    }

    /// Works like `unkeep` for all pages. `is_replica` gets an inode and the index of an extent. Blocks.
    pub fn unkeep_all(&self, is_replica: impl Fn(u64, u32) -> bool) {
        for index in 0..SHARDS {
            let mut scan = query::PageScan::new();
            while let Some(pages) =
                self.dispatcher.shards().inspect(index, |engine| scan.next_batch(engine)).flatten()
            {
                self.dispatcher.with_shard(index, |shard| {
                    for page in pages {
                        if shard.is_kept(page) && !is_replica(inode_of(page), page.extent().index) {
                            shard.unkeep(page);
                        }
                    }
                });
            }
        }
    }

    fn for_each_page(
        &self,
        file: &File,
        pages: &RoaringBitmap,
        mut f: impl FnMut(&mut ShardContext<'_>, PageId),
    ) {
        let mut pages = pages.iter().map(|index| file.page(index)).peekable();
        while let Some(first) = pages.peek().copied() {
            let batch: Vec<_> =
                std::iter::from_fn(|| pages.next_if(|page| page.extent() == first.extent())).collect();
            self.dispatcher
                .with_shard(shard_of(first), |shard| batch.into_iter().for_each(|page| f(shard, page)));
        }
    }

    /// Returns the pages in each range that are not holes. Blocks.
    pub fn data_pages(
        &self,
        ranges: &[(Arc<File>, RangeInclusive<u32>)],
    ) -> Result<BTreeMap<u64, RoaringBitmap>, PagerError> {
        Seeker::new(self.dispatcher.shards(), &self.peers).data_pages(ranges)
    }
}

/// Truncation, deletion and queries.
impl Pager {
    /// Zeroes from `offset` to the end of its page for a local truncation. A writable page in the page cache
    /// stays there, and its tail is zeroed again on writeback.
    pub fn truncate_tail(
        &self,
        file: &Arc<File>,
        offset: u64,
        done: impl FnOnce(Result<(), PagerError>) + Send + 'static,
    ) -> Option<PendingWrite> {
        let remaining = truncate::zero_cached_tail(self.dispatcher.shards(), file, offset);
        self.zero_past_eof(file, offset, remaining, done)
    }

    /// Installs a file's layout and size as of Raft log index `index`. The caller must then invalidate the
    /// ranges from `File::take_stale_ranges` in the page cache.
    pub fn apply_layout(&self, file: &Arc<File>, layout: &Layout, (index, size): (u64, u64)) {
        truncate::apply_layout(&self.dispatcher, file, layout, (index, size));
    }

    /// Works like `apply_layout` for all metadata that the pager needs.
    pub fn apply_info(&self, file: &Arc<File>, index: u64, info: &FileInfo) {
        file.set_replicated(index, info.replicas > 1);
        self.apply_layout(file, &info.layout, (index, info.attr.size));
    }

    /// Discards the past generations of a file without local state. This node may still be their registrar or
    /// home.
    pub fn discard_generations(&self, inode: u64, dropped: &[RangeInclusive<u32>]) {
        let in_segments =
            |gap: &RangeInclusive<u32>| segment(inode, *gap.start())..=segment(inode, *gap.end());
        truncate::discard(&self.dispatcher, &dropped.iter().map(in_segments).collect::<Vec<_>>(), &[]);
    }

    /// Discards a deleted file. Only handles from an earlier membership may still be open.
    pub fn delete_file(&self, inode: u64) {
        truncate::delete(&self.dispatcher, &self.files, inode);
    }

    /// Begins this node's part of a consistent cut. Returns `None` while another exists.
    pub fn snapshot(&self) -> Option<Snapshot> {
        Snapshot::begin(&self.dispatcher, self.memory())
    }

    /// Returns each member's page counts for a file, or `None` if it did not reply in time. Blocks.
    pub fn stat(&self, file: &File) -> Vec<(NodeId, Option<FileStat>)> {
        query::residency(self.dispatcher.shards(), &self.peers, file)
    }

    /// Finds the unavailable pages of one file or of all files, ignoring those for which `file_info` returns
    /// `None`. Blocks, and gives up on a member that does not reply within `timeout`.
    pub fn damage(
        &self,
        only: Option<u64>,
        timeout: Duration,
        file_info: impl Fn(u64) -> Option<FileInfo>,
    ) -> Damage {
        query::damage(DirectoryScan::new(self.dispatcher.shards(), &self.peers, timeout), only, file_info)
    }

    /// Returns how far each member has scrubbed its spill file, or `None` if it did not reply in time. With
    /// `start`, requests another scrub from each first. Blocks, but not for the scrubs.
    pub fn scrub(&self, start: bool) -> Vec<(NodeId, Option<ScrubProgress>)> {
        let query = ScrubQuery { start };
        let mut replies = self.peers.query(&query, &[], QUERY_TIMEOUT);
        replies.push((self.peers.local_id(), Some(self.dispatcher.scrub(query))));
        replies
    }

    /// Returns the pages that move most between members. With `reset`, clears all counters first. Blocks.
    pub fn hot_pages(&self, reset: bool) -> query::HotPages {
        query::hot_pages(self.dispatcher.shards(), &self.peers, reset)
    }

    /// Returns the first page in `page..=last` that holds data. Blocks.
    pub fn next_data(&self, file: &File, page: u32, last: u32) -> Result<Option<u32>, PagerError> {
        Seeker::new(self.dispatcher.shards(), &self.peers).next_data(file, page, last)
    }

    /// Returns the first hole in `page..=last`, or `last + 1` if there is none. Blocks.
    pub fn next_hole(&self, file: &File, page: u32, last: u32) -> Result<u64, PagerError> {
        Seeker::new(self.dispatcher.shards(), &self.peers).next_hole(file, page, last)
    }
}

/// Monitoring.
impl Pager {
    /// Returns the histogram buckets of the latency of faults that needed another node, in nanoseconds.
    pub fn remote_fault_latency(&self) -> Vec<(u64, u64)> {
        self.metrics.remote_latency()
    }

    /// Returns the inode and index of each page for which this node contends.
    pub fn local_hot_pages(&self) -> Vec<(u64, u32, PageActivity)> {
        query::local_hot_pages(self.dispatcher.shards())
    }

    /// Counts this node's pages in each of the first `buckets` parts of a file, without visiting them.
    pub fn page_map(&self, inode: u64, bucket_pages: NonZeroU32, buckets: usize) -> Vec<u64> {
        let Some(file) = self.files.get(inode) else { return vec![0; buckets] };
        let spare = self.dispatcher.with_each_shard(|shard| shard.spare_frames_of(&file)).concat();
        query::page_map(&file, &spare, bucket_pages, buckets)
    }
}

/// Membership.
impl Pager {
    /// Applies a membership view. Every view must be applied, in log order.
    pub fn apply_view(&self, view: &NodeView) {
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

    /// Returns whether local requests have to wait because this node has no lease.
    pub fn lacks_lease(&self) -> bool {
        !self.gate.admits(self.gate.now())
    }

    /// Calls `done` with true once requests are served again, or with false after the isolation timeout.
    pub fn wait_for_lease(&self, done: impl FnOnce(bool) + Send + 'static) {
        self.gate.hold(Box::new(done));
    }

    /// Holds back requests until the next `serve`, and revokes all mapped pages in the background.
    pub fn isolate(&self) {
        self.lifecycle.isolate();
    }

    /// Counts this node's pages. Blocks.
    pub fn usage(&self) -> Usage {
        query::usage(self.dispatcher.shards())
    }

    /// Returns whether this node records the home of any extent.
    pub fn knows_extents(&self) -> bool {
        let mut extents = 0;
        self.dispatcher.shards().for_each_engine(|engine| extents += engine.extents_known());
        extents > 0
    }

    /// Returns the capacity of each other member, or `None` if it did not reply in time. `reclaimable` adds
    /// the memory of redundant copies, which is expensive to count. Blocks.
    pub fn query_capacity(&self, reclaimable: bool) -> Vec<(NodeId, Option<Capacity>)> {
        self.peers.query(&CapacityQuery { reclaimable }, &[], QUERY_TIMEOUT)
    }

    /// Returns how many bytes of pages the other members can take over. Counts their redundant copies only if
    /// less than `wanted` is free. Blocks.
    fn room_elsewhere(&self, wanted: u64) -> u64 {
        let room = |reclaimable| {
            let replies = self.query_capacity(reclaimable).into_iter().filter_map(|(_, capacity)| capacity);
            replies.filter(|capacity| !capacity.stopping).map(|capacity| capacity.bytes).sum()
        };
        Some(room(false)).filter(|free| *free >= wanted).unwrap_or_else(|| room(true))
    }

    /// Returns by how many bytes the cluster is too small if this node's budget were `budget_bytes` and it
    /// had to store `added_bytes` more. Counts pages only if necessary. Blocks.
    pub fn shortage(&self, budget_bytes: u64, added_bytes: u64) -> u64 {
        let (status, spill) = (self.memory().status(), self.memory().spill_status());
        let capacity = budget_bytes + spill.used_bytes + spill.free_bytes;
        let overhead = status.metadata_bytes + status.reserve_bytes + read_reserve(budget_bytes);
        let excess = |stored: u64| (stored + added_bytes + overhead).saturating_sub(capacity);
        match excess(status.segments_bytes + spill.used_bytes) {
            0 => 0,
            at_most => match self.room_elsewhere(at_most) {
                room if room >= at_most => 0,
                room => excess(self.usage().retained_bytes).saturating_sub(room),
            },
        }
    }

    /// Tells the members that query this node's capacity that it is waiting to leave.
    pub fn announce_stopping(&self) {
        self.capacity.set_stopping();
    }

    /// Fails all further local requests and revokes all mappings. Blocks.
    pub fn stop_requests(&self) {
        self.lifecycle.stop_requests();
    }

    /// Fails all further local requests and moves this node's pages to other members. Blocks, and regularly
    /// calls `proceed` with the bytes moved since the previous call.
    ///
    /// Returns the epoch in which the handover completed, or `None` if it stalled or `proceed` returned
    /// false. The node then keeps serving the other members, and may try again.
    pub fn hand_over(
        &self,
        recipients: &[(NodeId, Capacity)],
        proceed: &mut dyn FnMut(u64) -> bool,
    ) -> Option<u64> {
        self.stop_requests();
        Handover::new(&self.dispatcher, &self.peers, recipients, proceed).run(&self.gate)
    }

    /// Accepts evictions again after an incomplete handover, without which full members could not read this
    /// node's pages. Must be repeated, because it affects closed shards only in the next epoch.
    pub fn suspend_handover(&self) {
        self.dispatcher.with_each_shard(|shard| shard.input(Input::CancelLeave));
    }

    /// Ends the membership: all requests fail and the engines stop. `retire` does the blocking cleanup.
    pub fn end(&self) {
        self.lifecycle.end();
    }

    /// Ends the membership, revokes all mappings and returns the pages for the next one. Blocks.
    pub fn retire(&self) -> RetainedPages {
        self.lifecycle.retire(&self.files)
    }

    /// Ends the membership, and returns the files with lazy writes that will never be published. Blocks.
    pub fn abandon_lazy_writes(&self) -> BTreeSet<u64> {
        self.lifecycle.end();
        // Revoking a page compares it with its twin.
        self.dispatcher.revoke_all();
        self.dispatcher.shards().releases().take_abandoned()
    }

    /// Poisons the strict pages of a file that no other node has seen since this node could write them. They
    /// may hold the unlock of a mutex whose data was abandoned. Must precede `retire`.
    pub fn poison_unreleased(&self, file: &File) {
        self.dispatcher.with_each_shard(|shard| shard.poison_unreleased(file));
    }

    /// Takes over the pages of an earlier membership, before the first view.
    pub fn adopt(&self, pages: RetainedPages) {
        self.lifecycle.adopt(pages);
    }

    /// Frees the adopted pages, before the first view, because they belong to another cluster.
    pub fn discard_adopted(&self) {
        self.lifecycle.adopt(RetainedPages::default());
        self.files.all().iter().for_each(|file| file.reset());
    }

    /// Discards the adopted pages of the files and segments that no longer exist according to `layout_of`.
    pub fn prune_adopted(&self, layout_of: impl Fn(u64) -> Option<Layout>) {
        self.lifecycle.prune_adopted(layout_of);
    }

    /// Returns whether the next epoch change will offer all adopted pages to their homes. Must be repeated
    /// until it does, after `prune_adopted`.
    pub fn locate_adopted(&self) -> bool {
        self.lifecycle.locate_adopted()
    }

    /// Returns whether this node has a copy that cannot be judged until an absent member returns.
    pub fn has_undecided_pages(&self) -> bool {
        let mut found = false;
        self.dispatcher.shards().for_each_engine(|engine| {
            found |= engine.retained_pages().any(|page| engine.page(page).is_none_or(|view| !view.is_kept));
        });
        found
    }
}

#[cfg(test)]
impl Pager {
    pub(super) fn now(&self) -> Nanos {
        self.gate.now()
    }

    pub(super) fn dispatcher(&self) -> &Arc<Dispatcher> {
        &self.dispatcher
    }

    pub(super) fn reclaimer(&self) -> &Reclaimer {
        &self.reclaimer
    }

    pub(super) fn metrics(&self) -> &Metrics {
        &self.metrics
    }
}

impl fmt::Debug for Pager {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pager").field("peers", &self.peers).finish_non_exhaustive()
    }
}
