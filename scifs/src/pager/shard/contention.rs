//! Counts how often each page moves, and finds the bytes that this node changes in the pages that move most.
//!
//! The tracker is always on, so that `scifs hot` also works after a program has exited. It is a
//! set-associative table with Misra-Gries replacement: a hit raises the score of an entry, a miss lowers all
//! scores of the set, and a score of zero frees the entry. A scan thus rarely displaces hot pages.
//!
//! A page leaves its owner in a grant before another node can write it. The difference between a grant and
//! the previous one that this node sent or received is therefore the result of local stores. The exception is
//! a lazy page that was patched in between. Its local stores are known from its diffs instead.

use std::time::Duration;

use scios::Nanos;
use scios::limits::PAGE_BYTES;
use scios::memory::RegionSlice;
use scios::sync::Mutex;
use serde::{Deserialize, Serialize};

use crate::coherence::{Body, Data, Diff, Grant, LINE_BYTES, Message, Mode, PageId};
use crate::pager::file::Run;
use crate::pager::limits::{
    HOT_EVENTS_MIN, HOT_IDLE_TIMEOUT, HOT_RETENTION, HOT_SAMPLE_BURST, HOT_SAMPLE_PERIOD, HOT_SCORE_MAX,
    HOT_SCORE_STEP, HOT_SETS, HOT_WAYS, TURN_EVENTS_MIN,
};
use crate::pager::metrics::Metrics;

/// Bit `i` of word `j` stands for byte `64 * j + i` of a page.
pub type ByteMask = [u64; PAGE_BYTES / LINE_BYTES];

type Contents = [u8; PAGE_BYTES];

/// What one node has recently seen of a page. The counts are lower bounds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageActivity {
    /// Grants with data, or for overwriting.
    pub sent: u32,
    pub received: u32,
    /// Diffs of a lazy page that the node has sent.
    pub diffs: u32,
    /// The comparisons or diffs on which `changed` is based.
    pub samples: u32,
    /// The time from the first event to the last, and since the last.
    pub active: Duration,
    pub idle: Duration,
    /// The bytes that the node has changed, if any.
    #[serde(with = "mask_as_list")]
    pub changed: Option<Box<ByteMask>>,
}

/// Encodes a `ByteMask` as a list, because serde supports only arrays of up to 32 items.
mod mask_as_list {
    use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

    use super::ByteMask;

    pub(super) fn serialize<S: Serializer>(mask: &Option<Box<ByteMask>>, to: S) -> Result<S::Ok, S::Error> {
        mask.as_ref().map(|words| words.as_slice()).serialize(to)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Box<ByteMask>>, D::Error> {
        let Some(words) = Option::<Vec<u64>>::deserialize(from)? else { return Ok(None) };
        words.try_into().map(Some).map_err(|_| de::Error::custom("a mask does not cover exactly one page"))
    }
}

impl PageActivity {
    pub(crate) fn events(&self) -> u32 {
        self.sent.wrapping_add(self.received).wrapping_add(self.diffs)
    }

    fn add_sample(&mut self, changed: &ByteMask) {
        self.samples = self.samples.saturating_add(1);
        if changed.iter().any(|word| *word != 0) {
            let all = self.changed.get_or_insert_with(|| Box::new([0; _]));
            for (all, word) in all.iter_mut().zip(changed) {
                *all |= word;
            }
        }
    }
}

struct Entry {
    page: PageId,
    score: u32,
    /// The number of times that the page has kept the set's baseline until its next event.
    turns: u32,
    first: Nanos,
    last: Nanos,
    activity: PageActivity,
}

impl Entry {
    fn new(page: PageId, now: Nanos) -> Self {
        Self { page, score: 0, turns: 0, first: now, last: now, activity: PageActivity::default() }
    }

    fn is_idle(&self, now: Nanos) -> bool {
        now > self.last + HOT_IDLE_TIMEOUT
    }

