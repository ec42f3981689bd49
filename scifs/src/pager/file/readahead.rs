//! Predicts which pages of a file will be accessed next.
//!
//! - A sequential *stream* gets a growing readahead window. If its process writes the pages that it reads,
//!   they are fetched for writing at once.
//! - A stream that has not needed the pages of other nodes is *tentative*: its readahead leaves such pages
//!   alone. In a program that divides a file among nodes, they belong to a neighbour.
//! - When a stream starts over, as in each iteration of a program, its whole range is requested together.
//! - An extent with many scattered faults is fetched entirely. In a strict file that would make its writers
//!   fault, so it must look like a lookup table, such as that of XSBench, or like the data of a thread that
//!   has moved here: stores take one page after another from other nodes, and none is taken back.
//! - Scattered loads that are usually followed by stores are treated as stores; see `upgrades`.
//! - A range that a process has prefetched is mapped entirely at its first fault.
//!
//! The other predictions only fetch pages. Mapping them for loads first, and leaving out the last one, causes
//! a few local faults that show whether it was right.

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};

use rustc_hash::FxHashMap;
use scios::limits::HUGE_FOLIO_PAGES;
use scios::memory::next_huge_folio;

use super::mru::MruList;
use super::upgrades::UpgradePredictor;
use crate::coherence::limits::EXTENT_PAGES;
use crate::coherence::{Mode, Wanted};
use crate::pager::limits::{
    DENSE_FAULTS, LONG_READAHEAD_DIVISOR, LONG_READAHEAD_PAGES_MAX, PREFETCHED_RUNS_MAX, READAHEAD_PAGES_MAX,
    READAHEAD_STEP_PAGES, REPEAT_PAGES_MAX, TRACKED_EXTENTS_MAX, UPDATE_CREDIT,
};

#[derive(Debug, Default)]
pub(crate) struct Readahead {
    streams: MruList<Stream>,
    /// The extents that have had scattered faults, or in a lazy file invalidations.
    extents: FxHashMap<u32, ExtentHistory>,
    upgrades: UpgradePredictor,
    /// The first pages of the holes that SEEK_HOLE has found lately.
    holes: MruList<u32>,
    /// The runs that processes have prefetched and not used yet, by their first page. None spans extents.
    prefetched: BTreeMap<u32, Prefetched>,
}

#[derive(Clone, Copy, Debug)]
struct Prefetched {
    end: u32,
    mode: Mode,
}

/// Pages to request before they are accessed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Fetch {
    pub(crate) first: u32,
    pub(crate) pages: u32,
    pub(crate) wanted: Wanted,
}

/// What may be inferred from faults that belong to no stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scattered {
    Lazy,
    /// Without room, an extent that is fetched entirely would only displace another.
    Strict {
        has_room: bool,
    },
    /// The page is pinned in a lazy file. It holds locks, and says nothing about its neighbours.
    Pinned,
}

/// What to do about a page fault, apart from fetching its page.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Prediction {
    pub(crate) fetch: Option<Fetch>,
    /// The access with which to fetch.
    pub(crate) mode: Mode,
    /// The pages to map as far as they are available, if the usual fault-around does not apply.
    pub(crate) expected: Option<Range<u32>>,
    /// The fault is a load that will probably be followed by a store.
    pub(crate) expects_store: bool,
}

#[derive(Debug, Default)]
struct ExtentHistory {
    was_invalidated: bool,
    scattered_loads: u32,
    scattered_stores: u32,
    /// A page has moved here for writing since the last scattered store.
    has_taken_page: bool,
}

/// One sequential reader.
#[derive(Debug, Default)]
struct Stream {
    /// The page from which the stream's length is measured.
    start: u32,
    /// The end of the pages that other nodes have supplied to the stream, if any.
    received: Option<u32>,
    /// The page at which the next sequential read starts.
    next: u32,
    /// The end of the range requested so far.
    fetched: u32,
    /// The readahead distance in pages. It doubles with each sequential read.
    window: u32,
    /// The first fault, if the stream consists of page faults.
    first_fault: Option<FirstFault>,
    /// The page of the latest fault or read.
    last: u32,
    /// The latest fault was a load, and no store to its page has followed.
    is_unwritten: bool,
    /// How often in a row a store has followed a load. Negative after a wrong prediction.
    upgrades: i8,
    /// The end of the range that is being repeated.
    repeat_end: u32,
    /// The number of reads for which readahead stays disabled after it proved useless.
    backoff: u32,
    /// The length of the latest backoff. The next one is twice as long.
    last_backoff: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FirstFault {
    page: u32,
    mode: Mode,
}

impl Stream {
    /// Returns whether the stream has lately found its pages on this node, or untouched.
    fn is_tentative(&self) -> bool {
        self.received.is_none_or(|end| self.last > end.saturating_add(INITIAL_WINDOW))
    }

