//! A shard's part of a snapshot: tracks writes, and copies a page before its frame changes.

mod batch;
mod contents;
mod history;

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use scios::limits::PAGE_BYTES;
use scios::memory::SpillBlock;
use smallvec::SmallVec;

pub(crate) use self::batch::Batch;
use self::contents::{Contents, Inventory, Preserved};
pub use self::history::SnapshotId;
use self::history::WriteHistory;
use super::page_states::PageStates;
use super::section::FileCache;
use super::{ShardContext, ShardEnv};
use crate::coherence::{Effect, Mode, PageId, SegmentId};
use crate::pager::error::SnapshotError;
use crate::pager::file::{Extent, PageMask, PageSet, SpilledPage, inode_of, segments};
use crate::pager::memory::watermarks;

/// The state of the snapshot that all shards share.
#[derive(Default)]
pub(crate) struct SnapshotFlags {
    exists: AtomicBool,
    /// A shard has dropped its contents to free memory, so the others need not keep theirs.
    is_out_of_memory: AtomicBool,
}

#[derive(Default)]
pub(super) struct ShardSnapshot {
    history: WriteHistory,
    /// Exists from `arm` until the snapshot ends or runs out of memory.
    contents: Option<Contents>,
}

pub(crate) struct SnapshotHandler<'s, 'a> {
    env: &'a ShardEnv,
    pages: &'s PageStates,
    files: &'s mut FileCache<'a>,
    state: &'s mut ShardSnapshot,
}

impl SnapshotFlags {
    /// Returns false while another snapshot exists.
    pub(crate) fn try_begin(&self) -> bool {
        if self.exists.swap(true, Ordering::SeqCst) {
            return false;
        }
        self.is_out_of_memory.store(false, Ordering::SeqCst);
        true
    }

    pub(crate) fn exists(&self) -> bool {
        self.exists.load(Ordering::SeqCst)
    }

    pub(crate) fn end(&self) {
        self.exists.store(false, Ordering::SeqCst);
    }

    fn is_out_of_memory(&self) -> bool {
        self.is_out_of_memory.load(Ordering::SeqCst)
    }
}

impl ShardSnapshot {
    pub(super) fn heap_bytes(&self) -> usize {
        self.history.heap_bytes() + self.contents.as_ref().map_or(0, Contents::heap_bytes)
    }

    pub(super) fn is_active(&self) -> bool {
        self.contents.is_some()
    }

    /// Returns whether the snapshot is known to need the present contents of a page.
    pub(super) fn needs(&self, page: PageId) -> bool {
        self.contents.as_ref().is_some_and(|contents| contents.needs(page))
    }

    /// Returns whether pages are being protected, so that a fault should make no more of them writable than
    /// it needs.
    pub(super) fn is_protecting(&self) -> bool {
        self.history.is_protecting()
    }

    /// Prepares for a change of the engine, and returns whether there is a snapshot.
    pub(super) fn before_step(&mut self, pages: &PageStates) -> bool {
        self.contents(pages).is_some()
    }

    fn contents(&mut self, pages: &PageStates) -> Option<&mut Contents> {
        let contents = self.contents.as_mut()?;
        contents.scan(pages.engine(), &self.history);
        Some(contents)
    }
}

impl<'s, 'a> SnapshotHandler<'s, 'a> {
    pub(in crate::pager::shard) fn of(context: &'s mut ShardContext<'a>) -> Self {
        Self {
            env: context.env,
            pages: &context.shard.pages,
            files: &mut context.files,
            state: &mut context.shard.snapshot,
        }
    }
}

/// The hooks through which the shard reports changes.
impl SnapshotHandler<'_, '_> {
    /// Copies the pages whose frames some effects will change. Returns the pages that arrive.
    pub(super) fn before_effects(&mut self, effects: &[Effect]) -> SmallVec<PageId, 1> {
        let mut arrivals = SmallVec::new();
        for effect in effects {
            match *effect {
                Effect::Fill { page } => {
                    self.preserve(page);
                    arrivals.push(page);
                }
                Effect::Zero { page } | Effect::Patch { page, .. } | Effect::Free { page } => {
                    self.preserve(page);
                }
                _ => {}
            }
        }
        arrivals
    }

    /// Adds stored pages to the snapshot unless it is sealed. Their previous owners may have left them out.
    pub(super) fn on_arrived(&mut self, pages: &[PageId]) {
        let Some(contents) = &mut self.state.contents else { return };
        for page in pages {
            if let Some(view) = self.pages.get(*page) {
                contents.on_arrived(&view);
            }
        }
    }

    pub(super) fn on_write(&mut self, page: PageId) {
        // In this order, because a pending scan must not count the write as part of the snapshot.
        self.preserve(page);
        self.state.history.record(page);
    }

    pub(super) fn on_new_epoch(&mut self) {
        // A member may have left with its record of changes.
        self.state.history.forget_bases();
    }

    pub(super) fn forget_writes(&mut self, segments: &RangeInclusive<SegmentId>) {
        // The engine is about to forget these pages too.
        self.state.before_step(self.pages);
        self.state.history.forget_segments(segments);
    }

    /// Copies a page if the snapshot still needs its frame.
    pub(super) fn preserve(&mut self, page: PageId) {
        if !self.state.contents(self.pages).is_some_and(|contents| contents.needs(page)) {
            return;
        }
        let preserved = if let Some(block) = self.unpoisoned_block(page) {
            Preserved::Block(block)
        } else if self.env.snapshot.is_out_of_memory() || watermarks::is_critical(self.env.files.memory()) {
            self.fail_for_lack_of_memory();
            return;
        } else {
            self.env.metrics.snapshot_copies.increment();
            let mut copy = vec![0; PAGE_BYTES].into_boxed_slice();
            Preserved::Copy(self.read_frame(page, &mut copy).map(|()| copy))
        };
        if let Some(contents) = &mut self.state.contents {
            contents.preserve(page, preserved);
        }
    }

