//! Notices that a file is read in order, also by several at different places, and says what to fetch ahead. Pure.

use std::ops::RangeInclusive;

use super::limits::AHEAD_PAGES_MAX;
use super::recent::Recent;

#[derive(Debug, Default)]
pub(super) struct Ahead {
    readers: Recent<Reader>,
    /// Reads during which nothing is fetched ahead, since that was in vain; and how many it will be the next time.
    rest: u32,
    next_rest: u32,
}

/// Who goes through a part of the file.
#[derive(Debug)]
struct Reader {
    /// Where the next read begins if the reader goes on in order.
    next: u32,
    /// What was fetched ends here.
    fetched: u32,
    /// How far ahead of the reader; grows as the reader goes on.
    window: u32,
}

/// Small first, since most files are short.
const FIRST: u32 = 16;

/// Long enough for what fetching in vain costs not to matter.
const REST: RangeInclusive<u32> = 64..=4096;

impl Ahead {
    /// The reader that asked for `page` got so many pages, itself among them: it will ask for what follows them.
    pub(super) fn got(&mut self, page: u32, pages: u32) {
        let next = page.saturating_add(1);
        if let Some(reader) = self.readers.find(|reader| reader.next == next) {
            reader.next = page.saturating_add(pages);
        }
    }

    /// This node doesn't have the page any more. If it was fetched for nobody, others use the file in the same places: then each would take
    /// from the other what he needs next.
    pub(super) fn lost(&mut self, page: u32) {
        if let Some(reader) = self.readers.find(|reader| (reader.next..reader.fetched).contains(&page)) {
            self.next_rest = (self.next_rest * 2).clamp(*REST.start(), *REST.end());
            self.rest = self.next_rest;
            (reader.window, reader.fetched) = (0, reader.next);
        }
    }

    /// How far ahead pages are fetched for who has read last; 0 for a reader that is not in order.
    pub(super) fn window(&self) -> u32 {
        self.readers.first().map_or(0, |reader| reader.window)
    }

    /// A read of `pages` pages from `page` on begins. Gives the run of pages to fetch now, the read's own not among them.
    pub(super) fn read(&mut self, page: u32, pages: u32) -> Option<(u32, u32)> {
        let end = page.saturating_add(pages);
        let Some(reader) = self.readers.find(|reader| reader.next == page && page > 0) else {
            self.rest = self.rest.saturating_sub(1);
            self.readers.put(Reader { next: end, fetched: end, window: 0 });
            return None;
        };
        reader.next = end;
        if self.rest > 0 {
            self.rest -= 1;
            (reader.window, reader.fetched) = (0, end);
            return None;
        }
        if reader.window == AHEAD_PAGES_MAX {
            self.next_rest = 0;
        }
        reader.window = (reader.window * 2).clamp(FIRST, AHEAD_PAGES_MAX);
        let from = reader.fetched.max(end);
        let until = end.saturating_add(reader.window);
        // In pieces that are worth a message, but before the reader gets there.
        if until.saturating_sub(from) < (reader.window / 2).max(FIRST) {
            return None;
        }
        reader.fetched = until;
        Some((from, until - from))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_in_order_finds_everything_fetched_and_nothing_twice() {
        let mut ahead = Ahead::default();
        let mut fetched = vec![0, 1];
        for page in 0..5_000 {
            if let Some((from, pages)) = ahead.read(page, 1) {
                fetched.extend(from..from + pages);
            }
            assert!(page < 2 || fetched.contains(&page), "page {page}");
        }
        let mut once = fetched.clone();
        once.dedup();
        assert_eq!(once, fetched);
        assert!(fetched.len() as u32 <= 5_000 + AHEAD_PAGES_MAX);
    }

    #[test]
    fn a_reader_that_gets_more_than_it_asked_for_still_goes_on_in_order() {
        let mut ahead = Ahead::default();
        ahead.read(0, 1);
        assert_eq!(ahead.read(1, 1), Some((2, FIRST)));
        ahead.got(1, 8);
        assert!(ahead.read(9, 1).is_some());
    }

    /// Eight threads, each in its part of a file, were taken for one that jumps.
    #[test]
    fn readers_of_different_parts_are_told_apart() {
        let mut ahead = Ahead::default();
        let mut fetched = 0;
        for page in 0..1_000 {
            for reader in 0..8 {
                fetched += ahead.read(reader * 100_000 + page, 1).map_or(0, |(_, pages)| pages);
            }
        }
        assert!(fetched > 8 * 990, "{fetched}");
    }

    #[test]
    fn a_reader_that_jumps_fetches_nothing_ahead() {
        let mut ahead = Ahead::default();
        assert!((0..1_000).all(|n| ahead.read(n * 7_919 % 10_007, 1).is_none()));
    }

    #[test]
    fn a_reader_whose_next_pages_are_taken_by_others_fetches_ahead_ever_more_rarely() {
        let mut ahead = Ahead::default();
        let mut fetches = |pages: std::ops::Range<u32>| {
            let fetched = pages.filter_map(|page| ahead.read(page, 1).map(|(first, _)| ahead.lost(first)));
            fetched.count()
        };
        assert_eq!(fetches(0..10_000), 8);
        assert!(fetches(10_000..20_000) <= 3);
    }

    #[test]
    fn what_is_given_up_behind_a_reader_was_not_fetched_in_vain() {
        let mut ahead = Ahead::default();
        let fetches = (0..5_000).filter(|page| {
            let fetched = ahead.read(*page, 1).is_some();
            ahead.lost(*page);
            fetched
        });
        assert!(fetches.count() > 10);
    }
}