    fn wanted(&self) -> Wanted {
        if self.is_tentative() { Wanted::Unheld } else { Wanted::All }
    }

    /// Returns the largest useful window. The pages beyond the end of a stream are taken from other nodes for
    /// nothing, so it looks ahead no further than it has come.
    fn window_max(&self) -> u32 {
        let length = self.next.saturating_sub(self.start);
        let window = length.min(READAHEAD_PAGES_MAX);
        window.max(length / LONG_READAHEAD_DIVISOR).min(LONG_READAHEAD_PAGES_MAX)
    }

    fn end_backoff(&mut self) {
        self.backoff = 0;
        self.last_backoff = 0;
    }

    /// Widens the window after a sequential read, and returns the pages to request now, if any.
    fn extend(&mut self) -> Option<Fetch> {
        self.window = (self.window * 2).min(self.window_max()).max(INITIAL_WINDOW);
        // Batch the requests, but issue them before the reader catches up.
        let step = (1 << (self.window / 2).ilog2()).min(READAHEAD_STEP_PAGES);
        let from = self.fetched.max(self.next);
        let mut until = self.next.saturating_add(self.window);
        if self.window >= READAHEAD_PAGES_MAX && self.next.saturating_sub(self.start) >= HUGE_STREAM_PAGES {
            // The nearest boundary between huge folios ends the request, so the next one covers a whole folio.
            until = next_huge_folio(u64::from(until) - HUGE_FOLIO_PAGES / 2).try_into().unwrap_or(u32::MAX);
        } else if self.window > INITIAL_WINDOW {
            // All readers of a range then request the same runs, which pass between them without splitting.
            until -= until % step;
        }
        if until.saturating_sub(from) < step.min(INITIAL_WINDOW) {
            return None;
        }
        self.fetched = until;
        Some(Fetch { first: from, pages: until - from, wanted: self.wanted() })
    }

    /// Records a fault, and returns the access with which to fetch the following pages.
    fn advance(&mut self, page: u32, mode: Mode) -> Mode {
        // The previous load was not followed by a store. If its page was fetched for writing, that has
        // invalidated other copies for nothing.
        if self.is_unwritten {
            self.upgrades =
                if self.upgrades >= MIGRATORY_AFTER { -MISPREDICTION_PENALTY } else { self.upgrades.min(0) };
        }
        self.last = page;
        self.is_unwritten = mode == Mode::Read;
        if self.upgrades >= MIGRATORY_AFTER { Mode::Write } else { mode }
    }

    /// Handles a store to the page of the latest load.
    fn upgrade(&mut self, page: u32) -> Prediction {
        self.is_unwritten = false;
        self.upgrades = (self.upgrades + 1).min(MIGRATORY_AFTER);
        let mut fetch = None;
        if self.upgrades >= MIGRATORY_AFTER {
            // The pages that were read ahead will be written too.
            let pages = self.fetched.max(self.next) - page;
            fetch = Some(Fetch { first: page, pages, wanted: self.wanted() });
        }
        Prediction { fetch, mode: Mode::Write, expected: Some(page..self.next), expects_store: false }
    }

    /// Handles a fault that equals the stream's first one, by requesting all pages that followed last time.
    fn start_over(&mut self, page: u32, mode: Mode) -> Prediction {
        let pages = (self.last.saturating_sub(page) + 1).min(REPEAT_PAGES_MAX);
        let end = page.saturating_add(pages);
        self.start = page;
        self.next = page.saturating_add(1);
        self.fetched = end;
        self.window = 0;
        self.repeat_end = end;
        // A thread of xz overtakes the producer at the start of each use of its buffer. That must not add up.
        self.end_backoff();
        let fetch_mode = self.advance(page, mode);
        let fetch =
            (pages > 1 || fetch_mode > mode).then_some(Fetch { first: page, pages, wanted: Wanted::All });
        // A fault on the last page will show that the whole range was used again.
        let expected = (pages > 1).then(|| page..end - 1);
        Prediction { fetch, mode: fetch_mode, expected, expects_store: false }
    }

