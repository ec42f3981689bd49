//! Stores the pages that arrive in a step of the engine: the `Fill` and `Zero` effects.
//!
//! A long run is stored with one system call, which avoids a page fault and zeroing for each new frame. Short
//! runs are copied, because they usually return to frames that are still allocated.

use scios::limits::PAGE_BYTES;

use super::section::FileCache;
use crate::coherence::{Effect, MapperId, PageId};
use crate::failpoint::Step;
use crate::pager::file::{File, Run};
use crate::pager::metrics::Metrics;
use crate::pager::mutation::{Mutated, Mutation};
use crate::pager::net::wire;
use crate::pager::request::ReceivedPage;

static ZEROS: [u8; ZERO_PAGES * PAGE_BYTES] = [0; ZERO_PAGES * PAGE_BYTES];
const ZERO_PAGES: usize = 16;

/// The run length from which one system call is cheaper than copying each page.
const BATCH_PAGES_MIN: usize = 4;

pub(super) struct Arrival<'a> {
    metrics: &'a Metrics,
    mutated: Mutated,
    /// The payload of the message being handled.
    payload: Option<Contents<'a>>,
    /// The pages that their supplier has written to their frames, and whose grants have no payload.
    placed: Option<Run>,
    /// The pages of the current step that `prepare` has already dealt with.
    prepared: Option<Run>,
    /// The page that was zeroed last, until a direct access uses it.
    zeroed: Option<PageId>,
    /// A page that is passed to its only waiter before it is stored in a frame.
    postponed: Option<Contents<'a>>,
}

/// The contents of one or more consecutive pages.
#[derive(Clone, Copy)]
struct Contents<'a> {
    first: PageId,
    bytes: &'a [u8],
}

/// A `Fill` or `Zero` effect.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Store {
    page: PageId,
    source: Source,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    Payload,
    Zeros,
}

impl Store {
    fn of(effect: &Effect) -> Option<Self> {
        match *effect {
            Effect::Fill { page } => Some(Self { page, source: Source::Payload }),
            Effect::Zero { page } => Some(Self { page, source: Source::Zeros }),
            _ => None,
        }
    }
}

impl<'a> Arrival<'a> {
    pub(super) fn new(metrics: &'a Metrics, mutated: Mutated) -> Self {
        Self { metrics, mutated, payload: None, placed: None, prepared: None, zeroed: None, postponed: None }
    }

    pub(super) fn set_payload(&mut self, first: PageId, bytes: &'a [u8]) {
        self.payload = Some(Contents { first, bytes });
    }

    pub(super) fn on_placed(&mut self, run: Run) {
        self.placed = Some(run);
    }

    /// Performs the `Fill` or `Zero` effects of a step up front if they form a run. This is safe because such
    /// a page had no local data that an earlier effect could read.
    pub(super) fn prepare(&mut self, files: &mut FileCache<'_>, effects: &[Effect]) {
        self.forget_prepared();
        for store in effects.iter().filter_map(Store::of) {
            if let Some(file) = files.get(store.page) {
                file.frames().clear_poison(store.page);
            }
        }
        // Poisoned pages are rare, and are handled one by one.
        if self.payload.is_some_and(|payload| !wire::poison_flags(payload.bytes).is_empty()) {
            return;
        }
        if let Some(store) = single_waiter_store(effects)
            && self.try_postpone(files, store)
        {
            return;
        }
        if effects.len() >= BATCH_PAGES_MIN {
            self.store_run(files, effects);
        }
    }

    /// Must follow the effects of a step, since `prepared` says nothing about those of the next.
    pub(super) fn forget_prepared(&mut self) {
        self.prepared = None;
    }

    fn is_prepared(&self, page: PageId) -> bool {
        let Some(run) = self.prepared else { return false };
        if self.mutated.by(Mutation::PreparedInAnyFile) {
            return run.frames().contains(&page.index.into());
        }
        run.overlaps(Run::single(page))
    }