    /// Selects all events of a page that has just become hot, and short bursts later on.
    fn wants_baseline(&self) -> bool {
        let events = self.activity.events();
        events >= HOT_EVENTS_MIN
            && self.activity.diffs == 0
            && (self.turns < HOT_SAMPLE_PERIOD || events % HOT_SAMPLE_PERIOD < HOT_SAMPLE_BURST)
    }
}

#[derive(Default)]
struct Set {
    entries: Vec<Entry>,
    baseline: Option<Baseline>,
}

/// The contents of one page as of its latest grant, with which the next grant is compared.
struct Baseline {
    page: PageId,
    bytes: Box<Contents>,
}

impl Set {
    /// Scores an event. Returns the page's entry, unless hotter pages fill the set, and its baseline.
    fn touch(&mut self, page: PageId, now: Nanos) -> Option<(&mut Entry, Option<Box<Contents>>)> {
        let mut baseline = self.take_baseline(page);
        let way = match self.entries.iter().position(|entry| entry.page == page) {
            Some(way) => way,
            None => self.insert(page, now)?,
        };
        let entry = &mut self.entries[way];
        if entry.is_idle(now) {
            // Do not mix the evidence of successive programs.
            *entry = Entry::new(page, now);
            baseline = None;
        }
        entry.score = (entry.score + HOT_SCORE_STEP).min(HOT_SCORE_MAX);
        entry.turns = entry.turns.saturating_add(baseline.is_some().into());
        entry.last = now;
        Some((entry, baseline))
    }

    fn take_baseline(&mut self, page: PageId) -> Option<Box<Contents>> {
        Some(self.baseline.take_if(|baseline| baseline.page == page)?.bytes)
    }

    fn insert(&mut self, page: PageId, now: Nanos) -> Option<usize> {
        if self.entries.len() == HOT_WAYS {
            for entry in &mut self.entries {
                entry.score = entry.score.saturating_sub(1);
            }
            let unused = |(_, entry): &(usize, &Entry)| entry.score == 0 || entry.is_idle(now);
            let (way, _) = self.entries.iter().enumerate().filter(unused).min_by_key(|(_, e)| e.score)?;
            self.entries.swap_remove(way);
        }
        self.entries.push(Entry::new(page, now));
        Some(self.entries.len() - 1)
    }

    /// Stores a baseline. The present one yields if its page is idle, much colder or has had more turns.
    fn keep(&mut self, page: PageId, bytes: &Contents, now: Nanos) {
        let entry = |page| self.entries.iter().find(|entry| entry.page == page);
        if let Some(baseline) = &self.baseline
            && let Some(holder) = entry(baseline.page)
            && let Some(new) = entry(page)
        {
            let yields = holder.is_idle(now) || 2 * holder.score < new.score || holder.turns > new.turns;
            if !yields {
                return;
            }
        }
        self.baseline = Some(Baseline { page, bytes: Box::new(*bytes) });
    }
}

/// Has its own locks, because hot pages tend to be adjacent and therefore in one shard.
pub(super) struct ContentionTracker {
    sets: Box<[Mutex<Set>]>,
}

impl Default for ContentionTracker {
    fn default() -> Self {
        Self { sets: (0..HOT_SETS).map(|_| Mutex::default()).collect() }
    }
}

impl ContentionTracker {
    fn set(&self, page: PageId) -> &Mutex<Set> {
        &self.sets[page.extent().hash().wrapping_add(page.index.into()) as usize % HOT_SETS]
    }

    /// Records the pages that an incoming message transfers.
    pub(super) fn on_received(&self, message: &Message, payload: &[u8], now: Nanos) {
        let run = Run::of_message(message);
        if message.body.carries_pages() {
            let (contents, _poison_flags) = payload.as_chunks();
            // A grant that was written from frame to frame has no payload, and is only counted.
            for (n, page) in run.iter().enumerate() {
                self.record_received(page, contents.get(n), now);
            }
        }
        if let Body::Grant(Grant { data: Data::Omitted, .. }) = message.body {
            for page in run.iter() {
                self.record_overwritten(page, now);
            }
        }
    }

    /// Records the pages that an outgoing message transfers.
    pub(super) fn on_sent(&self, message: &Message, payload: &[RegionSlice], now: Nanos, metrics: &Metrics) {
        let Body::Grant(Grant { mode, data: Data::Carried | Data::Omitted, .. }) = &message.body else {
            return;
        };
        for (n, page) in Run::of_message(message).iter().enumerate() {
            if self.record_sent(page, *mode, now, |into| read_page(payload, n, into)) {
                metrics.pages_compared.increment();
            }
        }
    }

    fn record_received(&self, page: PageId, bytes: Option<&Contents>, now: Nanos) {
        let mut set = self.set(page).lock();
        let Some((entry, _)) = set.touch(page, now) else { return };
        entry.activity.received = entry.activity.received.saturating_add(1);
        if let Some(bytes) = bytes
            && entry.wants_baseline()
        {
            set.keep(page, bytes, now);
        }
    }