    /// Copies the pages of a file that are about to be truncated or deleted.
    pub(crate) fn preserve_discarded(&mut self, inode: u64, is_discarded: impl Fn(&PageId) -> bool) {
        let Some(contents) = self.state.contents(self.pages) else { return };
        let pages: Vec<_> = contents.unread_in(&segments(inode)).filter(is_discarded).collect();
        for page in pages {
            self.preserve(page);
        }
    }

    /// Fails the snapshot if that frees memory, and returns whether it did.
    pub(crate) fn reclaim(&mut self) -> bool {
        let has_copies = self.state.contents.as_ref().is_some_and(Contents::has_copies);
        if has_copies {
            self.fail_for_lack_of_memory();
        }
        has_copies
    }

    fn fail_for_lack_of_memory(&mut self) {
        self.env.snapshot.is_out_of_memory.store(true, Ordering::SeqCst);
        self.state.contents = None;
    }

    fn unpoisoned_block(&mut self, page: PageId) -> Option<Arc<SpillBlock>> {
        let frames = self.files.get(page)?.frames();
        if frames.is_poisoned(page) { None } else { frames.spilled().get(page) }
    }

    fn read_frame(&mut self, page: PageId, into: &mut [u8]) -> Result<(), SnapshotError> {
        let frames = self.files.get(page).ok_or(SnapshotError::Discarded)?.frames();
        if frames.read(page, into) {
            Ok(())
        } else if frames.is_poisoned(page) {
            Err(SnapshotError::Poisoned(inode_of(page)))
        } else {
            Err(SnapshotError::Discarded)
        }
    }
}

/// The steps of a snapshot, which `Snapshot` describes.
impl SnapshotHandler<'_, '_> {
    /// Returns a superset of the writable pages. The caller must pass each extent to `recheck_writable`.
    pub(crate) fn take_writable(&mut self) -> PageSet {
        if let Some(known) = self.state.history.begin_protection_pass() {
            return known;
        }
        let Some(engine) = self.pages.engine() else { return PageSet::default() };
        let writable =
            engine.pages().filter(|view| view.mappers.iter().any(|(_, mode)| *mode == Mode::Write));
        writable.map(|view| view.page).collect()
    }

    /// Leaves the pages that are still writable for the next pass, and returns whether there are any.
    pub(crate) fn recheck_writable(&mut self, pages: &[PageId]) -> bool {
        let mut is_any_writable = false;
        for &page in pages {
            if self.pages.is_writable(page) {
                self.state.history.leave_for_next_pass(page);
                is_any_writable = true;
            }
        }
        is_any_writable
    }

    /// Returns whether the shard knows what has changed since `base`.
    pub(crate) fn arm(&mut self, id: SnapshotId, base: Option<u64>, keep: &[u64]) -> bool {
        let base = base.map(|number| SnapshotId { number, ..id });
        self.state.history.add_base(id, keep);
        self.state.contents = Some(Contents::new(base));
        base.is_some_and(|base| self.state.history.written_since(base).is_some())
    }

    pub(crate) fn seal(&mut self) {
        if let Some(contents) = &mut self.state.contents {
            contents.seal();
        }
    }

    /// Returns whether no page has been writable since the last protection pass.
    pub(crate) fn end_protection(&mut self) -> bool {
        self.state.history.end_protection()
    }

    pub(crate) fn take_inventory(&mut self) -> Result<Inventory, SnapshotError> {
        Ok(self.valid_contents()?.take_inventory())
    }

    pub(crate) fn skip(&mut self, extent: Extent, pages: PageMask) {
        if let Some(contents) = self.state.contents(self.pages) {
            contents.skip(extent, pages);
        }
    }

    /// Moves unread pages of an extent into the batch, and returns whether none is left.
    pub(crate) fn read_extent(
        &mut self,
        extent: Extent,
        batch: &mut Batch<'_>,
    ) -> Result<bool, SnapshotError> {
        let contents = self.valid_contents()?;
        let mut rest = contents.unread(extent);
        let pages = contents.mark_read(extent, rest.take_first(batch.room()));
        for offset in pages.offsets() {
            let page = extent.page(offset);
            match self.valid_contents()?.take_preserved(page) {
                Some(Preserved::Copy(copy)) => batch.push(page).copy_from_slice(&copy?),
                Some(Preserved::Block(block)) => batch.push_spilled(SpilledPage { page, block }),
                // The page has not changed since the snapshot.
                None => match self.unpoisoned_block(page) {
                    Some(block) => batch.push_spilled(SpilledPage { page, block }),
                    None => self.read_frame(page, batch.push(page))?,
                },
            }
        }
        Ok(rest.is_empty())
    }

    /// Moves copied pages into the batch.
    pub(crate) fn read_copies(&mut self, batch: &mut Batch<'_>) -> Result<(), SnapshotError> {
        let contents = self.valid_contents()?;
        while batch.room() > 0
            && let Some((page, copy)) = contents.take_first_copy()
        {
            batch.push(page).copy_from_slice(&copy?);
        }
        Ok(())
    }

    pub(crate) fn end(&mut self) {
        self.state.history.end_protection();
        self.state.contents = None;
    }

    fn valid_contents(&mut self) -> Result<&mut Contents, SnapshotError> {
        if self.env.snapshot.is_out_of_memory() {
            return Err(SnapshotError::OutOfMemory);
        }
        self.state.contents(self.pages).ok_or(SnapshotError::MembershipEnded)
    }
}
