//! One file as this node has to do with it: its frames, which segments its pages belong to, and who writes.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use parking_lot::{Mutex, RwLock};
use scios::limits::PAGE_BYTES;
use scios::memory::{MemoryError, RegionSlice, SegmentMemory};
use smallvec::SmallVec;

use super::ahead::Ahead;
use super::layout::{self, Layout, Piece, generation_of};
use super::limits::TAKING_FOR;
use crate::coherence::PageId;
use crate::coherence::limits::EXTENT_PAGES;
use crate::failpoint::{self, Step};

/// Pages of the longest possible file: what an index of 32 bits can name.
pub(super) const FILE_PAGES: u64 = 1 << 32;

/// Frames as they are sent: mostly they are one piece of memory.
pub(super) type Frames = SmallVec<[RegionSlice; 1]>;

/// In no page that a file can have.
const UNCUT: u64 = u64::MAX;

/// No generation: the pages of a file have several, or are about to.
const MIXED: u32 = u32::MAX;

/// First pages, and how many belong together with each.
pub type Runs = Vec<(PageId, u32)>;

pub struct File {
    inode: u64,
    memory: SegmentMemory,
    place: RwLock<Place>,
    /// The generation of all pages, as long as they have the same; else `MIXED`. Most files are never cut, and whoever has a page asks for
    /// this several times.
    generation: AtomicU32,
    size: AtomicU64,
    sized: Mutex<Sized>,
    /// What the kernel has in the page of this offset counts no more from there on: zeros do. Or `UNCUT`.
    cut_in_kernel: AtomicU64,
    /// Open handles of this node that may write.
    writers: AtomicU32,
    pub(super) ahead: Mutex<Ahead>,
    /// The first writer makes the others wait until the kernel is ready for it.
    pub(super) opening: Mutex<()>,
    /// Changes of size that the kernel waits for: until they are done it writes nothing back.
    resizing: AtomicBool,
    /// Locked for reading by threads that take pages of it from the kernel and are needed for other things.
    taking: RwLock<()>,
    /// It was deleted, though this node may have it open: from a membership before, which the cluster has ended.
    gone: AtomicBool,
}

/// What is known of a file's size besides the size.
#[derive(Default)]
struct Sized {
    /// The command of the cluster's log after which it had that size: an answer that took longer than a later one counts no more.
    index: u64,
    known: u64,
    /// This node has made it so long, and the cluster doesn't know yet.
    untold: Option<u64>,
}

impl Sized {
    fn learn(&mut self, index: u64, size: u64) {
        if index >= self.index {
            (self.index, self.known) = (index, size);
        }
    }

    fn size(&self) -> u64 {
        self.known.max(self.untold.unwrap_or(0))
    }
}

/// Which segment each page belongs to. Locked for reading while a frame is touched, so that nobody writes bytes of a page that
/// has just been cut off into the frame of its successor.
struct Place {
    layout: Layout,
    /// Pages of which others sent something of a generation that this node has not been told of yet.
    newer: BTreeMap<u32, u32>,
    /// Runs of pages that belong to another segment by now, and that the kernel was not told to drop yet.
    undropped: Vec<(u32, u32)>,
}

impl Place {
    fn generation(&self, page: u32) -> u32 {
        let known = self.layout.generation(page);
        if self.newer.is_empty() {
            known
        } else {
            self.newer.get(&page).map_or(known, |newer| known.max(*newer))
        }
    }

    /// The page's generation, and the last page up to `last` that has the same without a gap.
    fn piece(&self, page: u32, last: u32) -> (u32, u32) {
        let (generation, end) = (self.generation(page), last.min(self.layout.piece_end(page)));
        if self.newer.is_empty() {
            return (generation, end);
        }
        let other = (page..=end).find(|page| self.generation(*page) != generation);
        (generation, other.map_or(end, |other| other - 1))
    }
}

impl File {
    pub(super) fn new(inode: u64, memory: SegmentMemory) -> Self {
        let place = Place { layout: Layout::default(), newer: BTreeMap::new(), undropped: Vec::new() };
        Self {
            inode,
            memory,
            place: RwLock::new(place),
            generation: AtomicU32::new(0),
            size: AtomicU64::new(0),
            sized: Mutex::default(),
            cut_in_kernel: AtomicU64::new(UNCUT),
            writers: AtomicU32::new(0),
            ahead: Mutex::default(),
            opening: Mutex::default(),
            resizing: AtomicBool::new(false),
            taking: RwLock::default(),
            gone: AtomicBool::new(false),
        }
    }