    /// Records a page that arrives without its contents, because a write replaces all of them.
    fn record_overwritten(&self, page: PageId, now: Nanos) {
        let mut set = self.set(page).lock();
        let Some((Entry { activity, .. }, _)) = set.touch(page, now) else { return };
        activity.received = activity.received.saturating_add(1);
        activity.add_sample(&[u64::MAX; _]);
    }

    /// Records a grant to another node, and returns whether it was compared with a baseline. Calls `read`
    /// only if the page is being sampled.
    fn record_sent(
        &self,
        page: PageId,
        mode: Mode,
        now: Nanos,
        read: impl FnOnce(&mut Contents) -> bool,
    ) -> bool {
        let mut set = self.set(page).lock();
        let Some((entry, mut before)) = set.touch(page, now) else { return false };
        entry.activity.sent = entry.activity.sent.saturating_add(1);
        // After a read grant this node still has a copy, which it can upgrade without receiving data.
        let keep = mode == Mode::Read && entry.wants_baseline();
        if !keep && before.is_none() {
            return false;
        }
        let mut bytes = [0; PAGE_BYTES];
        if !read(&mut bytes) {
            return false;
        }
        if let Some(before) = &mut before {
            entry.activity.add_sample(&Diff::take(&mut **before, &bytes).map_or([0; _], |diff| diff.masks()));
        }
        if keep {
            set.keep(page, &bytes, now);
        }
        before.is_some()
    }

    /// Records a diff that this node has made of a lazy page.
    pub(super) fn record_diff(&self, page: PageId, changed: &ByteMask, now: Nanos) {
        let mut set = self.set(page).lock();
        let Some((Entry { activity, .. }, _)) = set.touch(page, now) else { return };
        activity.diffs = activity.diffs.saturating_add(1);
        if activity.events() >= HOT_EVENTS_MIN {
            activity.add_sample(changed);
        }
    }

    /// Drops the baseline of a page that another node's diff has changed.
    pub(super) fn record_patch(&self, page: PageId) {
        self.set(page).lock().take_baseline(page);
    }

    pub(super) fn keeps_moving(&self, page: PageId) -> bool {
        self.has_events(page, HOT_EVENTS_MIN)
    }

    pub(super) fn is_hot(&self, page: PageId) -> bool {
        self.has_events(page, TURN_EVENTS_MIN)
    }

    fn has_events(&self, page: PageId, count: u32) -> bool {
        let set = self.set(page).lock();
        set.entries.iter().any(|entry| entry.page == page && entry.activity.events() >= count)
    }

    pub(super) fn hot_pages(&self, now: Nanos) -> Vec<(PageId, PageActivity)> {
        let mut pages = Vec::new();
        for set in &self.sets {
            for entry in &set.lock().entries {
                if entry.activity.events() >= HOT_EVENTS_MIN && now <= entry.last + HOT_RETENTION {
                    let active = entry.last.since(entry.first);
                    let idle = now.since(entry.last);
                    pages.push((entry.page, PageActivity { active, idle, ..entry.activity.clone() }));
                }
            }
        }
        pages
    }