    fn store_run(&mut self, files: &mut FileCache<'_>, effects: &[Effect]) {
        let mut stores = effects.iter().filter_map(Store::of);
        let Some(Store { page: first, source }) = stores.next() else { return };
        let mut pages = 1;
        for store in stores {
            if first.offset_in_extent(pages as u32) != Some(store.page) || store.source != source {
                break;
            }
            pages += 1;
        }
        let Some(file) = files.get_or_create(first) else { return };
        if pages < BATCH_PAGES_MIN {
            return;
        }
        let is_stored = match source {
            Source::Payload => {
                self.payload_bytes(first, pages).is_some_and(|bytes| file.frames().fill(first, bytes))
            }
            Source::Zeros => fill_with_zeros(file, first, pages),
        };
        if !is_stored {
            return;
        }
        self.prepared = Some(Run { first, pages: pages as u16 });
        if source == Source::Payload {
            self.metrics.pages_received.add(pages as u64);
        }
    }

    /// Postpones storing a page. The fast path then creates and maps the frame in one call, and the FUSE path
    /// replies straight from the payload.
    fn try_postpone(&mut self, files: &mut FileCache<'_>, Store { page, source }: Store) -> bool {
        let bytes = match source {
            Source::Payload => self.payload_bytes(page, 1),
            Source::Zeros => Some(&ZEROS[..PAGE_BYTES]),
        };
        let Some(file) = files.get_or_create(page) else { return false };
        let Some(bytes) = bytes else { return false };
        if file.memory().populate_from_reserve(page.index.into()).is_err() {
            return false;
        }
        if source == Source::Payload {
            self.metrics.pages_received.increment();
        }
        debug_assert!(self.postponed.is_none(), "the page of an earlier step was never stored");
        self.postponed = Some(Contents { first: page, bytes });
        self.prepared = Some(Run::single(page));
        true
    }

    /// Returns the contents of a page if they are not in its frame yet.
    pub(super) fn postponed(&self, page: PageId) -> Option<&'a [u8]> {
        let postponed = self.postponed?;
        (postponed.first == page).then_some(postponed.bytes)
    }

    /// Works like `postponed`, and makes the result responsible for storing the page.
    pub(super) fn take_postponed<'f>(&mut self, file: &'f File, page: PageId) -> Option<ReceivedPage<'f>>
    where
        'a: 'f,
    {
        let postponed = self.postponed.take_if(|postponed| postponed.first == page)?;
        Some(ReceivedPage::new(file, page, postponed.bytes))
    }

    /// Stores the postponed page, unless its waiter has done so.
    pub(super) fn store_postponed(&mut self, files: &mut FileCache<'_>) {
        if let Some(Contents { first: page, bytes }) = self.postponed.take()
            && let Some(file) = files.get_or_create(page)
        {
            file.frames().put(page, bytes);
        }
    }

    /// Performs a `Zero` effect.
    pub(super) fn zero(&mut self, files: &mut FileCache<'_>, page: PageId) {
        self.zeroed = Some(page);
        if !self.is_prepared(page)
            && let Some(file) = files.get_or_create(page)
        {
            store(file, page, &ZEROS[..PAGE_BYTES]);
        }
    }

    /// Returns whether the page is the one that was zeroed last. Later calls return false.
    pub(super) fn take_zeroed(&mut self, page: PageId) -> bool {
        self.zeroed.take() == Some(page)
    }

    /// Performs a `Fill` effect.
    pub(super) fn fill(&mut self, files: &mut FileCache<'_>, page: PageId) {
        if self.is_prepared(page) {
            return;
        }
        if self.placed.is_some_and(|run| run.overlaps(Run::single(page))) {
            self.metrics.pages_received.increment();
            self.metrics.pages_placed.increment();
            return;
        }
        let Some(file) = files.get_or_create(page) else { return };
        match self.payload_bytes(page, 1) {
            Some(bytes) => {
                self.metrics.pages_received.increment();
                store(file, page, bytes);
            }
            // The sender's copy is poisoned.
            None => {
                store(file, page, &ZEROS[..PAGE_BYTES]);
                file.frames().poison(page);
            }
        }
    }

    /// Returns some pages of the payload, unless one of them is missing or poisoned.
    fn payload_bytes(&self, first: PageId, pages: usize) -> Option<&'a [u8]> {
        let payload = self.payload?;
        if payload.first.segment != first.segment {
            return None;
        }
        let skipped = first.index.checked_sub(payload.first.index)? as usize;
        if wire::poison_flags(payload.bytes).iter().skip(skipped).take(pages).any(|flag| *flag != 0) {
            return None;
        }
        payload.bytes.get(skipped * PAGE_BYTES..(skipped + pages) * PAGE_BYTES)
    }
}