    pub fn inode(&self) -> u64 {
        self.inode
    }

    /// Whether it was deleted: nothing of it can be had any more.
    pub fn is_gone(&self) -> bool {
        self.gone.load(Ordering::Acquire)
    }

    pub(super) fn set_gone(&self) {
        self.gone.store(true, Ordering::Release);
    }

    /// The size as this node was last told.
    pub fn size(&self) -> u64 {
        self.size.load(Ordering::Acquire)
    }

    /// The file had this size after that command of the cluster's log. What is older than what is known changes nothing.
    pub fn resize(&self, index: u64, size: u64) {
        let mut sized = self.sized.lock();
        sized.learn(index, size);
        self.size.store(sized.size(), Ordering::Release);
    }

    /// The file had this size after that command. Gives the size as it is by that and by what this node knows besides.
    pub fn size_at(&self, index: u64, size: u64) -> u64 {
        let sized = self.sized.lock();
        if index < sized.index { self.size() } else { size.max(sized.untold.unwrap_or(0)) }
    }

    /// This node makes the file longer, which it alone may do now. The cluster is told later.
    pub fn lengthen(&self, size: u64) {
        let mut sized = self.sized.lock();
        if size > self.size() {
            sized.untold = Some(size);
            self.size.store(size, Ordering::Release);
        }
    }

    /// The size that the cluster doesn't know yet, and the command after which this node could say so.
    pub fn untold_size(&self) -> Option<(u64, u64)> {
        let sized = self.sized.lock();
        sized.untold.map(|size| (sized.index, size))
    }

    /// The cluster was told of this size, and has the file at that size after that command. It may not know of a later one.
    pub fn told_size(&self, told: u64, (index, size): (u64, u64)) {
        let mut sized = self.sized.lock();
        sized.learn(index, size);
        sized.untold = sized.untold.filter(|untold| *untold != told);
        self.size.store(sized.size(), Ordering::Release);
    }

    /// The kernel has the page of this offset and can't give it back now. From there on its bytes are zeros, whatever it says
    /// when it does.
    pub(super) fn cut_in_kernel(&self, offset: u64) {
        self.cut_in_kernel.store(offset, Ordering::SeqCst);
    }

    /// The kernel writes this page back, or gets it anew. Gives from where on its bytes were zeros.
    pub(super) fn take_cut_in_kernel(&self, page: u32) -> Option<u64> {
        let take_here = |offset| (offset / PAGE_BYTES as u64 == u64::from(page)).then_some(UNCUT);
        self.cut_in_kernel.fetch_update(Ordering::SeqCst, Ordering::SeqCst, take_here).ok()
    }

    /// The file was not cut after all.
    pub fn forget_cut_in_kernel(&self) {
        self.cut_in_kernel.store(UNCUT, Ordering::SeqCst);
    }

    /// The runs of pages that were cut off and that the kernel has to drop. Each is told once.
    pub fn take_undropped(&self) -> Vec<(u32, u32)> {
        std::mem::take(&mut self.place.write().undropped)
    }

    pub fn layout(&self) -> Layout {
        self.place.read().layout.clone()
    }

    /// Whether somebody on this node has it open for writing.
    pub fn has_writers(&self) -> bool {
        self.writers.load(Ordering::SeqCst) > 0
    }

    /// One more writer. True when it is the first.
    pub(super) fn add_writer(&self) -> bool {
        self.writers.fetch_add(1, Ordering::SeqCst) == 0
    }

    /// A handle that may write was closed.
    pub fn end_writing(&self) {
        // One close too many is a mistake of the caller, and not worth a wrap-around.
        let less = |writers: u32| writers.checked_sub(1);
        if self.writers.fetch_update(Ordering::SeqCst, Ordering::SeqCst, less).is_err() {
            tracing::error!(inode = self.inode, "a file was closed for writing more often than opened");
        }
    }

    /// The kernel asks for another size. Until it has its answer it writes no page of the file back, so whoever takes pages
    /// from it may wait for long: from now on that is for a thread that nothing else needs, and for good, since the kernel
    /// begins to hold back before this is known here. False as long as another thread is at it still: should that last, it
    /// waits for the answer, which may need it; then the kernel is to be told to try again.
    pub fn is_resizable(&self) -> bool {
        self.resizing.store(true, Ordering::SeqCst);
        self.taking.try_write().is_some()
    }

