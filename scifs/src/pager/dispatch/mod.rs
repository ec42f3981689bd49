//! Runs the work that shards defer until their lock is released.

mod admission;
mod background;
mod cache_revoker;
mod flusher;
mod process_revoker;
mod protect;
mod repair;
mod scrub;
mod spill;

use std::ops::RangeInclusive;
use std::sync::{Arc, Weak};

use scios::Nanos;
use scios::timer::Timers;
use smallvec::SmallVec;

pub(super) use self::admission::Admission;
pub(super) use self::background::BackgroundThread;
pub(super) use self::cache_revoker::CacheRevoker;
pub(super) use self::process_revoker::ProcessRevoker;
use self::scrub::Scrubs;
use crate::coherence::{Input, MapperId, Mode, PageId, SegmentId};
use crate::pager::file::{File, Run, coalesce, inode_of, pages_of, segments};
use crate::pager::limits::{SHARDS, SPIN_MAX};
use crate::pager::request::{Access, CacheFault};
use crate::pager::shard::{DeferredActions, ShardContext, Shards, UnmapTo};
use crate::peers::{Membership, Peers};

/// Executes [`DeferredActions`], on the calling thread wherever that is safe.
pub(super) struct Dispatcher {
    shards: Arc<Shards>,
    peers: Arc<Peers>,
    membership: Arc<dyn Membership>,
    admission: Arc<Admission>,
    cache: Arc<CacheRevoker>,
    processes: ProcessRevoker,
    /// The ends of the minimum hold times of contended pages, by shard index and page.
    timers: Timers<(usize, PageId)>,
    /// Runs the invalidations on which the calling thread must not block.
    revoke_thread: BackgroundThread,
    /// Copies large read replies to the kernel, so that the receive thread can continue.
    reply_thread: BackgroundThread,
    /// Starts the rebuilds of recovery, one extent at a time, so that no other thread is busy with it for
    /// long.
    recovery_thread: BackgroundThread,
    /// Performs the releases that are large or must wait for the kernel.
    flush_thread: BackgroundThread,
    /// Reads spilled pages.
    load_thread: BackgroundThread,
    /// Scrubs the spill file, and waits for other members to supply copies of damaged pages.
    repair_thread: BackgroundThread,
    scrubs: Scrubs,
}

impl Dispatcher {
    pub(super) fn start(
        shards: &Arc<Shards>,
        peers: &Arc<Peers>,
        membership: &Arc<dyn Membership>,
        admission: &Arc<Admission>,
        cache: &Arc<CacheRevoker>,
        processes: ProcessRevoker,
    ) -> Arc<Self> {
        Arc::new_cyclic(|this: &Weak<Self>| {
            let this = Weak::clone(this);
            let on_expiry = move |(index, page)| {
                if let Some(this) = this.upgrade() {
                    this.with_shard(index, |shard| shard.input(Input::Timer { page }));
                }
            };
            Self {
                shards: Arc::clone(shards),
                peers: Arc::clone(peers),
                membership: Arc::clone(membership),
                admission: Arc::clone(admission),
                cache: Arc::clone(cache),
                processes,
                timers: Timers::start("page-timers", on_expiry),
                revoke_thread: BackgroundThread::start("revoker"),
                reply_thread: BackgroundThread::start("read-replies"),
                recovery_thread: BackgroundThread::start("recovery"),
                flush_thread: BackgroundThread::start("flusher"),
                load_thread: BackgroundThread::start("spill-reads"),
                repair_thread: BackgroundThread::start("spill-repairs"),
                scrubs: Scrubs::default(),
            }
        })
    }

    pub(super) fn shards(&self) -> &Shards {
        &self.shards
    }

    /// Calls `f`, then executes the actions that it deferred. The caller must not hold a shard lock.
    pub(super) fn run<T>(self: &Arc<Self>, f: impl FnOnce(&mut DeferredActions) -> T) -> T {
        let mut deferred = DeferredActions::default();
        let result = f(&mut deferred);
        self.execute(&mut deferred);
        result
    }