fn store(file: &File, page: PageId, bytes: &[u8]) {
    // A page that precedes its layout must become current first. Otherwise that layout could free its frame
    // as its predecessor's.
    let frames = file.frames();
    let mut has_frame = false;
    frames.while_current(page, 1, |_| {
        has_frame = file.memory().populate_from_reserve(page.index.into()).is_ok();
    });
    if has_frame {
        frames.store(page, 0, bytes, Step::Store);
    } else {
        frames.poison(page);
    }
}

/// Returns false if that was not possible for all pages.
fn fill_with_zeros(file: &File, first: PageId, pages: usize) -> bool {
    for done in (0..pages).step_by(ZERO_PAGES) {
        let page = PageId { index: first.index + done as u32, ..first };
        let part = Run { first: page, pages: ZERO_PAGES.min(pages - done) as u16 };
        if !file.frames().take_zeroed(part)
            && !file.frames().fill(page, &ZEROS[..usize::from(part.pages) * PAGE_BYTES])
        {
            return false;
        }
    }
    true
}

/// Matches a step that only stores one page, installs it for one waiting fault and sends acks.
fn single_waiter_store(effects: &[Effect]) -> Option<Store> {
    let mut store = None;
    let mut waiters = 0;
    for effect in effects {
        match effect {
            Effect::Fill { .. } | Effect::Zero { .. } if store.is_none() => store = Store::of(effect),
            Effect::Install { mapper: MapperId::VM | MapperId::FILE, token: Some(_), .. } => waiters += 1,
            Effect::Send { message, .. } if !message.body.carries_pages() => {}
            _ => return None,
        }
    }
    if waiters == 1 { store } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::namespace::{Layout, Piece};
    use crate::pager::file::{FileTable, segment};

    /// When a home resumes after an epoch change, one step can zero pages of several files.
    #[test]
    fn prepared_run_does_not_cover_the_same_indexes_of_another_file() {
        let table = FileTable::new(&scios::memory::Memory::new(1 << 20).unwrap());
        let [first, other] = [7, 8].map(|inode| table.get_or_create(inode).unwrap());
        store(&other, other.page(0), &[1; PAGE_BYTES]);
        let pages = (0..BATCH_PAGES_MIN as u32).map(|index| first.page(index)).chain([other.page(0)]);
        let effects: Vec<_> = pages.map(|page| Effect::Zero { page }).collect();

        let metrics = Metrics::default();
        let mut files = FileCache::new(&table);
        let mut arrival = Arrival::new(&metrics, Mutated::default());
        arrival.prepare(&mut files, &effects);
        arrival.zero(&mut files, other.page(0));
        let mut byte = [1];
        assert!(other.frames().read(other.page(0), &mut byte));
        assert_eq!(byte, [0]);
    }

    #[test]
    fn only_a_page_that_has_become_current_gets_a_frame() {
        let file = FileTable::new(&scios::memory::Memory::new(1 << 20).unwrap()).get_or_create(7).unwrap();
        let early = PageId { segment: segment(7, 1), index: 0 };
        let stale = file.page(1);
        store(&file, early, &[1; PAGE_BYTES]);
        file.frames().apply_layout(&Layout::new(&[Piece { first_page: 0, generation: 1 }]));
        store(&file, stale, &[1; PAGE_BYTES]);
        assert_eq!([0, 1].map(|index| file.memory().is_resident(index)), [true, false]);
    }
}