    /// Runs what takes pages from the kernel on a thread that is needed for other things, unless that may take long.
    pub(super) fn take_here(&self, take: impl FnOnce()) -> bool {
        let Some(_taking) = self.taking.try_read() else { return false };
        let here = !self.resizing.load(Ordering::SeqCst);
        if here {
            take();
        }
        here
    }

    /// Whether pages are being taken on such a thread, and whether a change of the layout waits for that.
    #[cfg(test)]
    pub(super) fn is_taken_from(&self) -> (bool, bool) {
        (self.taking.is_locked(), self.taking.is_locked_exclusive())
    }

    /// The last page with bytes in it, as far as this node knows.
    pub(super) fn last_page(&self) -> u32 {
        u32::try_from(self.size().saturating_sub(1) / PAGE_BYTES as u64).unwrap_or(u32::MAX)
    }

    /// The file's frames. Who touches one holds its shard's lock and goes through `touch`.
    pub fn memory(&self) -> &SegmentMemory {
        &self.memory
    }

    /// Gives the descriptor of the frames back until they are needed again, if there are only a few.
    pub(super) fn rest(&mut self) -> bool {
        let rested = self.memory.rest();
        rested
            .inspect_err(|error| tracing::warn!(%error, inode = self.inode, "a file can't rest"))
            .unwrap_or(false)
    }

    pub(super) fn page(&self, page: u32) -> PageId {
        PageId { segment: layout::segment(self.inode, self.generation(page)), index: page }
    }

    fn generation(&self, page: u32) -> u32 {
        // As in `current`.
        self.only_generation().unwrap_or_else(|| self.place.read_recursive().generation(page))
    }

    /// The generation of all pages, if they have the same.
    fn only_generation(&self) -> Option<u32> {
        Some(self.generation.load(Ordering::Acquire)).filter(|generation| *generation != MIXED)
    }

    /// Whoever asks for a page's generation meanwhile waits for the new one.
    fn replace<T>(&self, change: impl FnOnce(&mut Place) -> T) -> T {
        let mut place = self.place.write();
        self.generation.store(MIXED, Ordering::Release);
        let changed = change(&mut place);
        if let ([Piece { generation, .. }], true) = (place.layout.pieces(), place.newer.is_empty()) {
            self.generation.store(*generation, Ordering::Release);
        }
        changed
    }

    /// The runs of pages that a range of bytes lies in. If they are others after a write than before it, some of it may have been cut
    /// off, and some not.
    pub fn runs(&self, offset: u64, bytes: usize) -> Runs {
        let Some((first, last)) = page_range(offset, bytes as u64) else { return Vec::new() };
        let mut at = Some(first);
        let next = || {
            let run = self.chunk(at.filter(|at| *at <= last)?, last);
            at = run.0.index.checked_add(run.1);
            Some(run)
        };
        std::iter::from_fn(next).collect()
    }

    /// The page and how many follow it, `last` at most, in the same segment and extent.
    pub(super) fn chunk(&self, page: u32, last: u32) -> (PageId, u32) {
        let last = last.min(page | (EXTENT_PAGES - 1));
        let (generation, end) = match self.only_generation() {
            Some(only) => (only, last),
            None => self.place.read().piece(page, last),
        };
        (PageId { segment: layout::segment(self.inode, generation), index: page }, end - page + 1)
    }

    /// Runs with the page's frame, unless the page was cut off since: then nobody looks at its bytes any more.
    pub(super) fn touch<T>(
        &self,
        page: PageId,
        with: impl FnOnce(&RegionSlice) -> Result<T, MemoryError>,
    ) -> Option<T> {
        let place = self.current(page)?;
        let done = self.memory.page(u64::from(page.index)).and_then(|frame| with(&frame));
        drop(place);
        done.inspect_err(|error| tracing::error!(%error, ?page, "a frame could not be touched")).ok()
    }

    /// Puts the bytes of a run of pages into their frames by one call. False, and nothing done, where that has to be looked
    /// at page by page: some were cut off, or there is no memory for all.
    pub(super) fn fill(&self, first: PageId, bytes: &[u8]) -> bool {
        let place = self.place.read_recursive();
        let (index, pages) = (first.index, bytes.len() / PAGE_BYTES);
        let last = u32::try_from(pages).ok().and_then(|pages| index.checked_add(pages)?.checked_sub(1));
        let same = place.newer.is_empty()
            && place.layout.generation(index) == generation_of(first)
            && last.is_some_and(|last| last <= place.layout.piece_end(index));
        same && self.memory.fill(u64::from(index), bytes).is_ok()
    }