    /// Handles a fault within the range that `start_over` has requested.
    fn continue_repeat(&mut self, page: u32, mode: Mode) -> Prediction {
        self.next = page + 1;
        let expected = Some(page..(self.repeat_end - 1).max(page + 1));
        Prediction { fetch: None, mode: self.advance(page, mode), expected, expects_store: false }
    }
}

/// The number of loads that must have been followed by a store before pages are fetched for writing.
const MIGRATORY_AFTER: i8 = 2;
const MISPREDICTION_PENALTY: i8 = 8;

/// The faults for which a dense extent is mapped entirely. Its pages may take that long to arrive.
const DENSE_MAPPINGS: u32 = 4;

/// The length from which a stream requests whole huge folios. It still looks ahead no further than it has come.
const HUGE_STREAM_PAGES: u32 = READAHEAD_PAGES_MAX + HUGE_FOLIO_PAGES as u32 / 2;

/// The initial window is small because most files are short.
const INITIAL_WINDOW: u32 = 16;

/// The first backoff is as long as the window that follows it. The longest amortizes a useless readahead.
const BACKOFF_READS: RangeInclusive<u32> = INITIAL_WINDOW..=4096;

/// Returns the number of scattered faults at which an extent was last fetched, if it has been.
fn faults_at_last_fetch(faults: u32) -> Option<u32> {
    Some(DENSE_FAULTS << (faults / DENSE_FAULTS).checked_ilog2()?)
}

/// Returns the count with which an extent starts again after it has changed. If a fetch was premature, the
/// next one still needs twice as many faults.
fn faults_after_change(faults: u32) -> u32 {
    faults_at_last_fetch(faults).map_or(0, |faults| faults + DENSE_MAPPINGS)
}

impl Readahead {
    /// Records that a fault on `page` mapped `pages` pages, so the stream will next fault after them.
    pub(crate) fn on_mapped(&mut self, page: u32, pages: u32) {
        let next = page.saturating_add(1);
        if let Some(stream) = self.streams.find(|stream| stream.next == next) {
            stream.next = page.saturating_add(pages);
        }
    }

    /// Records that another node has supplied pages.
    pub(crate) fn on_received(&mut self, first: u32, pages: u32) {
        let awaits = |stream: &Stream| (stream.last..stream.fetched.max(stream.next)).contains(&first);
        let Some(stream) = self.streams.find(awaits) else { return };
        if stream.is_tentative() {
            // The stream has reached the pages of another node, and its readahead of them was declined. Its
            // length so far says nothing about how many of them it needs.
            stream.start = stream.last;
            stream.fetched = stream.next;
            stream.window = stream.window.min(INITIAL_WINDOW);
        }
        stream.received = stream.received.max(Some(first.saturating_add(pages)));
    }

    /// Records that this node has taken pages of a strict file for writing, of which it had no copy.
    pub(crate) fn on_taken(&mut self, first: u32) {
        self.extent(first).has_taken_page = true;
    }

    /// Records that there was no room for the pages from `page` on, so that they are requested again.
    pub(crate) fn on_postponed(&mut self, page: u32) {
        if let Some(stream) = self.streams.find(|stream| (stream.next..stream.fetched).contains(&page)) {
            stream.fetched = page;
        }
    }

    /// Records that a page left this node. If it was read ahead but never used, another node is working on
    /// the same range. The stream then backs off, or the nodes would keep stealing each other's next pages.
    pub(crate) fn on_page_lost(&mut self, page: u32) {
        if let Some(history) = self.extents.get_mut(&(page / EXTENT_PAGES)) {
            history.scattered_loads = faults_after_change(history.scattered_loads);
            history.scattered_stores = faults_after_change(history.scattered_stores);
        }
        if let Some(stream) = self.streams.find(|stream| (stream.next..stream.fetched).contains(&page)) {
            stream.last_backoff =
                (stream.last_backoff * 2).clamp(*BACKOFF_READS.start(), *BACKOFF_READS.end());
            stream.backoff = stream.last_backoff;
            stream.window = 0;
            stream.fetched = stream.next;
            // A repetition requests nothing further, so the lost pages would return one by one.
            stream.repeat_end = 0;
        }
    }

