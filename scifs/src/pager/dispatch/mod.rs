//! Runs the work that shards defer until their lock is released.

mod admission;
mod background;
mod cache_revoker;
mod flusher;
mod postponed;
mod process_revoker;
mod repair;
mod revoke;
mod scrub;
mod spill;

use std::sync::{Arc, Weak};

use scios::Nanos;
use scios::timer::Timers;
use smallvec::SmallVec;

pub(super) use self::admission::Admission;
pub(super) use self::background::BackgroundThread;
pub(super) use self::cache_revoker::CacheRevoker;
use self::postponed::Postponed;
pub(super) use self::process_revoker::ProcessRevoker;
use self::scrub::Scrubs;
use crate::coherence::{Input, PageId};
use crate::pager::file::{File, Run, coalesce, inode_of};
use crate::pager::limits::{SHARDS, SPIN_MAX};
use crate::pager::request::{Access, CacheFault};
use crate::pager::shard::{DeferredActions, PageTimer, ShardContext, Shards, shard_of};
use crate::peers::{Membership, Peers};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Timer {
    /// The end of the minimum hold time of a contended page.
    Hold {
        shard: usize,
        page: PageId,
    },
    Postponed {
        id: u64,
    },
}

/// Executes [`DeferredActions`], on the calling thread wherever that is safe.
pub(super) struct Dispatcher {
    shards: Arc<Shards>,
    peers: Arc<Peers>,
    membership: Arc<dyn Membership>,
    admission: Arc<Admission>,
    cache: Arc<CacheRevoker>,
    processes: ProcessRevoker,
    timers: Timers<Timer>,
    postponed: Postponed,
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
            let on_expiry = move |timer| {
                let Some(this) = this.upgrade() else { return };
                cache_revoker::mark_timer_thread();
                scios::priority::raise();
                match timer {
                    Timer::Hold { shard, page } => this.with_shard(shard, |shard| shard.on_timer(page)),
                    Timer::Postponed { id } => this.postponed.run(id),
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
                postponed: Postponed::default(),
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

    /// Calls `f` with the pages of each extent and its shard locked, and executes the deferred actions after
    /// each. The pages of an extent should be adjacent.
    pub(super) fn with_each_extent(
        self: &Arc<Self>,
        pages: impl IntoIterator<Item = PageId>,
        mut f: impl FnMut(&mut ShardContext<'_>, Vec<PageId>),
    ) {
        let mut pages = pages.into_iter().peekable();
        while let Some(first) = pages.next() {
            // Collect the pages before locking the shard, because the iterator may lock the file's layout.
            let mut batch = vec![first];
            while let Some(page) = pages.next_if(|page| page.extent() == first.extent()) {
                batch.push(page);
            }
            self.with_shard(shard_of(first), |shard| f(shard, batch));
        }
    }

    /// Executes actions, including those that they cause, until none is left.
    fn execute(self: &Arc<Self>, deferred: &mut DeferredActions) {
        self.peers.dial_pending();
        while !deferred.is_empty() {
            let batch = std::mem::take(deferred);
            for access in batch.completed {
                self.complete(access);
            }
            for request in batch.retries {
                self.admission.resubmit(request, deferred);
            }
            for fault in batch.gated_faults {
                self.submit_when_admitted(fault);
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
            if !batch.failed_revocations.is_empty() {
                let this = Arc::clone(self);
                let again = batch.failed_revocations;
                self.revoke_thread
                    .execute(move || this.run(|deferred| this.processes.revoke(again, deferred)));
            }
            self.invalidate(batch.invalidations, batch.file_hint, deferred);
            self.set_timers(batch.timers, deferred);
            if !batch.finished_diffs.is_empty() {
                self.shards.releases().on_diffs_done(&batch.finished_diffs, batch.lost_diffs);
            }
            if !batch.held_back.is_empty() {
                self.release_before_sharing(batch.held_back);
            }
            self.peers.dial_pending();
        }
    }

    fn submit_when_admitted(self: &Arc<Self>, mut fault: CacheFault) {
        let this = Arc::clone(self);
        let file = Arc::clone(&fault.file);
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
        pages: SmallVec<PageId, 2>,
        mut file_hint: Option<Arc<File>>,
        deferred: &mut DeferredActions,
    ) {
        for run in coalesce(pages) {
            let file = file_hint.take_if(|file| file.inode() == inode_of(run.first));
            if !self.cache.try_revoke_inline(run, file, deferred) {
                let this = Arc::clone(self);
                self.revoke_thread.execute(move || {
                    scios::priority::raise();
                    this.run(|deferred| this.cache.revoke(run, deferred));
                });
            }
        }
    }

    /// Arms timers, but spins for those that expire sooner than the timer thread could wake up.
    fn set_timers(&self, timers: Vec<PageTimer>, deferred: &mut DeferredActions) {
        for PageTimer { at: deadline, shard, page } in timers {
            if deadline.since(self.peers.now()) > SPIN_MAX {
                self.timers.set(deadline, Timer::Hold { shard, page });
                continue;
            }
            while self.peers.now() < deadline {
                std::hint::spin_loop();
            }
            self.shards.with_run(Run::single(page), deferred, |shard| shard.on_timer(page));
        }
    }

    /// Runs `job` on the timer thread at the given time, or earlier if the timers stop.
    pub(super) fn postpone(&self, until: Nanos, job: impl FnOnce() + Send + 'static) {
        match self.postponed.insert(Box::new(job)) {
            Ok(id) => self.timers.set(until, Timer::Postponed { id }),
            Err(job) => job(),
        }
    }

    pub(super) fn stop_timers(&self) {
        self.timers.stop();
        self.postponed.close();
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
