//! Lets nodes take turns with a page that each of them changes all the time.
//!
//! With only the minimum hold time, such a page is in transit for most of the time, and no node makes
//! progress. A longer hold time helps, but would delay every hand-over of a lock or a message. A node therefore
//! keeps a page only for as long as its processes go on changing it. If they do not, it tries less and less
//! often.
//!
//! A plain mapping gets no turns, because its stores go to the kernel's copy, where they cannot be observed.
//! Turns taken against it would starve it, so they count as useless.

use std::hash::BuildHasher;

use rustc_hash::{FxBuildHasher, FxHashMap};
use scios::Nanos;
use scios::limits::PAGE_BYTES;

use super::page_states::PageStates;
use super::section::{Clock, FileCache, FollowUps};
use super::{ShardContext, ShardEnv};
use crate::coherence::{Input, MapperId, Mode, PageId};
use crate::pager::file::{File, Run};
use crate::pager::limits::{TURN_MAX, TURN_PAGES_MAX, TURN_STEP};

/// The extensions from which a turn was worth its delay. The first may be due to the faulting store alone.
const USEFUL_EXTENSIONS: u32 = 2;

#[derive(Default)]
pub(super) struct Turns(FxHashMap<PageId, History>);

#[derive(Default)]
struct History {
    turn: Option<Turn>,
    /// The grants that will get no turn.
    skips_left: u8,
    /// The grants that were to be skipped after the latest turn. It doubles with each useless one.
    skips: u8,
}

struct Turn {
    start: Nanos,
    end: Nanos,
    extensions: u32,
    /// A hash of the page from the time when a request began to wait for `end`.
    contents: Option<u64>,
}

impl Turns {
    /// Starts a turn unless the page has proved not to need one, and returns its end.
    fn begin(&mut self, page: PageId, now: Nanos) -> Option<Nanos> {
        if self.0.len() >= TURN_PAGES_MAX && !self.0.contains_key(&page) {
            self.0.clear();
        }
        let history = self.0.entry(page).or_default();
        if history.skips_left > 0 {
            history.skips_left -= 1;
            return None;
        }
        let end = now + TURN_STEP;
        history.turn = Some(Turn { start: now, end, extensions: 0, contents: None });
        Some(end)
    }

    fn has_turn(&self, page: PageId) -> bool {
        self.0.get(&page).is_some_and(|history| history.turn.is_some())
    }

    fn on_waiting(&mut self, page: PageId, contents: u64) {
        if let Some(History { turn: Some(turn), .. }) = self.0.get_mut(&page) {
            turn.contents = Some(contents);
        }
    }

    /// Lets the current step be the last, whether or not the page changes.
    fn forbid_extension(&mut self, page: PageId) {
        if let Some(History { turn: Some(turn), .. }) = self.0.get_mut(&page) {
            turn.contents = None;
        }
    }

    /// Returns the new end of a turn that has run out while the page was still changing.
    fn extend(&mut self, page: PageId, contents: u64, now: Nanos) -> Option<Nanos> {
        let history = self.0.get_mut(&page)?;
        let turn = history.turn.as_mut()?;
        if now < turn.end {
            return None;
        }
        let has_changed = turn.contents.is_some_and(|before| before != contents);
        if has_changed && now < turn.start + TURN_MAX {
            turn.end = now + TURN_STEP;
            turn.extensions += 1;
            return Some(turn.end);
        }
        history.skips = if turn.extensions >= USEFUL_EXTENSIONS {
            0
        } else {
            history.skips.saturating_mul(2).saturating_add(1)
        };
        history.skips_left = history.skips;
        history.turn = None;
        None
    }
}

/// Watches contended pages, and tells the engine how long to hold them.
pub(super) struct TurnHandler<'s, 'a> {
    env: &'a ShardEnv,
    pages: &'s PageStates,
    clock: &'s Clock<'a>,
    files: &'s mut FileCache<'a>,
    turns: &'s mut Turns,
    follow_ups: &'s mut FollowUps,
}

