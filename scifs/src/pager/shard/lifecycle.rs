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

/// Applies views, truncations and the end of the membership to a shard.
pub(crate) struct ShardLifecycle<'s, 'a> {
    context: &'s mut ShardContext<'a>,
}

impl<'s, 'a> ShardLifecycle<'s, 'a> {
    pub(in crate::pager::shard) fn of(context: &'s mut ShardContext<'a>) -> Self {
        Self { context }
    }

    /// Sets the pages that the engine will adopt when the first view creates it.
    pub(crate) fn set_retained(&mut self, retained: Retained) {
        self.context.shard.pages.set_retained(retained);
    }

    /// Passes a view to the engine. The first view creates it.
    pub(crate) fn apply_view(
        &mut self,
        me: MemberNo,
        view: View,
        roster: &Arc<Roster>,
        config: &Arc<Config>,
    ) {
        if self.context.shard.pages.has_ended() {
            return;
        }
        self.context.sender().flush_outbox();
        self.context.shard.message_queues.set_roster(roster);
        let Some(epoch) = self.context.engine().map(Engine::epoch) else {
            for effect in self.context.shard.pages.start(me, config, view) {
                self.context.perform(effect);
            }
            return;
        };
        let is_new_epoch = view.epoch != epoch;
        if is_new_epoch {
            self.context.shard.landings.on_new_epoch(roster);
        }
        self.context.input(Input::View(view));
        if is_new_epoch {
            self.context.snapshot().on_new_epoch();
        }
    }

    /// Discards all state for `segments`. Pending requests fail with `error`, or are retried if it is `None`.
    pub(crate) fn forget(&mut self, segments: RangeInclusive<SegmentId>, error: Option<PagerError>) {
        self.context.snapshot().forget_writes(&segments);
        self.context.twins().forget(pages_of(&segments));
        let Some(engine) = self.context.shard.pages.engine_mut() else { return };
        // These diffs will never be acked, and a release must not wait for them.
        for (_, token) in engine.unacked_diffs(pages_of(&segments)) {
            self.context.deferred.finished_diffs.push(token);
        }
        for (_, token) in engine.forget(segments) {
            let Some(request) = self.context.shard.pending.take(token) else { continue };
            match error {
                Some(error) => self.context.deferred.fail(request, error),
                None => self.context.deferred.retries.push(request),
            }
        }
    }

    /// Retries the requests for truncated pages of a segment that remains in use.
    ///
    /// Waiting on could deadlock: the owner's kernel may not release the page until the truncation completes,
    /// and the truncation waits for the pending READ on this node.
    pub(crate) fn retry_truncated(&mut self, pages: RangeInclusive<PageId>) {
        let Some(engine) = self.context.shard.pages.engine_mut() else { return };
        engine.forget_retained(pages.clone());
        for (_, token) in engine.waiting_in(pages) {
            if let Some(request) = self.context.shard.pending.take(token) {
                self.context.deferred.retries.push(request);
            }
        }
    }

    /// Fails the pending faults, and returns the pending accesses for the caller to abort after unlocking.
    pub(crate) fn time_out_requests(&mut self) -> Vec<Arc<Access>> {
        for request in self.context.shard.pending.take_all_but_accesses() {
            self.context.deferred.fail(request, PagerError::MembershipEnded);
        }
        // The accesses stay registered, because a lost page that was requested for overwriting arrives as
        // zeros, and must then be poisoned.
        let mut accesses = Vec::new();
        for PendingAccess { token, access, index } in self.context.shard.pending.accesses() {
            if access.covers(index) {
                self.context.input(Input::Cancel { page: access.file.page(index), token });
            }
            accesses.push(access);
        }
        accesses
    }

    /// Freezes the engine and fails all pending requests.
    pub(crate) fn shut_down(&mut self) {
        self.context.sender().flush_outbox();
        self.context.shard.landings.revoke_all();
        self.context.shard.pages.end();
        self.context.snapshot().end();
        self.context.shard.message_queues.discard_early_messages();
        if let Some(engine) = self.context.shard.pages.engine_mut() {
            for (page, _) in engine.unacked_diffs(pages_of(&ALL_SEGMENTS)) {
                self.context.env.releases.abandon(inode_of(page));
            }
            for page in engine.freeze() {
                self.context.shard.spare.push(page);
            }
        }
        for request in self.context.shard.pending.take_all() {
            self.context.deferred.fail(request, PagerError::MembershipEnded);
        }
    }

    /// Drops the frozen engine and returns its pages, which keep their frames. None may be mapped.
    pub(crate) fn retire(&mut self) -> Retained {
        // The next membership does not know these spare frames.
        self.context.frames().trim_spare(0);
        self.context.shard.pages.retire()
    }
}