    /// Ends all backoffs, because the nodes now take turns instead of stealing each other's next pages.
    pub(crate) fn end_backoff(&mut self) {
        for stream in self.streams.iter_mut() {
            stream.end_backoff();
        }
    }

    fn extent(&mut self, page: u32) -> &mut ExtentHistory {
        if self.extents.len() >= TRACKED_EXTENTS_MAX {
            self.extents.clear();
        }
        self.extents.entry(page / EXTENT_PAGES).or_default()
    }

    /// Records that an extent of a strict file is changing, so that it is no lookup table for now.
    fn on_strict_write(&mut self, page: u32) {
        if let Some(history) = self.extents.get_mut(&(page / EXTENT_PAGES)) {
            history.scattered_loads = faults_after_change(history.scattered_loads);
        }
    }

    /// Records that a page of a lazy file was invalidated.
    pub(crate) fn on_invalidated(&mut self, page: u32) {
        self.extent(page).was_invalidated = true;
    }

    /// Returns the diffs that a lazy page should receive. A node that returns to an invalidated extent
    /// probably does so in every iteration.
    pub(crate) fn update_credit(&self, page: u32) -> u8 {
        let extent = self.extents.get(&(page / EXTENT_PAGES));
        if extent.is_some_and(|extent| extent.was_invalidated) { UPDATE_CREDIT } else { 0 }
    }

    /// Records that a process has announced an access to a range.
    pub(crate) fn on_prefetch(&mut self, pages: RangeInclusive<u32>, mode: Mode) {
        let mut first = *pages.start();
        let end = pages.end().saturating_add(1);
        while first < end {
            if self.prefetched.len() >= PREFETCHED_RUNS_MAX {
                self.prefetched.clear();
            }
            let run_end = end.min((first - first % EXTENT_PAGES).saturating_add(EXTENT_PAGES));
            // An older run would hide the rest of this one.
            while let Some((&older, _)) = self.prefetched.range(first..run_end).next() {
                self.prefetched.remove(&older);
            }
            self.prefetched.insert(first, Prefetched { end: run_end, mode });
            first = run_end;
        }
    }

    /// Returns the prefetched run that a fault starts to use, if there is one.
    fn use_prefetched(&mut self, page: u32, mode: Mode) -> Option<Range<u32>> {
        let (&first, &run) = self.prefetched.range(..=page).next_back()?;
        if page >= run.end || mode > run.mode {
            return None;
        }
        // A later fault means that the pages have left again, and then needs the usual predictions.
        self.prefetched.remove(&first);
        Some(first..run.end)
    }

    /// Records a fault on the fast path.
    pub(crate) fn on_fault(&mut self, page: u32, mode: Mode, scattered: Scattered) -> Prediction {
        let is_strict = matches!(scattered, Scattered::Strict { .. });
        if is_strict && mode == Mode::Write {
            self.on_strict_write(page);
        }
        if let Some(run) = self.use_prefetched(page, mode) {
            return Prediction { fetch: None, mode, expected: Some(run), expects_store: false };
        }
        let is_upgrade = |stream: &Stream| mode == Mode::Write && stream.is_unwritten && stream.last == page;
        if let Some(stream) = self.streams.find(is_upgrade) {
            if stream.window == 0 && stream.repeat_end <= page.saturating_add(1) {
                self.upgrades.on_upgrade();
            }
            return stream.upgrade(page);
        }
        if let Some(stream) = self.streams.find(|stream| stream.next == page && page < stream.repeat_end) {
            return stream.continue_repeat(page, mode);
        }
        let first_fault = FirstFault { page, mode };
        if let Some(stream) = self.streams.find(|stream| stream.first_fault == Some(first_fault)) {
            let prediction = stream.start_over(page, mode);
            // A single page that keeps coming back, such as that of a spin lock, is scattered too.
            let is_single_load = is_strict && mode == Mode::Read && prediction.expected.is_none();
            if is_single_load && self.upgrades.on_load() {
                stream.is_unwritten = false;
                return Prediction { fetch: None, expects_store: true, ..prediction };
            }
            return prediction;
        }
        let fetch = self.on_read(page, 1);
        // `on_read` has put the fault's stream first.
        let Some(stream) = self.streams.first_mut() else {
            return Prediction { fetch, mode, expected: None, expects_store: false };
        };
        if stream.window == 0 && stream.first_fault.is_none() {
            stream.first_fault = Some(first_fault);
        }
        let is_scattered = stream.window == 0 && stream.first_fault == Some(first_fault);
        let fetch_mode = stream.advance(page, mode);
        let prediction = Prediction { fetch, mode: fetch_mode, expected: None, expects_store: false };
        match scattered {
            Scattered::Lazy if is_scattered => {
                self.on_scattered_fault(page, mode, Wanted::All).unwrap_or(prediction)
            }
            Scattered::Strict { has_room } if is_scattered => {
                let expects_store = mode == Mode::Read && self.upgrades.on_load();
                let dense = if !has_room {
                    None
                } else if mode == Mode::Write || expects_store {
                    self.on_scattered_strict_store(page)
                } else {
                    self.on_scattered_fault(page, mode, Wanted::Written)
                };
                Prediction { expects_store, ..dense.unwrap_or(prediction) }
            }
            _ => prediction,
        }
    }