    /// Puts a page's bytes into its frame, which may be new. False if there is no memory for it, or it is another page's by now.
    pub(super) fn put(&self, page: PageId, bytes: &[u8]) -> bool {
        self.fill(page, bytes) || {
            self.stay_in_file(page);
            self.touch(page, |frame| frame.write_from(bytes)).is_some()
        }
    }

    /// The page is taken in though there is no memory for it. So it gets its frame in the file, and must not get another one when there is.
    pub(super) fn stay_in_file(&self, page: PageId) {
        if !self.memory.is_resident(page.index.into()) {
            self.memory.expose_empty(0..0);
        }
    }

    pub(super) fn is_current(&self, page: PageId) -> bool {
        self.generation(page.index) <= generation_of(page)
    }

    /// Whether the whole segment of this generation was cut off.
    pub(super) fn has_dropped(&self, generation: u32) -> bool {
        if let Some(only) = self.only_generation() {
            return generation < only;
        }
        let place = self.place.read();
        generation < place.layout.newest() && !place.layout.has(generation)
    }

    /// Has pages where programs can map them. `empty`: their bytes are still to come.
    pub(super) fn expose(&self, first: PageId, pages: u32, empty: bool) {
        let index = u64::from(first.index);
        self.while_current(first, pages, |pages| {
            let pages = index..index + u64::from(pages);
            if empty {
                self.memory.expose_empty(pages);
            } else if let Err(error) = self.memory.expose(pages) {
                tracing::error!(%error, ?first, "frames can't be given to programs");
            }
        });
    }

    /// The frames of a run as they are sent. Pages that were cut off are sent as zeros. The caller holds on to frames
    /// (`Memory::hold`): they may also be cut off afterwards.
    pub(super) fn gather(&self, first: PageId, run: u16, zeros: &RegionSlice) -> Option<Frames> {
        let _place = self.place.read_recursive();
        let pages = || (0..u32::from(run)).map_while(|n| first.ahead(n));
        if pages().all(|page| self.is_current(page)) {
            let mut frames = Frames::new();
            self.memory.run(first.index.into(), run.into(), |piece| frames.push(piece)).ok()?;
            return Some(frames);
        }
        let frames = pages().map(|page| {
            if self.is_current(page) {
                self.memory.page(u64::from(page.index)).ok()
            } else {
                Some(zeros.clone())
            }
        });
        frames.collect()
    }

    /// Takes the frames of adjacent pages from whoever maps them, and out of the file. `keep` gets a page and the bytes that it had last,
    /// and says whether it keeps them; else they get a new frame. Gives how many pages are done with: none if the first can't be taken.
    pub(super) fn take_out(
        &self,
        first: PageId,
        pages: u32,
        mut keep: impl FnMut(PageId, &[u8]) -> bool,
    ) -> u32 {
        let mut done = 1;
        // Where it doesn't run, the frame is another page's by now, and it is that one which is mapped.
        self.while_current(first, pages, |pages| {
            done = self.take_frames(first, pages, &mut keep).unwrap_or_else(|error| {
                tracing::error!(%error, ?first, "frames could not be taken from programs");
                0
            });
        });
        done
    }

    fn take_frames(
        &self,
        first: PageId,
        pages: u32,
        keep: &mut dyn FnMut(PageId, &[u8]) -> bool,
    ) -> Result<u32, MemoryError> {
        if failpoint::fails(Step::Punch) {
            return Ok(0);
        }
        let mut bytes = vec![0; pages as usize * PAGE_BYTES];
        let taken = self.memory.take_out(first.index.into(), &mut bytes)? as u32;
        let mut result = Ok(taken);
        for (n, bytes) in (0..taken).zip(bytes.chunks(PAGE_BYTES)) {
            if !first.ahead(n).is_some_and(|page| keep(page, bytes))
                && let Err(error) = self.memory.fill(u64::from(first.index + n), bytes)
            {
                // The bytes of the others are nowhere else.
                result = Err(error);
            }
        }
        result
    }

    /// Runs while the frames of a run of pages are theirs. It is told how many of the pages from the first on that is true of: if it
    /// isn't of the first, or there is none, nothing runs.
    pub(super) fn while_current(&self, first: PageId, pages: u32, run: impl FnOnce(u32)) {
        let Some(place) = self.current(first).filter(|_| pages > 0) else { return };
        let is_current = |n: &u32| place.generation(first.index + n) == generation_of(first);
        run(1 + (1..pages).take_while(is_current).count() as u32);
        drop(place);
    }

