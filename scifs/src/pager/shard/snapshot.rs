//! A shard's part of a snapshot: tracks writes, and copies a page before its frame changes.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::slice::ChunksExactMut;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use scios::NodeId;
use scios::limits::PAGE_BYTES;
use scios::memory::SpillBlock;
use smallvec::SmallVec;

use super::ShardContext;
use crate::coherence::{Effect, Engine, Mode, PageId, PageView, SegmentId};
use crate::pager::error::SnapshotError;
use crate::pager::file::{Extent, PageMask, PageSet, inode_of, segments};
use crate::pager::limits::SNAPSHOT_BASES_MAX;
use crate::pager::memory::watermarks;
use crate::pager::net::repair::PageBytes;

/// Identifies a snapshot, by the member that requested it and a number of that member's choice.
pub(crate) type SnapshotId = (NodeId, u64);

/// The state of the snapshot that all shards share.
#[derive(Default)]
pub(crate) struct SnapshotFlags {
    pub(crate) exists: AtomicBool,
    pub(crate) is_out_of_memory: AtomicBool,
}

/// Collects the pages of one read.
pub(crate) struct Batch<'a> {
    pages: Vec<(Extent, PageMask)>,
    /// The pages of one mask must be added in ascending order.
    last: Option<PageId>,
    free: ChunksExactMut<'a, u8>,
    /// The pages that `finish` still has to read.
    spilled: Vec<(PageId, Arc<SpillBlock>, &'a mut [u8])>,
}

impl<'a> Batch<'a> {
    pub(crate) fn new(data: &'a mut [u8]) -> Self {
        Self { pages: Vec::new(), last: None, free: data.chunks_exact_mut(PAGE_BYTES), spilled: Vec::new() }
    }

    pub(crate) fn room(&self) -> usize {
        self.free.len()
    }

    /// Adds a page, and returns the place for its contents. There must be room.
    fn push(&mut self, page: PageId) -> &'a mut [u8] {
        let (extent, mask) = (Extent::of(page), PageMask::of(page));
        match self.pages.last_mut().filter(|(last, _)| *last == extent && Some(page) > self.last) {
            Some((_, pages)) => *pages = *pages | mask,
            None => self.pages.push((extent, mask)),
        }
        self.last = Some(page);
        self.free.next().unwrap_or_default()
    }

    fn push_spilled(&mut self, page: PageId, block: Arc<SpillBlock>) {
        let into = self.push(page);
        self.spilled.push((page, block, into));
    }

    /// Reads the spilled pages, and returns all pages. `repair` supplies the contents of damaged blocks. The
    /// caller must hold no shard lock.
    pub(crate) fn finish(
        self,
        repair: impl FnOnce(&[(PageId, Arc<SpillBlock>)]) -> Option<Vec<Option<PageBytes>>>,
    ) -> Result<Vec<(Extent, PageMask)>, SnapshotError> {
        let blocks: Vec<&SpillBlock> = self.spilled.iter().map(|(_, block, _)| &**block).collect();
        let (mut buffer, intact) = SpillBlock::read_all(&blocks);
        let mut damaged = Vec::new();
        let mut gaps = Vec::new();
        for (((page, block, into), bytes), is_intact) in
            self.spilled.into_iter().zip(buffer.pages()).zip(intact)
        {
            if is_intact {
                into.copy_from_slice(bytes);
            } else {
                damaged.push((page, block));
                gaps.push(into);
            }
        }
        let copies = repair(&damaged).ok_or(SnapshotError::MembershipEnded)?;
        for (((page, _), into), copy) in damaged.iter().zip(gaps).zip(copies) {
            into.copy_from_slice(&*copy.ok_or(SnapshotError::Poisoned(inode_of(*page)))?);
        }
        Ok(self.pages)
    }
}

#[derive(Default)]
pub(super) struct Tracking {
    /// The pages that got write access since each earlier snapshot of this epoch, oldest first.
    bases: Vec<(SnapshotId, PageSet)>,
    /// Includes all writable pages, from the first protection pass of a snapshot until writers resume.
    writable: Option<PageSet>,
    contents: Option<Contents>,
}

