//! Follows this node's membership: view changes, lease loss, leaving and shutdown.

mod gate;
mod handover;
mod watchdog;

use std::sync::Arc;

use parking_lot::Mutex;
use scios::Nanos;
use scios::limits::PAGE_BYTES;

pub(super) use self::gate::Gate;
pub(super) use self::handover::Handover;
pub(super) use self::watchdog::StallWatchdog;
use crate::coherence::{Config, Engine, Input, MemberNo, PageId, Retained};
use crate::namespace::Layout;
use crate::pager::dispatch::{BackgroundThread, Dispatcher};
use crate::pager::file::{FILE_PAGES, FileTable, generation_of, inode_of};
use crate::pager::host::KernelCache;
use crate::pager::limits::{FLUSH_INTERVAL, SHARDS};
use crate::pager::memory::ReclaimQueue;
use crate::peers::{NodeView, Peers};

/// Applies membership events to the gate, the links and the shards, in the required order.
pub(super) struct Lifecycle {
    gate: Arc<Gate>,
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
        gate: &Arc<Gate>,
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

    pub(super) fn apply_view(&self, view: &NodeView) {
        let Some(me) = view.number_of(self.peers.local_id()) else { return };
        let roster = self.peers.apply_view(view);
        let (view, shards) = (view.to_engine(), self.dispatcher.shards());
        self.dispatcher.run(|deferred| {
            for index in 0..SHARDS {
                shards.with(index, deferred, |shard| {
                    shard.apply_view(MemberNo(me), view.clone(), &roster, &self.engine_config);
                });
                shards.with(index, deferred, |shard| shard.replay_early_messages());
            }
        });
        self.gate.on_joined();
    }

    /// Closes the gate and revokes all pages in the background.
    pub(super) fn isolate(&self) {
        self.gate.close();
        let dispatcher = Arc::clone(&self.dispatcher);
        self.isolation_thread.execute(move || dispatcher.revoke_all());
    }

    /// Closes the gate for good and revokes all pages. Blocks.
    pub(super) fn stop_requests(&self) {
        self.gate.close_permanently();
        self.dispatcher.revoke_all();
    }

    /// Resumes the held requests if the lease is back, and fails all requests if it has been gone too long.
    /// Pages that were already requested may still arrive, and are then stored as usual.
    pub(super) fn tick(&self, now: Nanos) {
        self.gate.resume_held();
        if let Some(mut next_flush) = self.next_flush.try_lock().filter(|next| now >= **next) {
            *next_flush = now + FLUSH_INTERVAL;
            self.dispatcher.release_in_background();
        }
        if !self.gate.expire_held(now) {
            return;
        }
        self.dispatcher.shards().releases().time_out();
        self.dispatcher.run(|deferred| {
            let time_out =
                |index| self.dispatcher.shards().with(index, deferred, |shard| shard.time_out_requests());
            let accesses: Vec<_> = (0..SHARDS).flat_map(time_out).collect();
            accesses.iter().for_each(|access| access.abort());
        });
    }

    /// Freezes the engines and fails all requests. Later calls do nothing.
    pub(super) fn end(&self) {
        if !self.gate.end() {
            return;
        }
        self.dispatcher.with_each_shard(|shard| shard.shut_down());
        self.gate.resume_held();
        self.dispatcher.shards().releases().end();
        self.dispatcher.shards().writes().end();
        self.reclaim.stop();
        self.dispatcher.stop_timers();
    }

    /// Ends the membership, revokes all mappings and returns the pages, which keep their frames.
    pub(super) fn retire(&self, files: &FileTable) -> RetainedPages {
        self.end();
        // This writes the dirty pages of the page cache back to their frames.
        self.dispatcher.revoke_all();
        let shards = self.dispatcher.with_each_shard(|shard| shard.retire());
        for file in files.all() {
            self.cache.invalidate(file.inode(), 0, FILE_PAGES * PAGE_BYTES as u64);
        }
        self.dispatcher.stop_threads();
        self.isolation_thread.stop();
        RetainedPages(shards)
    }

    /// Replaces the pages that the engines will adopt. Must precede the first view.
    pub(super) fn adopt(&self, pages: RetainedPages) {
        let mut shards = pages.0.into_iter();
        self.dispatcher.with_each_shard(|shard| shard.set_retained(shards.next().unwrap_or_default()));
    }

    /// Discards the adopted state of deleted files and truncated segments.
    pub(super) fn prune_adopted(&self, layout_of: impl Fn(u64) -> Option<Layout>) {
        for index in 0..SHARDS {
            let segments = self.dispatcher.shards().inspect(index, Engine::adopted_segments);
            for segment in segments.unwrap_or_default() {
                let page = PageId { segment, index: 0 };
                let (inode, generation) = (inode_of(page), generation_of(page));
                if layout_of(inode).is_none_or(|layout| !layout.has(generation)) {
                    self.dispatcher.with_shard(index, |shard| shard.forget(segment..=segment, None));
                }
            }
        }
    }

    /// Looks up the homes of the adopted pages. Returns whether all are known.
    pub(super) fn locate_adopted(&self) -> bool {
        let is_ready = self.dispatcher.with_each_shard(|shard| {
            shard.input(Input::Return);
            shard.engine().is_some_and(Engine::is_ready_to_return)
        });
        !is_ready.contains(&false)
    }
}

/// The pages that a node keeps from one membership to the next.
#[derive(Debug, Default)]
pub struct RetainedPages(Vec<Retained>);