    /// Gives the frames of a run of pages back, unless they are other pages' by now.
    pub(super) fn release(&self, first: PageId, pages: u32) {
        let (mut at, end) = (u64::from(first.index), u64::from(first.index) + u64::from(pages));
        while at < end {
            let mut done = 1;
            let page = PageId { index: at as u32, ..first };
            self.while_current(page, (end - at) as u32, |current| {
                done = u64::from(current);
                if let Err(error) = self.memory.release(at..at + done) {
                    tracing::error!(%error, ?page, pages = done, "frames could not be given back");
                }
            });
            at += done;
        }
    }

    /// The page's frame was taken out, and the page has gone: nothing of it is here any more.
    pub(super) fn forget(&self, page: PageId) {
        self.while_current(page, 1, |_| self.memory.forget(page.index.into()));
    }

    /// Locks the layout while it says that the frame is this page's.
    fn current(&self, page: PageId) -> Option<parking_lot::RwLockReadGuard<'_, Place>> {
        let generation = generation_of(page);
        // Who has it locked may be mapping a frame, which waits for the program's kernel, which may wait for this: not to be had because
        // of somebody who waits to write would be for ever.
        let place = self.place.read_recursive();
        match place.generation(page.index) {
            newer if newer > generation => None,
            same if same == generation => Some(place),
            _ => {
                drop(place);
                self.renew(page, generation);
                let place = self.place.read();
                (place.generation(page.index) == generation).then_some(place)
            }
        }
    }

    /// Bytes of a page came before the layout that it belongs to. Programs may have mapped the frame as the older page's, so that one goes.
    fn renew(&self, page: PageId, generation: u32) {
        self.replace(|place| {
            if place.generation(page.index) < generation {
                if self.memory.is_resident(page.index.into())
                    && let Err(error) = self.memory.take_out(page.index.into(), &mut [0; PAGE_BYTES])
                {
                    tracing::error!(%error, ?page, "a frame could not be given back");
                }
                place.newer.insert(page.index, generation);
            }
        });
    }

    /// Takes a new layout. The frames of pages that belong to another generation now are given back. Returns the runs of
    /// those pages with the layout of before, whose copies in the kernel are still there.
    pub(super) fn relayout(&self, layout: &Layout) -> (Layout, Vec<(u32, u32)>) {
        if self.place.read().layout == *layout {
            return (layout.clone(), Vec::new());
        }
        // Whoever is taking a page from the kernel gets it as long as this node answers what the kernel asks for. Were it another page from
        // now on, the answer might have to come from a node whose messages that thread should read.
        let _nobody = self.taking.try_write_for(TAKING_FOR);
        self.replace(|place| self.relayout_in(place, layout))
    }

    fn relayout_in(&self, place: &mut Place, layout: &Layout) -> (Layout, Vec<(u32, u32)>) {
        let before = place.layout.clone();
        if layout.newest() < before.newest() {
            return (before, Vec::new());
        }
        let changes = layout.changes(&before);
        place.undropped.extend(&changes);
        for (first, last) in &changes {
            // What others already sent of the new generation stays.
            let kept: Vec<u32> = place.newer.range(first..=last).map(|(page, _)| *page).collect();
            let mut at = u64::from(*first);
            for keep in kept.into_iter().map(u64::from).chain([u64::from(*last) + 1]) {
                if let Err(error) = self.memory.release(at..keep) {
                    tracing::error!(%error, inode = self.inode, "frames could not be given back");
                }
                at = keep + 1;
            }
        }
        place.newer.retain(|page, newer| layout.generation(*page) < *newer);
        place.layout = layout.clone();
        (before, changes)
    }

    /// Forgets what it knew and gives all frames back: a new membership begins.
    pub(super) fn reset(&self) {
        self.replace(|place| {
            place.newer.clear();
            // The log may be another one.
            *self.sized.lock() = Sized::default();
            if let Err(error) = self.memory.release(0..FILE_PAGES) {
                tracing::error!(%error, inode = self.inode, "frames could not be given back");
            }
        });
    }
}

impl fmt::Debug for File {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("File").field("inode", &self.inode).field("size", &self.size()).finish_non_exhaustive()
    }
}

/// The last page that a range of bytes touches, and the first; nothing for an empty or impossible range.
pub(super) fn page_range(offset: u64, bytes: u64) -> Option<(u32, u32)> {
    let last = offset.checked_add(bytes)?.checked_sub(1)?;
    let page = |at: u64| u32::try_from(at / PAGE_BYTES as u64).ok();
    if bytes == 0 { None } else { Some((page(offset)?, page(last)?)) }
}