    pub(super) fn reset(&self) {
        for set in &self.sets {
            *set.lock() = Set::default();
        }
    }
}

/// Copies page `n` of a payload whose slices each hold whole pages.
fn read_page(payload: &[RegionSlice], n: usize, into: &mut Contents) -> bool {
    let pages = |slice| (0..RegionSlice::bytes(slice) / PAGE_BYTES).map(move |page| (slice, page));
    let Some((slice, page)) = payload.iter().flat_map(pages).nth(n) else { return false };
    slice.part(page * PAGE_BYTES, PAGE_BYTES).and_then(|frame| frame.read_to(into)).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::coherence::SegmentId;

    const START: Nanos = Nanos::ZERO;

    fn page(index: u32) -> PageId {
        PageId { segment: SegmentId(1), index }
    }

    fn send(tracker: &ContentionTracker, page: PageId, mode: Mode, bytes: &Contents, now: Nanos) -> bool {
        tracker.record_sent(page, mode, now, |into| {
            *into = *bytes;
            true
        })
    }

    /// Receives pages in which another node has changed byte 0, then changes byte `at` and sends them back.
    fn bounce(tracker: &ContentionTracker, pages: &[PageId], at: usize, rounds: u32, now: Nanos) {
        for round in 0..rounds {
            let mut bytes = [0; PAGE_BYTES];
            bytes[0] = round as u8;
            for page in pages {
                tracker.record_received(*page, Some(&bytes), now);
            }
            bytes[at] = 1;
            for page in pages {
                send(tracker, *page, Mode::Write, &bytes, now);
            }
        }
    }

    fn colliding(tracker: &ContentionTracker) -> Vec<PageId> {
        let collides = |other: &PageId| std::ptr::eq(tracker.set(*other), tracker.set(page(0)));
        (0..).map(page).filter(collides).take(HOT_WAYS).collect()
    }

    fn mask(at: usize) -> Box<ByteMask> {
        Box::new(std::array::from_fn(|word| u64::from(word == at / 64) << (at % 64)))
    }

    fn only(tracker: &ContentionTracker, now: Nanos) -> PageActivity {
        let [(_, activity)] = tracker.hot_pages(now).try_into().unwrap();
        activity
    }

    #[test]
    fn only_local_stores_are_attributed_and_most_transfers_are_not_compared() {
        let tracker = ContentionTracker::default();
        bounce(&tracker, &[page(0)], 4095, 10_000, START);
        let activity = only(&tracker, START);
        assert_eq!((activity.sent, activity.received, activity.changed), (10_000, 10_000, Some(mask(4095))));
        assert!((100..2000).contains(&activity.samples), "{}", activity.samples);
    }

    #[test]
    fn stores_after_an_upgrade_are_found() {
        let tracker = ContentionTracker::default();
        let mut bytes = [7; PAGE_BYTES];
        for round in 0..10 {
            bytes[70] = round;
            send(&tracker, page(0), Mode::Read, &bytes, START);
        }
        assert_eq!(only(&tracker, START).changed, Some(mask(70)));
    }

    #[test]
    fn pages_of_one_set_take_turns_with_the_baseline() {
        let tracker = ContentionTracker::default();
        bounce(&tracker, &colliding(&tracker), 9, 40, START);
        let changed: Vec<_> = tracker.hot_pages(START).into_iter().map(|(_, page)| page.changed).collect();
        assert_eq!(changed, vec![Some(mask(9)); HOT_WAYS]);
    }

    #[test]
    fn hot_page_takes_the_baseline_from_one_that_has_stopped_moving() {
        let tracker = ContentionTracker::default();
        let pages = colliding(&tracker);
        for _ in 0..HOT_EVENTS_MIN {
            tracker.record_received(pages[0], Some(&[0; PAGE_BYTES]), START);
        }
        bounce(&tracker, &pages[1..2], 9, 20, START);
        assert!(tracker.hot_pages(START).iter().any(|(_, page)| page.changed == Some(mask(9))));
    }

    #[test]
    fn hot_page_enters_a_full_table_and_survives_a_scan() {
        let tracker = ContentionTracker::default();
        let scan = |pages: std::ops::Range<u32>| {
            for index in pages {
                tracker.record_received(page(index), Some(&[0; PAGE_BYTES]), START);
            }
        };
        scan(1..50_000);
        bounce(&tracker, &[page(0)], 9, 50, START);
        scan(50_000..100_000);
        assert_eq!(only(&tracker, START).changed, Some(mask(9)));
        assert!(tracker.sets.iter().all(|set| set.lock().entries.len() <= HOT_WAYS));
    }

    #[test]
    fn evidence_restarts_after_a_pause_and_expires() {
        let tracker = ContentionTracker::default();
        bounce(&tracker, &[page(0)], 9, 10, START);
        let later = START + 2 * HOT_IDLE_TIMEOUT;
        assert_eq!(only(&tracker, later).idle, 2 * HOT_IDLE_TIMEOUT);
        bounce(&tracker, &[page(0)], 200, 5, later);
        let activity = only(&tracker, later);
        assert_eq!((activity.sent, activity.changed), (5, Some(mask(200))));
        assert!(tracker.hot_pages(later + 2 * HOT_RETENTION).is_empty());
    }

    #[test]
    fn diffs_are_attributed_but_patches_are_not() {
        let tracker = ContentionTracker::default();
        for round in 0..10 {
            tracker.record_patch(page(0));
            send(&tracker, page(0), Mode::Read, &[round; PAGE_BYTES], START);
        }
        tracker.record_diff(page(0), &mask(100), START);
        let activity = only(&tracker, START);
        assert_eq!((activity.diffs, activity.samples, activity.changed), (1, 1, Some(mask(100))));
    }
}