#[derive(Default)]
struct Contents {
    base: Option<SnapshotId>,
    /// Whether `unread` and `changed` have been computed. That is put off until just before the shard next
    /// changes, so that writers need not wait for a scan of all pages.
    is_scanned: bool,
    /// Whether pages that arrive may be newer than the snapshot.
    is_sealed: bool,
    /// The pages of the snapshot that may still be read. They are in their frames or blocks, unless they are
    /// in `copies` or `blocks`.
    unread: PageSet,
    /// The pages that this node has written between the base and the snapshot.
    changed: PageSet,
    /// The pages of the snapshot that never had a writer. They are holes that this node has merely read.
    holes: PageSet,
    copies: BTreeMap<PageId, Result<Box<[u8]>, SnapshotError>>,
    /// Keeping the block of a spilled page takes the place of a copy.
    blocks: BTreeMap<PageId, Arc<SpillBlock>>,
}

impl Tracking {
    pub(super) fn heap_bytes(&self) -> usize {
        let contents = |contents: &Contents| {
            contents.unread.heap_bytes()
                + contents.changed.heap_bytes()
                + contents.holes.heap_bytes()
                + contents.copies.len() * PAGE_BYTES
                + 2 * contents.blocks.len() * size_of::<(PageId, Arc<SpillBlock>)>()
        };
        let sets = self.bases.iter().map(|(_, pages)| pages).chain(&self.writable);
        sets.map(PageSet::heap_bytes).sum::<usize>() + self.contents.as_ref().map_or(0, contents)
    }

    /// Returns whether pages are being protected, so that a fault should make no more of them writable than
    /// it needs.
    pub(super) fn is_protecting(&self) -> bool {
        self.writable.is_some()
    }

    /// Forgets the bases at the end of an epoch. A member may have left with its record of changes.
    pub(super) fn forget_bases(&mut self) {
        self.bases.clear();
    }

    fn changed_since(&self, base: Option<SnapshotId>) -> Option<&PageSet> {
        self.bases.iter().find(|(id, _)| Some(*id) == base).map(|(_, pages)| pages)
    }
}

