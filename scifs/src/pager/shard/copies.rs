//! Copies the pages of long grants with the shard unlocked.
//!
//! A thread *claims* the pages, unlocks the shard, and sends their frames or fills them. A critical section
//! waits for the claims that overlap its scope before it starts, so those for other pages proceed meanwhile.
//! One without a scope, such as an epoch change, waits for all claims.
//!
//! A section may reach beyond its scope, but then cannot harm a claimed frame:
//!
//! - A page that is being filled has a pending request and no contents, so nothing reads, moves or frees its
//!   frame.
//! - A page that is being sent cannot be written ("Stable frames" in `coherence/PROTOCOL.md`). Fault-around
//!   may move it into the memfd, but the loan preserves its old frame. Spare frames are not freed during a
//!   claim.

use std::sync::Arc;

use scios::limits::PAGE_BYTES;
use scios::sync::MutexGuard;
use smallvec::SmallVec;

use super::{Shard, ShardContext, Shards};
use crate::coherence::{Epoch, MemberNo, Message, PageId, PageState};
use crate::pager::file::{Run, inode_of};
use crate::pager::limits::UNLOCKED_COPY_PAGES_MIN;

/// The pages of a shard that threads are copying.
#[derive(Default)]
pub(super) struct Claims {
    runs: SmallVec<[Run; 4]>,
    /// The threads that wait for all claims to end. New claims could starve them.
    waiting_for_all: usize,
}

impl Claims {
    pub(super) fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    fn overlap(&self, scope: Option<Run>) -> bool {
        self.runs.iter().any(|run| scope.is_none_or(|scope| run.overlaps(scope)))
    }

    fn is_worthwhile(&self, run: Run) -> bool {
        run.pages >= UNLOCKED_COPY_PAGES_MIN && self.waiting_for_all == 0
    }

    fn end(&mut self, run: Run) {
        debug_assert!(self.runs.contains(&run), "{run:?} is not claimed");
        if let Some(position) = self.runs.iter().position(|claimed| *claimed == run) {
            self.runs.swap_remove(position);
        }
    }
}

/// The grants that a critical section sends when it has ended. Each has a hold on its link.
#[derive(Default)]
pub(super) struct LateGrants {
    is_allowed: bool,
    grants: SmallVec<[LateGrant; 4]>,
}

struct LateGrant {
    to: MemberNo,
    run: Run,
}

impl LateGrants {
    pub(super) fn is_empty(&self) -> bool {
        self.grants.is_empty()
    }
}

impl ShardContext<'_> {
    /// Lets the grants of this critical section leave after it. The rest of the section must only step the
    /// engine, because unmapping, spilling or freeing a page would destroy its frame before it is sent.
    pub(crate) fn allow_late_grants(&mut self) {
        self.late.is_allowed = true;
    }

    /// Decides whether a grant leaves after the critical section, and if so holds its link.
    pub(super) fn try_send_late(&mut self, to: MemberNo, run: Run) -> bool {
        // A sharer may store to a lazy page at any time, and the staging buffer is reused at once.
        let is_late = self.late.is_allowed
            && self.shard.claims.is_worthwhile(run)
            && self.files.get(run.first).is_some_and(|file| !file.is_lazy())
            && run.iter().all(|page| self.shard.staging.get(page).is_none());
        if is_late && let Some(link) = self.shard.message_queues.roster().lane(to, self.index) {
            link.hold();
            self.late.grants.push(LateGrant { to, run });
            return true;
        }
        false
    }
}

impl Shard {
    /// Returns whether the contents of a grant may enter their frames before the engine has seen it.
    pub(super) fn may_fill_early(&self, run: Run, epoch: Epoch) -> bool {
        // A snapshot may still need what the frames held before.
        self.pages.serving_engine().is_some_and(|engine| engine.epoch() == epoch)
            && !self.snapshot.is_active()
            && run.iter().all(|page| self.awaits_contents(page))
    }

    /// Returns whether a page's frame holds nothing of value, and will be kept until the page arrives.
    fn awaits_contents(&self, page: PageId) -> bool {
        self.pages.get(page).is_some_and(|view| {
            matches!(view.state, PageState::ReadPending | PageState::WritePending)
                && !view.is_retained
                && !view.is_kept
                && view.mappers.is_empty()
        }) && self.staging.get(page).is_none()
    }
}

impl Shards {
    /// Waits, with the shard unlocked, until no claim overlaps `scope`.
    pub(super) fn wait_for_claims(
        &self,
        shard: &mut MutexGuard<'_, Shard>,
        index: usize,
        scope: Option<Run>,
    ) {
        let waits_for_all = usize::from(scope.is_none());
        while shard.claims.overlap(scope) {
            shard.claims.waiting_for_all += waits_for_all;
            self.claim_ended[index].wait(shard);
            shard.claims.waiting_for_all -= waits_for_all;
        }
    }

    pub(super) fn send_late_grants(&self, shard: &mut MutexGuard<'_, Shard>, index: usize, late: LateGrants) {
        if late.is_empty() {
            return;
        }
        let roster = Arc::clone(shard.message_queues.roster());
        shard.claims.runs.extend(late.grants.iter().map(|grant| grant.run));
        MutexGuard::unlocked(shard, || {
            for link in late.grants.iter().filter_map(|grant| roster.lane(grant.to, index)) {
                link.release(self.env.peers.epoch());
            }
        });
        for grant in &late.grants {
            shard.claims.end(grant.run);
            self.env.metrics.pages_copied_unlocked.add(grant.run.pages.into());
        }
        self.claim_ended[index].notify_all();
    }

    /// Stores the payload of a long grant before the engine sees it, and returns whether it has. The caller
    /// must keep the shard locked until it has handled the message. Should the engine reject that, the frames
    /// still count as empty.
    pub(super) fn fill_early(
        &self,
        shard: &mut MutexGuard<'_, Shard>,
        index: usize,
        grant: &Message,
        payload: &[u8],
    ) -> bool {
        let run = Run::of_message(grant);
        // A longer payload has poisoned pages.
        if payload.len() != usize::from(run.pages) * PAGE_BYTES || !shard.claims.is_worthwhile(run) {
            return false;
        }
        self.wait_for_claims(shard, index, Some(run));
        if !shard.may_fill_early(run, grant.epoch) {
            return false;
        }
        let Some(file) = self.env.files.get(inode_of(run.first)) else { return false };
        shard.claims.runs.push(run);
        let is_filled = MutexGuard::unlocked(shard, || file.frames().fill(run.first, payload));
        shard.claims.end(run);
        self.claim_ended[index].notify_all();
        if is_filled {
            self.env.metrics.pages_copied_unlocked.add(run.pages.into());
        }
        is_filled
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::coherence::SegmentId;

    #[test]
    fn a_claim_delays_only_the_sections_that_may_concern_its_pages() {
        let run = |segment, index, pages| Run { first: PageId { segment: SegmentId(segment), index }, pages };
        let mut claims = Claims::default();
        claims.runs.push(run(1, 16, 16));
        for scope in [None, Some(run(1, 0, 17)), Some(run(1, 31, 1))] {
            assert!(claims.overlap(scope), "{scope:?}");
        }
        for scope in [run(1, 0, 16), run(1, 32, 1), run(2, 16, 16)] {
            assert!(!claims.overlap(Some(scope)), "{scope:?}");
        }
        claims.end(run(1, 16, 16));
        assert!(!claims.overlap(None));
    }
}
