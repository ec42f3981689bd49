//! Keeps a node from starving another that sweeps over the same pages.
//!
//! Suppose that two nodes write a whole array again and again. The one that has most pages needs a single fault
//! per pass, to take back the page that its *rival* has just got. The rival has to fetch every page in every
//! pass, and never catches up. So a node does not overtake a sweep that is taking its pages: a fault just behind
//! the sweep's front waits for a short time. Nodes then take turns with a small array, and follow each other
//! through a large one.
//!
//! A program that alternates between its nodes looks the same, except that one sweep has ended when the next
//! begins. Waiting would only delay it, so faults wait only after sweeps have repeatedly been seen to overlap.

use std::ops::Range;
use std::time::Duration;

use scios::Nanos;

use crate::pager::limits::{LONG_READAHEAD_PAGES_MAX, TURN_MAX};

/// Fewer consecutive pages are no sweep, and a sweep may skip fewer than this.
const SWEEP_PAGES_MIN: u32 = 4;

/// The front of a sweep is that of its readahead, so its process may be this far behind.
const FRONT_PAGES: u32 = LONG_READAHEAD_PAGES_MAX;

/// A sweep counts as ended after a pause of several slow faults, plus the time to receive and use each page.
const PAUSE: Duration = Duration::from_millis(4);
const TIME_PER_PAGE: Duration = Duration::from_micros(100);

/// Faults wait after this many overlaps, unless the latest is older than `OVERLAP_MEMORY`.
const OVERLAPS_MIN: u8 = 4;
const OVERLAP_MEMORY: Duration = Duration::from_millis(250);

/// The latest sweep with which another node took mapped pages of a file from this one.
#[derive(Debug, Default)]
pub(crate) struct Rival {
    pages: Range<u32>,
    /// When the sweep counts as ended, unless it advances.
    ends_at: Nanos,
    /// This node has faulted at the front since the sweep last advanced.
    has_followed: bool,
    overlaps: u8,
    last_overlap: Nanos,
}

impl Rival {
    /// Records that another node has taken pages that were mapped writable here.
    pub(crate) fn on_surrendered(&mut self, taken: Range<u32>, now: Nanos) {
        let count = taken.end - taken.start;
        // Long runs may leave out of order.
        let gap_max = if count < SWEEP_PAGES_MIN { SWEEP_PAGES_MIN } else { FRONT_PAGES };
        let is_running = now < self.ends_at;
        if is_running && taken.end > self.pages.end && taken.start < self.pages.end.saturating_add(gap_max) {
            self.pages.end = taken.end;
            self.count_overlap(now);
        } else if self.front(now).is_none() {
            self.pages = taken;
            self.ends_at = now;
            self.has_followed = false;
        } else if self.is_competing(now) {
            // The rival has begun its next pass, and gets the rest of the array before its turn ends.
            self.pages.start = self.pages.start.min(taken.start);
        } else {
            return;
        }
        self.ends_at = (self.ends_at.max(now + PAUSE) + TIME_PER_PAGE * count).min(now + TURN_MAX);
    }

    /// Records a local fault, and returns the time until which it should wait, if at all.
    pub(crate) fn on_fault(&mut self, page: u32, now: Nanos) -> Option<Nanos> {
        if !self.front(now)?.contains(&page) {
            return None;
        }
        self.has_followed = true;
        self.is_competing(now).then_some(self.ends_at)
    }

    /// Returns the pages that readahead must leave to the rival.
    pub(crate) fn reserved(&self, now: Nanos) -> Option<Range<u32>> {
        if self.is_competing(now) { self.front(now) } else { None }
    }

    /// Returns the pages that the rival may still be using.
    fn front(&self, now: Nanos) -> Option<Range<u32>> {
        let Range { start, end } = self.pages;
        let is_sweep = now < self.ends_at && end - start >= SWEEP_PAGES_MIN;
        is_sweep.then(|| start.max(end.saturating_sub(FRONT_PAGES))..end)
    }

    /// Returns whether the sweeps of this node and another have lately overlapped.
    pub(crate) fn is_competing(&self, now: Nanos) -> bool {
        self.overlaps >= OVERLAPS_MIN && now.since(self.last_overlap) <= OVERLAP_MEMORY
    }

    /// A sweep that advances after a local fault at its front was running at the same time.
    fn count_overlap(&mut self, now: Nanos) {
        if !std::mem::take(&mut self.has_followed) {
            return;
        }
        if now.since(self.last_overlap) > OVERLAP_MEMORY {
            self.overlaps = 0;
        }
        self.overlaps = self.overlaps.saturating_add(1);
        self.last_overlap = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(micros: u64) -> Nanos {
        Nanos::default() + Duration::from_micros(micros)
    }

    /// Lets a rival take a page every 100 µs, which this node wants back at once. Returns the faults that wait.
    fn compete(rival: &mut Rival, pages: impl Iterator<Item = u32>) -> usize {
        let mut waits = 0;
        for (step, page) in (1..).zip(pages) {
            rival.on_surrendered(page..page + 1, at(100 * step));
            waits += usize::from(rival.on_fault(page, at(100 * step)).is_some());
        }
        waits
    }

    #[test]
    fn faults_at_the_front_of_a_competing_sweep_wait_until_it_pauses() {
        let mut rival = Rival::default();
        assert!(compete(&mut rival, 0..5000) > 4990);
        let now = at(500_000);
        let until = rival.on_fault(4000, now).unwrap();
        assert!(until <= now + TURN_MAX);
        assert_eq!(rival.reserved(now), Some(5000 - FRONT_PAGES..5000));
        assert_eq!(rival.on_fault(100, now), None);
        assert_eq!(rival.on_fault(5000, now), None);

        rival.on_surrendered(0..16, until - PAUSE);
        let later = rival.on_fault(4000, until).expect("the next pass continues the turn");
        assert_eq!(rival.on_fault(4000, later), None);
    }

    #[test]
    fn single_contended_pages_never_wait() {
        assert_eq!(compete(&mut Rival::default(), [7, 8].into_iter().cycle().take(1000)), 0);
        assert_eq!(compete(&mut Rival::default(), (0..1000).map(|step| step * 37 % 512)), 0);
    }

    #[test]
    fn nodes_that_alternate_never_wait() {
        let mut rival = Rival::default();
        for step in 1..1000 {
            let now = at(500 * step);
            rival.on_surrendered(0..16, now);
            rival.on_surrendered(16..64, now);
            assert_eq!(rival.on_fault(0, now), None);
        }
    }
}
