//! The pager's public interface, which assembles its components and hands them out.

use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use scifs_control::reports::hot::PageCounts;
use scios::memory::{Memory, MemoryError};
use scios::metrics::Registry;

use super::dispatch::{Admission, CacheRevoker, Dispatcher, ProcessRevoker};
use super::error::PagerError;
use super::file::{File, FileTable};
use super::host::{KernelCache, NoProcesses, ProcessMappings};
use super::io::{PageIo, truncate};
use super::limits::{HOLD_MIN, ISOLATION_TIMEOUT};
use super::membership::{LeaseGate, Lifecycle, StallWatchdog};
use super::memory::{FirstTouchPlacement, FreeMemory, ReclaimQueue};
use super::metrics::Metrics;
use super::mutation::{Mutated, Mutation};
use super::patience::Patience;
use super::query::{CapacityReporter, Queries};
use super::reclaim::Reclaimer;
use super::replicas::ReplicaPages;
use super::request::{Release, WriteGate};
use super::service::PagerService;
use super::shard::Shards;
use super::snapshot::Snapshot;
use crate::coherence::limits::CROWD_COPIES;
use crate::coherence::{Config, NoReplicas, Replicas, Strict};
use crate::namespace::{FileInfo, Layout};
use crate::peers::Peers;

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
    /// Has an effect only with the `mutations` feature.
    pub mutation: Option<Mutation>,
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
            mutation: None,
        }
    }
}

/// Provides coherent access to file pages for the duration of one membership.
///
/// Methods that are documented as blocking, here and in the components, must not be called from a FUSE worker
/// or a receive thread.
pub struct Pager {
    io: Arc<PageIo>,
    lifecycle: Arc<Lifecycle>,
    queries: Queries,
    replicas: ReplicaPages,
    dispatcher: Arc<Dispatcher>,
    reclaimer: Arc<Reclaimer>,
    peers: Arc<Peers>,
    files: Arc<FileTable>,
    free: Arc<FreeMemory>,
    metrics: Arc<Metrics>,
    patience: Patience,
}

impl Pager {
    /// Creates a pager and registers it with the RPC endpoint, which must not have been started yet.
    pub fn new(config: PagerConfig) -> Result<Arc<Self>, MemoryError> {
        let PagerConfig { peers, files, cache, processes, replicas, hold_min, isolation_timeout, mutation } =
            config;
        let membership = peers.membership();
        let clock = peers.rpc().fabric();
        let memory = files.memory();
        let free = Arc::new(FreeMemory::default());
        let queue = Arc::new(ReclaimQueue::default());
        let metrics = Arc::new(Metrics::default());
        let shards = Arc::new(Shards::new(&files, &peers, &processes, &queue, &metrics, Mutated(mutation))?);
        let engine_config = Arc::new(Config {
            hold_min,
            crowd_copies: CROWD_COPIES,
            placement: Arc::new(FirstTouchPlacement::new(&free)),
            protocol: Arc::new(Strict),
            replicas,
            unflushed: Arc::clone(shards.releases().unflushed()),
            #[cfg(feature = "mutations")]
            mutation: None,
        });

        let admission = Arc::new(Admission::new(&shards, memory, &free, &queue));
        let cache_revoker = Arc::new(CacheRevoker::new(&shards, &files, &cache, &metrics));
        let process_revoker = ProcessRevoker::new(&shards, &processes);
        let dispatcher =
            Dispatcher::start(&shards, &peers, membership, &admission, &cache_revoker, process_revoker);
        let patience = Patience::new(isolation_timeout);
        let reclaimer =
            Reclaimer::new(&queue, &shards, &dispatcher, &admission, &files, &free, patience).start();
        let gate = Arc::new(LeaseGate::new(membership, clock, isolation_timeout));
        let lifecycle = Arc::new(Lifecycle::new(&gate, &dispatcher, &peers, &queue, &cache, &engine_config));
        let io = Arc::new(PageIo::new(&gate, &dispatcher, &admission, &cache_revoker, memory));

        let capacity = Arc::new(CapacityReporter::new(&shards, memory));
        let watchdog = StallWatchdog::new(isolation_timeout);
        let service = PagerService::new(&dispatcher, membership, &lifecycle, &reclaimer, &capacity, watchdog);
        Arc::new(service).register(&peers);
        memory.set_evictor(queue);
        Ok(Arc::new(Self {
            io,
            lifecycle,
            queries: Queries::new(&dispatcher, &peers, &capacity, isolation_timeout),
            replicas: ReplicaPages::new(&dispatcher),
            dispatcher,
            reclaimer,
            peers,
            files,
            free,
            metrics,
            patience,
        }))
    }

    pub(crate) fn patience(&self) -> Patience {
        self.patience
    }

    /// Returns the component for reads, writes and page faults.
    pub fn io(&self) -> &Arc<PageIo> {
        &self.io
    }

    /// Returns the component that follows this node's membership.
    pub fn lifecycle(&self) -> &Lifecycle {
        &self.lifecycle
    }

    /// Returns the component for questions about pages and memory, which may involve all members.
    pub fn queries(&self) -> &Queries {
        &self.queries
    }

    /// Returns the component that protects and keeps the pages of replicated files.
    pub fn replicas(&self) -> &ReplicaPages {
        &self.replicas
    }