impl<'s, 'a> TurnHandler<'s, 'a> {
    pub(in crate::pager::shard) fn of(context: &'s mut ShardContext<'a>) -> Self {
        Self {
            env: context.env,
            pages: &context.shard.pages,
            clock: &context.clock,
            files: &mut context.files,
            turns: &mut context.shard.turns,
            follow_ups: &mut context.follow_ups,
        }
    }
}

impl TurnHandler<'_, '_> {
    /// Considers a turn for a page that processes have just got from another node for writing.
    pub(super) fn begin_turn(&mut self, page: PageId) {
        if self.pages.needs_twin(page) || !self.env.contention.is_hot(page) {
            return;
        }
        if let Some(until) = self.turns.begin(page, self.clock.now()) {
            self.follow_ups.push_front(Input::Hold { page, until });
        }
    }

    /// Returns whether a writable run of a strict file was just revoked for another node, and records that.
    pub(super) fn note_if_surrendered(&mut self, file: &File, run: Run) -> bool {
        // After a revocation for a local reason, this node can still write the page.
        if file.is_lazy() || self.pages.is_accessible(run.first, MapperId::DIRECT, Mode::Write) {
            return false;
        }
        let first = run.first.index;
        file.rival().on_surrendered(first..first.saturating_add(run.pages.into()), self.clock.now());
        true
    }

    /// Notes the contents of a page for which a request has to wait.
    pub(super) fn watch_turn(&mut self, page: PageId) {
        if let Some(contents) = self.hash_during_turn(page) {
            self.turns.on_waiting(page, contents);
        }
    }

    /// Decides at the end of a hold time whether the page stays, and returns until when.
    pub(super) fn extend_turn(&mut self, page: PageId) -> Option<Nanos> {
        if self.pages.is_awaited_by_cache(page) {
            self.turns.forbid_extension(page);
        }
        let contents = self.hash_during_turn(page)?;
        self.turns.extend(page, contents, self.clock.now())
    }

    fn hash_during_turn(&mut self, page: PageId) -> Option<u64> {
        if !self.turns.has_turn(page) {
            return None;
        }
        let mut bytes = [0; PAGE_BYTES];
        let is_read = self.files.get(page)?.frames().read(page, &mut bytes);
        is_read.then(|| FxBuildHasher.hash_one(bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::coherence::SegmentId;

    fn page() -> PageId {
        PageId { segment: SegmentId(1), index: 0 }
    }

    /// Runs a turn during which a request waits and the page changes in `busy_steps` steps. Returns its length.
    fn take_turn(turns: &mut Turns, busy_steps: u64) -> Option<std::time::Duration> {
        let start = Nanos::default();
        let mut end = turns.begin(page(), start)?;
        for step in 0.. {
            turns.on_waiting(page(), step.min(busy_steps));
            match turns.extend(page(), (step + 1).min(busy_steps), end) {
                Some(later) => end = later,
                None => break,
            }
        }
        Some(end.since(start))
    }

    #[test]
    fn a_turn_ends_one_step_after_the_last_change() {
        assert_eq!(take_turn(&mut Turns::default(), 3), Some(TURN_STEP * 4));
    }

    #[test]
    fn a_page_that_never_stops_changing_is_given_up() {
        assert_eq!(take_turn(&mut Turns::default(), 1000), Some(TURN_MAX));
    }

    #[test]
    fn a_turn_that_may_not_be_extended_counts_as_useless() {
        let mut turns = Turns::default();
        let end = turns.begin(page(), Nanos::default()).unwrap();
        turns.on_waiting(page(), 1);
        turns.forbid_extension(page());
        assert_eq!(turns.extend(page(), 2, end), None);
        assert_eq!(turns.begin(page(), end), None);
    }

    #[test]
    fn useless_turns_become_rare_and_a_useful_one_brings_them_back() {
        let mut turns = Turns::default();
        let useless = (0..1000).filter(|_| take_turn(&mut turns, 0).is_some()).count();
        assert!(useless < 15, "{useless} of 1000 hand-overs were delayed");
        while take_turn(&mut turns, 5).is_none() {}
        assert!(take_turn(&mut turns, 5).is_some());
    }
}