    /// Counts a store only if the one before it has moved a page. First touches and stores to a table of which
    /// this node has a copy are no reason to take pages from others.
    fn on_scattered_strict_store(&mut self, page: u32) -> Option<Prediction> {
        let history = self.extents.get_mut(&(page / EXTENT_PAGES))?;
        let faults = history.scattered_stores;
        let is_mapping =
            faults_at_last_fetch(faults).is_some_and(|fetch| faults + 1 < fetch + DENSE_MAPPINGS);
        if !std::mem::take(&mut history.has_taken_page) && !is_mapping {
            return None;
        }
        self.on_scattered_fault(page, Mode::Write, Wanted::Written)
    }

    /// Fetches the extent whenever the number of its faults has doubled.
    fn on_scattered_fault(&mut self, page: u32, mode: Mode, wanted: Wanted) -> Option<Prediction> {
        let history = self.extent(page);
        let faults = match mode {
            Mode::Read => &mut history.scattered_loads,
            Mode::Write => &mut history.scattered_stores,
        };
        *faults = faults.saturating_add(1);
        let since_fetch = *faults - faults_at_last_fetch(*faults)?;
        if since_fetch >= DENSE_MAPPINGS {
            return None;
        }
        let first = page - page % EXTENT_PAGES;
        let fetch = (since_fetch == 0).then_some(Fetch { first, pages: EXTENT_PAGES, wanted });
        Some(Prediction {
            fetch,
            mode,
            expected: Some(first..first.saturating_add(EXTENT_PAGES)),
            expects_store: false,
        })
    }

    /// Returns the window of the most recent stream, or 0 if it is not sequential.
    pub(crate) fn window(&self) -> u32 {
        self.streams.first().map_or(0, |stream| stream.window)
    }

    /// Returns how many pages a fault of the most recent stream may map. With more, the process would reach
    /// the next huge folio before its request, and its fault there would keep the folio from being allocated.
    pub(crate) fn mapped_pages_max(&self) -> u32 {
        self.window().max(READAHEAD_PAGES_MAX) / 2
    }

    /// Records that a program has been told of a hole, which it is going to skip.
    pub(crate) fn on_hole_found(&mut self, page: u32) {
        self.holes.put(page);
    }

    /// Ends the readahead of a read that starts at `page` at the next known hole. Fetching a hole would take
    /// memory and turn it into data, so each copy of a sparse file would make the next one larger.
    pub(crate) fn stop_at_hole(&self, page: u32, fetch: Fetch) -> Option<Fetch> {
        let Some(hole) = self.holes.iter().filter(|hole| **hole > page).min() else { return Some(fetch) };
        let pages = fetch.pages.min(hole.saturating_sub(fetch.first));
        (pages > 0).then_some(Fetch { pages, ..fetch })
    }