/// The hooks through which the shard reports changes.
impl ShardContext<'_> {
    /// Returns the contents of the snapshot, if there is one. Must be called before the engine changes.
    fn contents(&mut self) -> Option<&mut Contents> {
        let (tracking, engine) = (&mut self.shard.tracking, self.shard.engine.as_ref());
        let contents = tracking.contents.as_ref()?;
        if !contents.is_scanned {
            let changed = tracking.changed_since(contents.base).cloned().unwrap_or_default();
            // The recipient of a transfer may have written the page since.
            let held = engine.into_iter().flat_map(Engine::pages);
            let current = held.filter(|view| view.state.has_frame() && !view.state.is_in_transfer());
            let contents = tracking.contents.as_mut()?;
            let holes = &mut contents.holes;
            let note_hole = |view: &PageView<'_>| {
                if view.was_written() == Some(false) {
                    holes.insert(view.page);
                }
            };
            contents.unread = current.inspect(note_hole).map(|view| view.page).collect();
            contents.changed = changed;
            contents.is_scanned = true;
        }
        tracking.contents.as_mut()
    }

    /// Prepares for a step of the engine, and returns whether there is a snapshot.
    pub(super) fn before_step(&mut self) -> bool {
        self.contents().is_some()
    }

    /// Copies the pages whose frames some effects will change. Returns the pages that arrive.
    pub(super) fn before_effects(&mut self, effects: &[Effect]) -> SmallVec<[PageId; 1]> {
        let mut arrivals = SmallVec::new();
        for effect in effects {
            match *effect {
                Effect::Fill { page } => {
                    self.preserve(page);
                    arrivals.push(page);
                }
                Effect::Zero { page } | Effect::Patch { page, .. } | Effect::Free { page } => {
                    self.preserve(page)
                }
                _ => {}
            }
        }
        arrivals
    }

    /// Adds stored pages to the snapshot unless it is sealed. Their previous owners may have left them out.
    pub(super) fn on_arrived(&mut self, pages: &[PageId]) {
        let (Some(contents), Some(engine)) = (&mut self.shard.tracking.contents, &self.shard.engine) else {
            return;
        };
        for page in pages.iter().filter(|_| !contents.is_sealed) {
            if let Some(view) = engine.page(*page).filter(|view| view.state.has_frame()) {
                contents.unread.insert(*page);
                if view.was_written() == Some(false) {
                    contents.holes.insert(*page);
                }
            }
        }
    }

    pub(super) fn track_write(&mut self, page: PageId) {
        self.preserve(page);
        let Tracking { bases, writable, .. } = &mut self.shard.tracking;
        bases.iter_mut().map(|(_, pages)| pages).chain(writable).for_each(|pages| pages.insert(page));
    }

    pub(super) fn forget_writes(&mut self, segments: &RangeInclusive<SegmentId>) {
        self.contents();
        self.shard.tracking.bases.iter_mut().for_each(|(_, pages)| pages.remove_segments(segments));
    }

    /// Copies a page if the snapshot still needs its frame.
    pub(super) fn preserve(&mut self, page: PageId) {
        let is_needed = |contents: &mut Contents| {
            contents.unread.contains(page)
                && !contents.copies.contains_key(&page)
                && !contents.blocks.contains_key(&page)
        };
        if !self.contents().is_some_and(is_needed) {
            return;
        }
        if let Some((block, contents)) = self.unpoisoned_block(page).zip(self.contents()) {
            contents.blocks.insert(page, block);
            return;
        }
        let is_out_of_memory = &self.env.snapshot.is_out_of_memory;
        if is_out_of_memory.load(Ordering::SeqCst) || watermarks::is_critical(self.env.files.memory()) {
            is_out_of_memory.store(true, Ordering::SeqCst);
            return self.shard.tracking.contents = None;
        }
        let mut copy = vec![0; PAGE_BYTES].into_boxed_slice();
        let copy = self.read_frame(page, &mut copy).map(|()| copy);
        self.env.metrics.snapshot_copies.increment();
        if let Some(contents) = &mut self.shard.tracking.contents {
            contents.copies.insert(page, copy);
        }
    }

    /// Copies the pages of a file that are about to be truncated or deleted.
    pub(crate) fn preserve_discarded(&mut self, inode: u64, is_discarded: impl Fn(&PageId) -> bool) {
        let Some(contents) = self.contents() else { return };
        let pages: Vec<_> = contents.unread.pages_in(&segments(inode)).filter(is_discarded).collect();
        pages.into_iter().for_each(|page| self.preserve(page));
    }

    fn unpoisoned_block(&mut self, page: PageId) -> Option<Arc<SpillBlock>> {
        self.existing_file(page).filter(|file| !file.is_poisoned(page))?.spilled().get(page)
    }

    fn read_frame(&mut self, page: PageId, into: &mut [u8]) -> Result<(), SnapshotError> {
        let file = self.existing_file(page).ok_or(SnapshotError::Discarded)?;
        file.with_frame(page, |frame| frame.read_to(into)).ok_or_else(|| match file.is_poisoned(page) {
            true => SnapshotError::Poisoned(inode_of(page)),
            false => SnapshotError::Discarded,
        })
    }
}