    pub fn writes(&self) -> &Arc<WriteGate> {
        self.dispatcher.shards().writes()
    }

    pub fn files(&self) -> &Arc<FileTable> {
        &self.files
    }

    pub fn memory(&self) -> &Arc<Memory> {
        self.files.memory()
    }

    /// Returns the estimates of each member's free memory, which drive home placement.
    pub fn free_memory(&self) -> &Arc<FreeMemory> {
        &self.free
    }

    /// Returns the newest coherence epoch known to this node.
    pub fn epoch(&self) -> u64 {
        self.peers.epoch()
    }

    /// Begins this node's part of a consistent cut. Returns `None` while another exists.
    pub fn snapshot(&self) -> Option<Snapshot> {
        Snapshot::begin(&self.dispatcher, self.memory())
    }

    /// Blocks until this node has memory for more metadata, or fails if none can be freed.
    pub fn wait_for_metadata_room(&self) -> Result<(), PagerError> {
        self.reclaimer.wait_for_metadata_room()
    }

    pub fn counts(&self) -> PageCounts {
        self.metrics.counts()
    }

    /// Returns the histogram buckets of the latency of faults that needed another node, in nanoseconds.
    pub fn remote_fault_latency(&self) -> Vec<(u64, u64)> {
        self.metrics.remote_latency()
    }

    pub fn register_metrics(&self, registry: &Registry) {
        self.metrics.register(registry);
    }
}

/// The metadata of files.
impl Pager {
    /// Returns the local state of a file, creating it if needed.
    pub fn file(&self, inode: u64) -> Result<Arc<File>, PagerError> {
        self.files.get_or_create(inode)
    }

    /// Installs a file's layout and size as of Raft log index `index`. The caller must then invalidate the
    /// ranges from `Generations::take_stale_ranges` in the page cache.
    pub fn apply_layout(&self, file: &Arc<File>, layout: &Layout, index: u64, size: u64) {
        while truncate::apply_layout(&self.dispatcher, file, layout, index, size).is_err() {
            tracing::debug!(inode = file.inode(), "a change of layout is still waiting for an invalidation");
        }
    }

    /// Works like `apply_layout` for all metadata that the pager needs.
    pub fn apply_info(&self, file: &Arc<File>, index: u64, info: &FileInfo) {
        if self.try_apply_info(file, index, info).is_err() {
            self.apply_layout(file, &info.layout, index, info.attr.size);
        }
    }

    /// Works like `apply_info`, but gives up if an invalidation does not end. A caller that keeps a page of
    /// the file locked in the kernel must use this, because the invalidation may be waiting for that page.
    pub fn try_apply_info(
        &self,
        file: &Arc<File>,
        index: u64,
        info: &FileInfo,
    ) -> Result<(), truncate::LayoutBusy> {
        // A client tracks and flushes its writes to every file, as a contributor does only for replicated
        // ones.
        file.consistency().set_replicated(index, info.replicas > 1 || self.files.is_client());
        truncate::apply_layout(&self.dispatcher, file, &info.layout, index, info.attr.size)
    }

    /// Discards the past generations of a file without local state. This node may still be their registrar or
    /// home.
    pub fn discard_generations(&self, inode: u64, dropped: &[RangeInclusive<u32>]) {
        truncate::discard_generations(&self.dispatcher, inode, dropped);
    }

    /// Discards a deleted file. Only handles from an earlier membership may still be open.
    pub fn delete_file(&self, inode: u64) {
        truncate::delete(&self.dispatcher, inode);
    }
}

/// Lazy release consistency.
impl Pager {
    /// Makes all earlier stores of this node to lazy pages visible to the other nodes. `done` runs once,
    /// possibly on another thread, and must not block.
    pub fn release(&self, done: impl FnOnce(Result<(), PagerError>) + Send + 'static) {
        let releases = self.dispatcher.shards().releases();
        if releases.count() == 0 && !releases.early_diffs().are_waiting() {
            done(Ok(()));
        } else {
            self.dispatcher.release(Release::Request(Box::new(done)));
        }
    }

    /// Sends this node's stores to their homes before a barrier, so that they can be combined with those of the
    /// other parties. Returns whether it is worth waiting for those. [`Self::release`] must follow soon.
    pub fn send_early_diffs(&self) -> bool {
        self.dispatcher.send_early_diffs()
    }

    /// Blocks until all earlier stores to lazy pages have reached the other copies.
    pub fn release_and_wait(&self) -> Result<(), PagerError> {
        self.dispatcher.release_and_wait()
    }

    /// Sets the consistency model of a file that is not in use on this node, and forgets its pins. Blocks.
    pub fn set_lazy(&self, file: &Arc<File>, lazy: bool) {
        file.consistency().set_lazy(lazy, || self.dispatcher.pin(file, &(0..=u32::MAX)));
    }

    /// Makes pages of a lazy file strict on this node, so that atomic instructions work on them. Blocks.
    pub fn pin(&self, file: &Arc<File>, pages: RangeInclusive<u32>) -> Result<(), PagerError> {
        if pages.is_empty() {
            return Err(PagerError::Range);
        }
        file.consistency().pin(&pages, |pages| self.dispatcher.pin(file, pages));
        Ok(())
    }
}

#[cfg(test)]
impl Pager {
    pub(super) fn now(&self) -> scios::Nanos {
        self.peers.now()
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
