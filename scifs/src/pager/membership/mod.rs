//! Follows this node's membership: view changes, lease loss, leaving and shutdown.

mod handover;
mod lease_gate;
mod watchdog;

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use scios::limits::PAGE_BYTES;
use scios::sync::Mutex;
use scios::{Nanos, NodeId};

use self::handover::Handover;
pub(super) use self::lease_gate::LeaseGate;
pub(super) use self::watchdog::StallWatchdog;
use crate::coherence::{Config, Engine, Epoch, Input, MemberNo, PageId, Retained};
use crate::namespace::Layout;
use crate::pager::dispatch::{BackgroundThread, Dispatcher};
use crate::pager::file::{FILE_PAGES, File, generation_of, inode_of};
use crate::pager::host::KernelCache;
use crate::pager::limits::{FLUSH_INTERVAL, SHARDS};
use crate::pager::memory::ReclaimQueue;
use crate::pager::query::Capacity;
use crate::peers::{NodeView, Peers};

/// Applies membership events to the gate, the links and the shards, in the required order.
pub struct Lifecycle {
    gate: Arc<LeaseGate>,
    dispatcher: Arc<Dispatcher>,
    peers: Arc<Peers>,
    reclaim: Arc<ReclaimQueue>,
    cache: Arc<dyn KernelCache>,
    engine_config: Arc<Config>,
    isolation_thread: BackgroundThread,
    next_flush: Mutex<Nanos>,
}

impl Lifecycle {
    pub(super) fn new(
        gate: &Arc<LeaseGate>,
        dispatcher: &Arc<Dispatcher>,
        peers: &Arc<Peers>,
        reclaim: &Arc<ReclaimQueue>,
        cache: &Arc<dyn KernelCache>,
        engine_config: &Arc<Config>,
    ) -> Self {
        Self {
            gate: Arc::clone(gate),
            dispatcher: Arc::clone(dispatcher),
            peers: Arc::clone(peers),
            reclaim: Arc::clone(reclaim),
            cache: Arc::clone(cache),
            engine_config: Arc::clone(engine_config),
            isolation_thread: BackgroundThread::start("isolation"),
            next_flush: Mutex::default(),
        }
    }

    /// Applies a membership view. Every view must be applied, in log order.
    pub fn apply_view(&self, view: &NodeView) {
        let Some(me) = view.number_of(self.peers.local_id()) else { return };
        let roster = self.peers.apply_view(view);
        let view = view.to_engine();
        let shards = self.dispatcher.shards();
        self.dispatcher.run(|deferred| {
            for index in 0..SHARDS {
                shards.with(index, deferred, |shard| {
                    shard.lifecycle().apply_view(MemberNo(me), view.clone(), &roster, &self.engine_config);
                });
                shards.with(index, deferred, |shard| shard.receiver().replay_early_messages());
            }
        });
        self.gate.on_joined();
    }

    /// Returns whether all shards have exchanged their reports in `epoch`.
    pub fn has_exchanged_reports(&self, epoch: Epoch) -> bool {
        let is_done = |engine: &Engine| engine.epoch() == epoch && engine.has_exchanged_reports();
        (0..SHARDS).all(|index| self.dispatcher.shards().inspect(index, is_done) == Some(true))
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
        self.gate.close();
        let dispatcher = Arc::clone(&self.dispatcher);
        self.isolation_thread.execute(move || dispatcher.revoke_all());
    }

    /// Resumes the held requests if the lease is back, and fails all requests if it has been gone too long.
    /// Pages that were already requested may still arrive, and are then stored as usual.
    pub(super) fn tick(&self, now: Nanos) {
        self.gate.resume_held();
        if let Some(mut next_flush) = self.next_flush.try_lock()
            && now >= *next_flush
        {
            *next_flush = now + FLUSH_INTERVAL;
            self.dispatcher.release_in_background();
        }
        if !self.gate.expire_held(now) {
            return;
        }
        let shards = self.dispatcher.shards();
        shards.releases().time_out();
        self.dispatcher.run(|deferred| {
            let mut accesses = Vec::new();
            for index in 0..SHARDS {
                accesses.extend(shards.with(index, deferred, |shard| shard.lifecycle().time_out_requests()));
            }
            // An access spans shards, so abort it only after all have cancelled its overwrites.
            for access in accesses {
                access.abort();
            }
        });
    }
}