    /// Calls `f` with one shard locked, then executes the deferred actions.
    pub(super) fn with_shard<T>(
        self: &Arc<Self>,
        index: usize,
        f: impl FnOnce(&mut ShardContext<'_>) -> T,
    ) -> T {
        self.run(|deferred| self.shards.with(index, deferred, f))
    }

    /// Calls `f` on each shard in sequence, then executes the deferred actions.
    pub(super) fn with_each_shard<T>(
        self: &Arc<Self>,
        mut f: impl FnMut(&mut ShardContext<'_>) -> T,
    ) -> Vec<T> {
        self.run(|deferred| (0..SHARDS).map(|index| self.shards.with(index, deferred, &mut f)).collect())
    }

    /// Executes actions, including those that they cause, until none is left.
    fn execute(self: &Arc<Self>, deferred: &mut DeferredActions) {
        self.peers.dial_pending();
        while !deferred.is_empty() {
            let batch = std::mem::take(deferred);
            batch.completed.into_iter().for_each(|access| self.complete(access));
            for (access, index) in batch.access_retries {
                self.admission.resubmit_access(&access, index, deferred);
            }
            for fault in batch.cache_retries {
                self.admission.submit_cache_fault(fault, deferred);
            }
            batch.gated_faults.into_iter().for_each(|fault| self.submit_when_admitted(fault));
            for fault in batch.process_retries {
                self.admission.submit_process_fault(fault, deferred);
            }
            for node in batch.disconnects {
                self.peers.disconnect(node);
            }
            for index in batch.recoveries {
                let this = Arc::clone(self);
                let resume = move || this.with_shard(index, |shard| shard.input(Input::ContinueRecovery));
                self.recovery_thread.execute(resume);
            }
            if batch.rejoin {
                self.membership.rejoin("this node missed a membership view");
            }
            if batch.flush_acks {
                self.peers.flush();
            }
            self.load(&batch.loads);
            self.processes.revoke(batch.process_revocations, deferred);
            self.invalidate(batch.invalidations, batch.file_hint, deferred);
            self.set_timers(batch.timers, deferred);
            if !batch.finished_diffs.is_empty() {
                self.shards.releases().on_diffs_done(&batch.finished_diffs, batch.lost_diffs);
            }
            if !batch.flushes.is_empty() {
                self.release_before_sharing(batch.flushes);
            }
            self.peers.dial_pending();
        }
    }

    fn submit_when_admitted(self: &Arc<Self>, mut fault: CacheFault) {
        let (this, file) = (Arc::clone(self), Arc::clone(&fault.file));
        self.shards.writes().admit(&file, move |permit| match permit {
            Ok(permit) => {
                fault.permit = Some(permit);
                this.run(|deferred| this.admission.submit_cache_fault(fault, deferred));
            }
            Err(error) => (fault.done)(Err(error)),
        });
    }

    fn complete(&self, access: Arc<Access>) {
        if access.is_long_read() && !self.cache.on_fuse_worker() {
            self.reply_thread.execute(move || access.finish());
        } else {
            access.finish();
        }
    }

    fn invalidate(
        self: &Arc<Self>,
        pages: SmallVec<[PageId; 2]>,
        mut file_hint: Option<Arc<File>>,
        deferred: &mut DeferredActions,
    ) {
        for run in coalesce(pages) {
            let file = file_hint.take_if(|file| file.inode() == inode_of(run.first));
            if !self.cache.try_revoke_inline(run, file, deferred) {
                let this = Arc::clone(self);
                self.revoke_thread.execute(move || this.run(|deferred| this.cache.revoke(run, deferred)));
            }
        }
    }

    /// Arms timers, but spins for those that expire sooner than the timer thread could wake up.
    fn set_timers(&self, timers: Vec<(Nanos, usize, PageId)>, deferred: &mut DeferredActions) {
        for (deadline, index, page) in timers {
            if deadline.since(self.peers.now()) > SPIN_MAX {
                self.timers.set(deadline, (index, page));
                continue;
            }
            while self.peers.now() < deadline {
                std::hint::spin_loop();
            }
            self.shards.with_run(Run::single(page), deferred, |shard| shard.input(Input::Timer { page }));
        }
    }

    /// Revokes pages that reclaim has claimed, first from the page cache and then from processes. Blocks.
    pub(super) fn revoke_claimed(
        &self,
        cached: Vec<PageId>,
        mapped: Vec<PageId>,
        deferred: &mut DeferredActions,
    ) {
        self.peers.flush();
        coalesce(cached).into_iter().for_each(|run| self.cache.revoke(run, deferred));
        self.processes.unmap(mapped, UnmapTo::Pool, deferred);
    }

    /// Revokes every page from the page cache and from processes. Blocks.
    pub(super) fn revoke_all(self: &Arc<Self>) {
        self.revoke_matching(SegmentId(0)..=SegmentId(u64::MAX), |_, _| true);
    }

    /// Revokes the matching permissions within `segments`, and blocks until none is left.
    pub(super) fn revoke_matching(
        self: &Arc<Self>,
        segments: RangeInclusive<SegmentId>,
        matches: impl Fn(MapperId, Mode) -> bool,
    ) {
        loop {
            let mut deferred = DeferredActions::default();
            let (mut cached, mut mapped, mut found_any) = (Vec::new(), Vec::new(), false);
            for index in 0..SHARDS {
                self.shards.with(index, &mut deferred, |shard| {
                    let (mut in_cache, in_processes) = find_mapped(shard, &segments, &matches);
                    found_any |= !in_cache.is_empty() || !in_processes.is_empty();
                    in_cache.retain(|page| shard.claim_invalidation(*page));
                    cached.extend(coalesce(in_cache));
                    mapped.extend(in_processes.into_iter().filter(|page| shard.claim_unmap(*page)));
                });
            }
            let claimed_any = !cached.is_empty() || !mapped.is_empty();
            self.processes.unmap(mapped, UnmapTo::Staging, &mut deferred);
            self.peers.flush();
            cached.into_iter().for_each(|run| self.cache.revoke(run, &mut deferred));
            self.execute(&mut deferred);
            if !found_any {
                return;
            }
            if !claimed_any {
                // Other threads are revoking the remaining pages.
                self.cache.wait_for_progress();
            }
        }
    }

    /// Makes the kernel write back a file's writable pages, without revoking its permission. Blocks. Returns
    /// the pages that it has left to an invalidation in progress, by shard.
    pub(super) fn flush_page_cache(self: &Arc<Self>, file: &Arc<File>) -> Vec<Vec<PageId>> {
        let mut skipped = Vec::new();
        let writable = |mapper, mode| mapper == MapperId::FILE && mode == Mode::Write;
        self.run(|deferred| {
            for index in 0..SHARDS {
                let (invalidating, pages): (Vec<_>, Vec<_>) = self.shards.with(index, deferred, |shard| {
                    let (pages, _) = find_mapped(shard, &segments(file.inode()), writable);
                    pages.into_iter().partition(|page| shard.is_invalidating(*page))
                });
                skipped.push(invalidating);
                coalesce(pages).into_iter().for_each(|run| self.cache.invalidate(run, Some(file)));
            }
        });
        skipped
    }

    pub(super) fn stop_timers(&self) {
        self.timers.stop();
    }

    pub(super) fn stop_threads(&self) {
        self.revoke_thread.stop();
        self.reply_thread.stop();
        self.recovery_thread.stop();
        self.flush_thread.stop();
        self.load_thread.stop();
        self.repair_thread.stop();
    }
}

/// Returns the pages with a matching permission in the page cache, and those with one in processes.
fn find_mapped(
    shard: &ShardContext<'_>,
    segments: &RangeInclusive<SegmentId>,
    matches: impl Fn(MapperId, Mode) -> bool,
) -> (Vec<PageId>, Vec<PageId>) {
    let (mut in_cache, mut in_processes) = (Vec::new(), Vec::new());
    for view in shard.engine().into_iter().flat_map(|engine| engine.pages_in(pages_of(segments))) {
        for (id, pages) in [(MapperId::VM, &mut in_processes), (MapperId::FILE, &mut in_cache)] {
            if view.mappers.iter().any(|&(mapper, mode)| mapper == id && matches(mapper, mode)) {
                pages.push(view.page);
            }
        }
    }
    (in_cache, in_processes)
}