/// The steps of a snapshot, which `Snapshot` describes.
impl ShardContext<'_> {
    /// Returns a superset of the writable pages. The caller must pass each extent to `recheck_writable`.
    pub(crate) fn take_writable(&mut self) -> PageSet {
        let tracking = &mut self.shard.tracking;
        let known = tracking.writable.replace(PageSet::default());
        known.or_else(|| tracking.bases.last().map(|(_, pages)| pages.clone())).unwrap_or_else(|| {
            let held = self.shard.engine.iter().flat_map(Engine::pages);
            let writable = held.filter(|view| view.mappers.iter().any(|(_, mode)| *mode == Mode::Write));
            writable.map(|view| view.page).collect()
        })
    }

    /// Leaves the pages that are still writable for the next pass, and returns whether there are any.
    pub(crate) fn recheck_writable(&mut self, pages: &[PageId]) -> bool {
        let left: Vec<_> = pages.iter().filter(|page| self.is_writable(**page)).collect();
        left.iter().for_each(|page| self.shard.tracking.writable.get_or_insert_default().insert(**page));
        !left.is_empty()
    }

    /// Returns whether the shard knows what has changed since `base`.
    pub(crate) fn arm_snapshot(&mut self, id: SnapshotId, base: Option<u64>, keep: &[u64]) -> bool {
        let (tracking, base) = (&mut self.shard.tracking, base.map(|base| (id.0, base)));
        tracking.bases.retain(|((owner, number), _)| *owner != id.0 || keep.contains(number));
        tracking.bases.drain(..tracking.bases.len().saturating_sub(SNAPSHOT_BASES_MAX - 1));
        tracking.bases.push((id, tracking.writable.clone().unwrap_or_default()));
        tracking.contents = Some(Contents { base, ..Contents::default() });
        tracking.changed_since(base).is_some()
    }

    pub(crate) fn seal_snapshot(&mut self) {
        self.shard.tracking.contents.iter_mut().for_each(|contents| contents.is_sealed = true);
    }

    /// Returns whether no page has been writable since the last protection pass.
    pub(crate) fn end_protection(&mut self) -> bool {
        self.shard.tracking.writable.take().is_some_and(|pages| pages.is_empty())
    }

    fn valid_contents(&mut self) -> Result<&mut Contents, SnapshotError> {
        if self.env.snapshot.is_out_of_memory.load(Ordering::SeqCst) {
            return Err(SnapshotError::OutOfMemory);
        }
        self.contents().ok_or(SnapshotError::MembershipEnded)
    }

    /// Returns the unread pages, the changed ones and the holes.
    pub(crate) fn snapshot_pages(&mut self) -> Result<[PageSet; 3], SnapshotError> {
        let contents = self.valid_contents()?;
        Ok([
            contents.unread.clone(),
            std::mem::take(&mut contents.changed),
            std::mem::take(&mut contents.holes),
        ])
    }

    pub(crate) fn skip_snapshot_pages(&mut self, extent: Extent, pages: PageMask) {
        let Some(Contents { unread, copies, blocks, .. }) = self.contents() else { return };
        let skipped = unread.remove(extent, pages);
        if !copies.is_empty() || !blocks.is_empty() {
            for page in skipped.offsets().map(|offset| extent.page(offset)) {
                copies.remove(&page);
                blocks.remove(&page);
            }
        }
    }

    /// Moves unread pages of an extent into the batch, and returns whether none is left.
    pub(crate) fn read_snapshot_extent(
        &mut self,
        extent: Extent,
        batch: &mut Batch<'_>,
    ) -> Result<bool, SnapshotError> {
        let unread = &mut self.valid_contents()?.unread;
        let mut rest = unread.get(extent);
        let pages = unread.remove(extent, rest.take_first(batch.room()));
        for page in pages.offsets().map(|offset| extent.page(offset)) {
            let Contents { copies, blocks, .. } = self.valid_contents()?;
            if let Some(copy) = copies.remove(&page) {
                batch.push(page).copy_from_slice(&copy?);
            } else if let Some(block) = blocks.remove(&page).or_else(|| self.unpoisoned_block(page)) {
                batch.push_spilled(page, block);
            } else {
                self.read_frame(page, batch.push(page))?;
            }
        }
        Ok(rest.is_empty())
    }

    /// Moves copied pages into the batch.
    pub(crate) fn read_snapshot_copies(&mut self, batch: &mut Batch<'_>) -> Result<(), SnapshotError> {
        let Contents { unread, copies, .. } = self.valid_contents()?;
        while batch.room() > 0
            && let Some((page, copy)) = copies.pop_first()
        {
            unread.remove(Extent::of(page), PageMask::of(page));
            batch.push(page).copy_from_slice(&copy?);
        }
        Ok(())
    }

    /// Fails the snapshot if that frees memory, and returns whether it did.
    pub(crate) fn reclaim_snapshot(&mut self) -> bool {
        let dropped = self.shard.tracking.contents.take_if(|contents| !contents.copies.is_empty());
        self.env.snapshot.is_out_of_memory.fetch_or(dropped.is_some(), Ordering::SeqCst);
        dropped.is_some()
    }

    pub(crate) fn end_snapshot(&mut self) {
        (self.shard.tracking.writable, self.shard.tracking.contents) = (None, None);
    }
}