/// Leaving and ending.
impl Lifecycle {
    /// Fails all further local requests and revokes all mappings. Blocks.
    pub fn stop_requests(&self) {
        self.gate.close_permanently();
        self.dispatcher.revoke_all();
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
        Handover::new(&self.dispatcher, &self.peers, recipients, proceed).run()
    }

    /// Accepts evictions again after an incomplete handover, without which full members could not read this
    /// node's pages. Must be repeated, because it affects closed shards only in the next epoch.
    pub fn suspend_handover(&self) {
        self.dispatcher.with_each_shard(|shard| shard.input(Input::CancelLeave));
    }

    /// Ends the membership: all requests fail and the engines stop. `retire` does the blocking cleanup. Later
    /// calls do nothing.
    pub fn end(&self) {
        if !self.gate.end() {
            return;
        }
        self.dispatcher.with_each_shard(|shard| shard.lifecycle().shut_down());
        self.gate.resume_held();
        self.dispatcher.shards().releases().end();
        self.dispatcher.shards().writes().end();
        self.reclaim.stop();
        self.dispatcher.stop_timers();
    }

    /// Ends the membership, and returns the files with lazy writes that will never be published. Blocks.
    pub fn abandon_lazy_writes(&self) -> BTreeSet<u64> {
        self.end();
        // Revoking a page compares it with its twin.
        self.dispatcher.revoke_all();
        self.dispatcher.shards().releases().take_abandoned()
    }

    /// Poisons the strict pages of a file that no other node has seen since this node could write them. They
    /// may hold the unlock of a mutex whose data was abandoned. Must precede `retire`.
    pub fn poison_unreleased(&self, file: &File) {
        self.dispatcher.with_each_shard(|shard| shard.twins().poison_unreleased(file));
    }

    /// Ends the membership, revokes all mappings and returns the pages for the next one. They keep their
    /// frames. Blocks.
    pub fn retire(&self) -> RetainedPages {
        self.end();
        // This writes the dirty pages of the page cache back to their frames.
        self.dispatcher.revoke_all();
        let shards = self.dispatcher.with_each_shard(|shard| shard.lifecycle().retire());
        for file in self.dispatcher.shards().files().all() {
            self.cache.invalidate(file.inode(), 0, FILE_PAGES * PAGE_BYTES as u64);
        }
        self.dispatcher.stop_threads();
        self.isolation_thread.stop();
        RetainedPages(shards)
    }
}

/// Rejoining.
impl Lifecycle {
    /// Takes over the pages of an earlier membership, before the first view.
    pub fn adopt(&self, pages: RetainedPages) {
        let mut shards = pages.0.into_iter();
        self.dispatcher
            .with_each_shard(|shard| shard.lifecycle().set_retained(shards.next().unwrap_or_default()));
    }

    /// Frees the adopted pages, before the first view, because they belong to another cluster.
    pub fn discard_adopted(&self) {
        self.adopt(RetainedPages::default());
        for file in self.dispatcher.shards().files().all() {
            file.reset();
        }
    }

    /// Discards the adopted pages of the files and segments that no longer exist according to `layout_of`.
    pub fn prune_adopted(&self, layout_of: impl Fn(u64) -> Option<Layout>) {
        for index in 0..SHARDS {
            let segments = self.dispatcher.shards().inspect(index, Engine::adopted_segments);
            for segment in segments.unwrap_or_default() {
                let page = PageId { segment, index: 0 };
                if layout_of(inode_of(page)).is_none_or(|layout| !layout.has(generation_of(page))) {
                    self.dispatcher
                        .with_shard(index, |shard| shard.lifecycle().forget(segment..=segment, None));
                }
            }
        }
    }

    /// Looks up the homes of the adopted pages. Returns whether the next epoch change will offer all of them
    /// to their homes. Must be repeated until it does, after `prune_adopted`.
    pub fn locate_adopted(&self) -> bool {
        let is_ready = self.dispatcher.with_each_shard(|shard| {
            shard.input(Input::Return);
            shard.engine().is_some_and(Engine::is_ready_to_return)
        });
        !is_ready.contains(&false)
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

impl fmt::Debug for Lifecycle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lifecycle").field("is_serving", &self.gate.is_open()).finish_non_exhaustive()
    }
}

/// The pages that a node keeps from one membership to the next.
#[derive(Debug, Default)]
pub struct RetainedPages(Vec<Retained>);
