//! Detects sequential access streams in a file and sizes their readahead windows.

use std::ops::RangeInclusive;

use super::mru::MruList;
use crate::pager::limits::READAHEAD_PAGES_MAX;

#[derive(Debug, Default)]
pub(crate) struct Readahead {
    streams: MruList<Stream>,
    /// The number of reads for which readahead stays disabled after it proved useless.
    backoff: u32,
    /// The length of the latest backoff. The next one is twice as long.
    last_backoff: u32,
}

/// One sequential reader.
#[derive(Debug)]
struct Stream {
    /// The page at which the next sequential read starts.
    next: u32,
    /// The end of the range requested so far.
    fetched: u32,
    /// The readahead distance in pages. It doubles with each sequential read.
    window: u32,
}

/// The initial window is small because most files are short.
const INITIAL_WINDOW: u32 = 16;

/// Long enough to amortize the cost of one useless readahead.
const BACKOFF_READS: RangeInclusive<u32> = 64..=4096;

impl Readahead {
    /// Records that a fault on `page` mapped `pages` pages, so the stream will next fault after them.
    pub(crate) fn on_mapped(&mut self, page: u32, pages: u32) {
        let next = page.saturating_add(1);
        if let Some(stream) = self.streams.find(|stream| stream.next == next) {
            stream.next = page.saturating_add(pages);
        }
    }

    /// Records that a page left this node. If it was read ahead but never used, another node is working on
    /// the same range. Readahead then backs off, or the nodes would keep stealing each other's next pages.
    pub(crate) fn on_page_lost(&mut self, page: u32) {
        if let Some(stream) = self.streams.find(|stream| (stream.next..stream.fetched).contains(&page)) {
            self.last_backoff = (self.last_backoff * 2).clamp(*BACKOFF_READS.start(), *BACKOFF_READS.end());
            self.backoff = self.last_backoff;
            (stream.window, stream.fetched) = (0, stream.next);
        }
    }

    /// Returns the window of the most recent stream, or 0 if it is not sequential.
    pub(crate) fn window(&self) -> u32 {
        self.streams.first().map_or(0, |stream| stream.window)
    }

    /// Records a read and returns the first page and length of the range to fetch beyond it, if any.
    pub(crate) fn on_read(&mut self, page: u32, pages: u32) -> Option<(u32, u32)> {
        let end = page.saturating_add(pages);
        let Some(stream) = self.streams.find(|stream| stream.next == page && page > 0) else {
            self.backoff = self.backoff.saturating_sub(1);
            self.streams.put(Stream { next: end, fetched: end, window: 0 });
            return None;
        };
        stream.next = end;
        if self.backoff > 0 {
            self.backoff -= 1;
            (stream.window, stream.fetched) = (0, end);
            return None;
        }
        if stream.window == READAHEAD_PAGES_MAX {
            self.last_backoff = 0;
        }
        stream.window = (stream.window * 2).clamp(INITIAL_WINDOW, READAHEAD_PAGES_MAX);
        let from = stream.fetched.max(end);
        let until = end.saturating_add(stream.window);
        // Batch the requests, but issue them before the reader catches up.
        if until.saturating_sub(from) < (stream.window / 2).max(INITIAL_WINDOW) {
            return None;
        }
        stream.fetched = until;
        Some((from, until - from))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sequential_reads_fetch_every_page_exactly_once() {
        let mut readahead = Readahead::default();
        let mut fetched = vec![0, 1];
        for page in 0..5_000 {
            if let Some((from, pages)) = readahead.on_read(page, 1) {
                fetched.extend(from..from + pages);
            }
            assert!(page < 2 || fetched.contains(&page), "page {page}");
        }
        let mut once = fetched.clone();
        once.dedup();
        assert_eq!(once, fetched);
        assert!(fetched.len() as u32 <= 5_000 + READAHEAD_PAGES_MAX);
    }

    #[test]
    fn stream_stays_sequential_after_fault_around() {
        let mut readahead = Readahead::default();
        readahead.on_read(0, 1);
        assert_eq!(readahead.on_read(1, 1), Some((2, INITIAL_WINDOW)));
        readahead.on_mapped(1, 8);
        assert!(readahead.on_read(9, 1).is_some());
    }

    /// Eight threads that each scan one part of a file must not look like one random reader.
    #[test]
    fn interleaved_streams_are_tracked_separately() {
        let mut readahead = Readahead::default();
        let mut fetched = 0;
        for page in 0..1_000 {
            for stream in 0..8 {
                fetched += readahead.on_read(stream * 100_000 + page, 1).map_or(0, |(_, pages)| pages);
            }
        }
        assert!(fetched > 8 * 990, "{fetched}");
    }

    #[test]
    fn random_reads_trigger_no_readahead() {
        let mut readahead = Readahead::default();
        assert!((0..1_000).all(|n| readahead.on_read(n * 7_919 % 10_007, 1).is_none()));
    }

    #[test]
    fn readahead_backs_off_when_other_nodes_steal_its_pages() {
        let mut readahead = Readahead::default();
        let mut fetches = |pages: std::ops::Range<u32>| {
            let fetched = pages.filter_map(|page| {
                readahead.on_read(page, 1).map(|(first, _)| readahead.on_page_lost(first))
            });
            fetched.count()
        };
        assert_eq!(fetches(0..10_000), 8);
        assert!(fetches(10_000..20_000) <= 3);
    }

    #[test]
    fn losing_pages_behind_the_reader_causes_no_backoff() {
        let mut readahead = Readahead::default();
        let fetches = (0..5_000).filter(|page| {
            let fetched = readahead.on_read(*page, 1).is_some();
            readahead.on_page_lost(*page);
            fetched
        });
        assert!(fetches.count() > 10);
    }
}