    /// Records a read and returns the pages to fetch beyond it, if any.
    pub(crate) fn on_read(&mut self, page: u32, pages: u32) -> Option<Fetch> {
        let end = page.saturating_add(pages);
        let Some(stream) = self.streams.find(|stream| stream.next == page && page > 0) else {
            self.streams.put(Stream {
                start: page,
                last: page,
                next: end,
                fetched: end,
                ..Stream::default()
            });
            return None;
        };
        stream.last = page;
        stream.next = end;
        if stream.backoff > 0 {
            stream.backoff -= 1;
            stream.window = 0;
            stream.fetched = end;
            return None;
        }
        if stream.window >= READAHEAD_PAGES_MAX {
            stream.last_backoff = 0;
        }
        stream.extend()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STRICT: Scattered = Scattered::Strict { has_room: true };

    #[test]
    fn scattered_loads_fetch_a_strict_extent_only_if_it_fits_and_is_not_changing() {
        let first_fetch = |scattered, is_changing| {
            let mut readahead = Readahead::default();
            for fault in 1..150 {
                if let Some(fetch) = readahead.on_fault(3 * fault, Mode::Read, scattered).fetch {
                    return Some((fault, fetch));
                }
                if is_changing && fault % 8 == 0 {
                    readahead.on_page_lost(3 * fault);
                }
            }
            None
        };
        let whole = Fetch { first: 0, pages: EXTENT_PAGES, wanted: Wanted::Written };
        assert_eq!(first_fetch(STRICT, false), Some((DENSE_FAULTS, whole)));
        assert_eq!(first_fetch(STRICT, true), None);
        assert_eq!(first_fetch(Scattered::Strict { has_room: false }, false), None);
        assert_eq!(first_fetch(Scattered::Pinned, false), None);
    }

    #[test]
    fn sequential_reads_fetch_every_page_exactly_once() {
        let mut readahead = Readahead::default();
        let mut fetched = vec![0, 1];
        for page in 0..5_000 {
            if let Some(Fetch { first, pages, .. }) = readahead.on_read(page, 1) {
                fetched.extend(first..first + pages);
            }
            assert!(page < 2 || fetched.contains(&page), "page {page}");
        }
        let mut once = fetched.clone();
        once.dedup();
        assert_eq!(once, fetched);
        assert!(fetched.len() as u32 <= 5_000 + 5_000 / LONG_READAHEAD_DIVISOR + HUGE_FOLIO_PAGES as u32 / 2);
    }

    #[test]
    fn stream_stays_sequential_after_fault_around() {
        let mut readahead = Readahead::default();
        readahead.on_read(0, 1);
        assert_eq!(
            readahead.on_read(1, 1),
            Some(Fetch { first: 2, pages: INITIAL_WINDOW, wanted: Wanted::Unheld })
        );
        readahead.on_mapped(1, 8);
        assert!(readahead.on_read(9, 1).is_some());
    }

    /// Threads that each scan one part of a file must not look like one random reader.
    #[test]
    fn interleaved_streams_are_tracked_separately() {
        let mut readahead = Readahead::default();
        let mut fetched = 0;
        for page in 0..1_000 {
            for stream in 0..64 {
                fetched += readahead.on_read(stream * 100_000 + page, 1).map_or(0, |fetch| fetch.pages);
            }
        }
        assert!(fetched > 64 * 990, "{fetched}");
    }

    /// Loads and then stores to each page of a range as a process would, if all fetched pages arrive in time.
    /// Returns the faults and the ranges that were fetched for writing.
    fn increment(readahead: &mut Readahead, pages: Range<u32>) -> (usize, Vec<(u32, u32)>) {
        let mut page = pages.start;
        let mut faults = 0;
        let mut fetched = Vec::new();
        while page < pages.end {
            let load = readahead.on_fault(page, Mode::Read, STRICT);
            let mapped = load.expected.map_or(1, |expected| expected.end - page);
            readahead.on_mapped(page, mapped);
            if let Some(fetch) = load.fetch
                && load.mode == Mode::Write
            {
                fetched.push((fetch.first, fetch.pages));
            }
            assert_eq!(readahead.on_fault(page, Mode::Write, STRICT).expected, Some(page..page + mapped));
            page += mapped;
            faults += 2;
        }
        (faults, fetched)
    }

    #[test]
    fn a_range_that_is_read_and_written_again_is_requested_once_for_writing() {
        let mut readahead = Readahead::default();
        assert!(!increment(&mut readahead, 10..110).1.is_empty());
        for _ in 0..3 {
            assert_eq!(increment(&mut readahead, 10..110), (4, vec![(10, 100)]));
        }
    }

    #[test]
    fn a_repetition_that_stops_early_is_not_predicted_again() {
        let mut readahead = Readahead::default();
        increment(&mut readahead, 10..110);
        increment(&mut readahead, 10..11);
        assert_eq!(increment(&mut readahead, 10..11).1, [(10, 1)]);
    }

    #[test]
    fn a_page_that_is_only_read_is_no_longer_fetched_for_writing() {
        let mut readahead = Readahead::default();
        for _ in 0..3 {
            increment(&mut readahead, 5..6);
        }
        let modes = [(); 3].map(|()| readahead.on_fault(5, Mode::Read, STRICT).mode);
        assert_eq!(modes, [Mode::Write, Mode::Read, Mode::Read]);
    }

    #[test]
    fn scattered_faults_fetch_a_lazy_extent_ever_more_rarely() {
        for (scattered, expected) in [(Scattered::Lazy, vec![12, 24, 48, 96]), (STRICT, vec![])] {
            let mut readahead = Readahead::default();
            let fetches = |n: &u32| {
                readahead.on_fault(512 + 3 * n, Mode::Write, scattered).fetch
                    == Some(Fetch { first: 512, pages: 512, wanted: Wanted::All })
            };
            assert_eq!((1..150).filter(fetches).collect::<Vec<_>>(), expected);
        }
    }

    #[test]
    fn a_run_of_stores_takes_at_most_twice_its_pages_from_other_nodes() {
        let mut readahead = Readahead::default();
        for length in 1..2_000 {
            let fetch = readahead.on_fault(99 + length, Mode::Write, STRICT).fetch;
            let taken = fetch.map_or(0, |fetch| fetch.first + fetch.pages - 100);
            assert!(taken <= 2 * length.max(INITIAL_WINDOW), "{taken} pages for {length}");
        }
        assert_eq!(readahead.window(), READAHEAD_PAGES_MAX);
    }

    /// Reads `pages` one by one, of which other nodes hold `foreign`. Returns how many of those were fetched.
    fn pages_taken(readahead: &mut Readahead, pages: Range<u32>, foreign: Range<u32>) -> usize {
        let mut taken = std::collections::BTreeSet::new();
        for page in pages {
            let fetch = readahead.on_read(page, 1).filter(|fetch| fetch.wanted == Wanted::All);
            let ahead = fetch.map_or(0..0, |fetch| fetch.first..fetch.first + fetch.pages);
            for page in std::iter::once(page).chain(ahead) {
                if foreign.contains(&page) && taken.insert(page) {
                    readahead.on_received(page, 1);
                }
            }
        }
        taken.len()
    }

    #[test]
    fn a_stream_takes_only_about_as_many_of_a_neighbours_pages_as_it_uses() {
        assert_eq!(pages_taken(&mut Readahead::default(), 0..2_000, 2_000..9_000), 0);
        let taken = pages_taken(&mut Readahead::default(), 0..2_008, 2_000..9_000);
        assert!((8..=8 + INITIAL_WINDOW as usize).contains(&taken), "{taken}");
    }

    #[test]
    fn a_long_stream_of_foreign_pages_gets_the_long_window() {
        let mut readahead = Readahead::default();
        pages_taken(&mut readahead, 0..20_000, 1_000..u32::MAX);
        assert_eq!(readahead.window(), LONG_READAHEAD_PAGES_MAX);
    }

    #[test]
    fn a_long_stream_requests_each_huge_folio_before_it_faults_there() {
        let mut readahead = Readahead::default();
        let mut page = 0;
        while page < 20_000 {
            if let Some(fetch) = readahead.on_fault(page, Mode::Write, STRICT).fetch
                && page >= 3 * EXTENT_PAGES
            {
                assert_eq!(next_huge_folio(fetch.first.into()), u64::from(fetch.first), "page {page}");
            }
            // Only the pages that have been requested can be mapped.
            let mapped = readahead
                .window()
                .clamp(1, readahead.mapped_pages_max())
                .min(EXTENT_PAGES - page % EXTENT_PAGES);
            readahead.on_mapped(page, mapped);
            page += mapped;
        }
        assert!(readahead.mapped_pages_max() >= EXTENT_PAGES);
    }

    #[test]
    fn random_reads_trigger_no_readahead() {
        let mut readahead = Readahead::default();
        assert!((0..1_000).all(|n| readahead.on_read(n * 7_919 % 10_007, 1).is_none()));
    }

    #[test]
    fn readahead_stops_at_a_hole_that_the_reader_has_found() {
        let mut readahead = Readahead::default();
        readahead.on_hole_found(100);
        let fetch = |first, pages| Fetch { first, pages, wanted: Wanted::All };
        assert_eq!(readahead.stop_at_hole(80, fetch(90, 64)), Some(fetch(90, 10)));
        assert_eq!(readahead.stop_at_hole(90, fetch(100, 64)), None);
        assert_eq!(readahead.stop_at_hole(100, fetch(110, 64)), Some(fetch(110, 64)));
    }

    #[test]
    fn the_first_fault_in_a_prefetched_range_maps_its_part_of_the_extent() {
        let mut readahead = Readahead::default();
        readahead.on_prefetch(500..=519, Mode::Write);
        let mut expected = |page, mode| readahead.on_fault(page, mode, STRICT).expected;
        assert_eq!(expected(505, Mode::Read), Some(500..EXTENT_PAGES));
        assert_eq!(expected(502, Mode::Read), None);
        assert_eq!(expected(520, Mode::Write), None);
        assert_eq!(expected(519, Mode::Write), Some(EXTENT_PAGES..520));
    }

    #[test]
    fn a_store_does_not_map_a_range_that_was_prefetched_for_loads() {
        let mut readahead = Readahead::default();
        readahead.on_prefetch(10..=19, Mode::Read);
        assert_eq!(readahead.on_fault(12, Mode::Write, Scattered::Lazy).expected, None);
    }

    #[test]
    fn readahead_backs_off_when_other_nodes_steal_its_pages() {
        let mut readahead = Readahead::default();
        let mut fetches = |pages: std::ops::Range<u32>| {
            let fetched = pages.filter_map(|page| {
                readahead.on_read(page, 1).map(|fetch| readahead.on_page_lost(fetch.first))
            });
            fetched.count()
        };
        assert_eq!(fetches(0..10_000), 10);
        assert!(fetches(10_000..20_000) <= 3);
    }

    /// A thread of xz overtakes the one that fills its buffer, while the others read and write their own.
    #[test]
    fn a_stream_that_loses_pages_does_not_stop_the_readahead_of_another() {
        let mut readahead = Readahead::default();
        for page in 0..10_000 {
            if let Some(fetch) = readahead.on_read(page, 1) {
                readahead.on_page_lost(fetch.first);
            }
        }
        readahead.on_read(50_000, 1);
        assert!(readahead.on_read(50_001, 1).is_some());
    }

    #[test]
    fn each_pass_over_a_buffer_reads_ahead_again_soon_after_a_loss() {
        let mut readahead = Readahead::default();
        for pass in 0..20 {
            readahead.on_fault(1, Mode::Read, STRICT);
            readahead.on_fault(2, Mode::Read, STRICT);
            readahead.on_page_lost(3);
            let mut fetches = Vec::new();
            for page in 3..400 {
                fetches.extend(readahead.on_fault(page, Mode::Read, STRICT).fetch.map(|_| page));
            }
            assert_eq!(fetches.first(), Some(&(3 + INITIAL_WINDOW)), "pass {pass}");
        }
    }

    #[test]
    fn scattered_stores_fetch_a_strict_extent_only_if_its_pages_move_here_and_stay() {
        let first_fetch = |are_taken, is_contended| {
            let mut readahead = Readahead::default();
            for fault in 1..150 {
                if let Some(fetch) = readahead.on_fault(3 * fault, Mode::Write, STRICT).fetch {
                    return Some((fault, fetch));
                }
                if are_taken {
                    readahead.on_taken(3 * fault);
                }
                if is_contended && fault % 8 == 0 {
                    readahead.on_page_lost(3 * fault);
                }
            }
            None
        };
        let whole = Fetch { first: 0, pages: EXTENT_PAGES, wanted: Wanted::Written };
        assert_eq!(first_fetch(true, false), Some((DENSE_FAULTS + 1, whole)));
        assert_eq!(first_fetch(true, true), None);
        assert_eq!(first_fetch(false, false), None);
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
