//! Starts and ends a shard's engine, and discards the pages of truncated and deleted files.

use std::ops::RangeInclusive;
use std::sync::Arc;

use super::ShardContext;
use super::pending::PendingAccess;
use crate::coherence::{Config, Engine, Input, MemberNo, PageId, Retained, SegmentId, View};
use crate::pager::error::PagerError;
use crate::pager::file::{ALL_SEGMENTS, inode_of, pages_of};
use crate::pager::request::Access;
use crate::peers::Roster;

impl ShardContext<'_> {
    /// Sets the pages that the engine will adopt when the first view creates it.
    pub(crate) fn set_retained(&mut self, retained: Retained) {
        self.shard.pages.set_retained(retained);
    }

    /// Passes a view to the engine. The first view creates it.
    pub(crate) fn apply_view(
        &mut self,
        me: MemberNo,
        view: View,
        roster: &Arc<Roster>,
        config: &Arc<Config>,
    ) {
        if self.shard.pages.has_ended() {
            return;
        }
        self.flush_outbox();
        self.shard.message_queues.set_roster(roster);
        let Some(epoch) = self.engine().map(Engine::epoch) else {
            for effect in self.shard.pages.start(me, config, view) {
                self.perform(effect);
            }
            return;
        };
        let is_new_epoch = view.epoch != epoch;
        if is_new_epoch {
            self.shard.landings.on_new_epoch(roster);
        }
        self.input(Input::View(view));
        if is_new_epoch {
            self.snapshot().on_new_epoch();
        }
    }

    /// Discards all state for `segments`. Pending requests fail with `error`, or are retried if it is `None`.
    pub(crate) fn forget(&mut self, segments: RangeInclusive<SegmentId>, error: Option<PagerError>) {
        self.snapshot().forget_writes(&segments);
        self.twins().forget(pages_of(&segments));
        let Some(engine) = self.shard.pages.engine_mut() else { return };
        // These diffs will never be acked, and a release must not wait for them.
        for (_, token) in engine.unacked_diffs(pages_of(&segments)) {
            self.deferred.finished_diffs.push(token);
        }
        for (_, token) in engine.forget(segments) {
            let Some(request) = self.shard.pending.take(token) else { continue };
            match error {
                Some(error) => self.deferred.fail(request, error),
                None => self.deferred.retries.push(request),
            }
        }
    }

    /// Retries the requests for truncated pages of a segment that remains in use.
    ///
    /// Waiting on could deadlock: the owner's kernel may not release the page until the truncation completes,
    /// and the truncation waits for the pending READ on this node.
    pub(crate) fn retry_truncated(&mut self, pages: RangeInclusive<PageId>) {
        let Some(engine) = self.shard.pages.engine_mut() else { return };
        engine.forget_retained(pages.clone());
        for (_, token) in engine.waiting_in(pages) {
            if let Some(request) = self.shard.pending.take(token) {
                self.deferred.retries.push(request);
            }
        }
    }

    /// Fails the pending faults, and returns the pending accesses for the caller to abort after unlocking.
    pub(crate) fn time_out_requests(&mut self) -> Vec<Arc<Access>> {
        for request in self.shard.pending.take_all_but_accesses() {
            self.deferred.fail(request, PagerError::MembershipEnded);
        }
        // The accesses stay registered, because a lost page that was requested for overwriting arrives as
        // zeros, and must then be poisoned.
        let mut accesses = Vec::new();
        for PendingAccess { token, access, index } in self.shard.pending.accesses() {
            if access.covers(index) {
                self.input(Input::Cancel { page: access.file.page(index), token });
            }
            accesses.push(access);
        }
        accesses
    }

    /// Freezes the engine and fails all pending requests.
    pub(crate) fn shut_down(&mut self) {
        self.flush_outbox();
        self.shard.landings.revoke_all();
        self.shard.pages.end();
        self.snapshot().end();
        self.shard.message_queues.discard_early_messages();
        if let Some(engine) = self.shard.pages.engine_mut() {
            for (page, _) in engine.unacked_diffs(pages_of(&ALL_SEGMENTS)) {
                self.env.releases.abandon(inode_of(page));
            }
            for page in engine.freeze() {
                self.shard.spare.push(page);
            }
        }
        for request in self.shard.pending.take_all() {
            self.deferred.fail(request, PagerError::MembershipEnded);
        }
    }

    /// Drops the frozen engine and returns its pages, which keep their frames. None may be mapped.
    pub(crate) fn retire(&mut self) -> Retained {
        // The next membership does not know these spare frames.
        self.frames().trim_spare(0);
        self.shard.pages.retire()
    }
}
