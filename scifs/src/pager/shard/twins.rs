//! Records the stores to shared copies of lazy pages, and turns them into diffs.
//!
//! A *twin* holds a page as the other nodes know it. Processes get one before they may store to the frame.
//! The page cache works on its own copy, so its twin is only made when the kernel writes a page back.

use std::collections::BTreeMap;
use std::ops::{Bound, RangeInclusive};
use std::sync::atomic::Ordering;

use scios::limits::PAGE_BYTES;

use super::ShardContext;
use crate::coherence::{Consistency, Diff, Input, MapperId, Mode, PageId, PageState, Protection};
use crate::pager::file::{File, Run, inode_of, pages_of, segments};
use crate::pager::limits::{FLUSH_BATCH_PAGES, TWIN_IDLE_FLUSHES, TWIN_MEMORY_DIVISOR};
use crate::pager::memory::watermarks;

pub(super) type Twins = BTreeMap<PageId, Twin>;

pub(super) struct Twin {
    bytes: Box<PageCopy>,
    /// The number of consecutive flushes that found no change.
    idle_flushes: u8,
}

#[repr(align(64))]
struct PageCopy([u8; PAGE_BYTES]);

impl ShardContext<'_> {
    /// Returns how this node treats the first page of a run, and how many pages it treats alike.
    pub(super) fn consistency(&mut self, run: Run, mode: Mode) -> (Consistency, u16) {
        let env = self.env;
        let Some(file) = self.open_file(run.first).filter(|file| file.is_lazy()) else {
            return (Consistency::Strict, run.pages);
        };
        let (is_lazy, pages) = file.lazy_run(run.first.index, run.pages.into());
        // A strict write is always correct, and needs no twin.
        let (memory, twins) = (env.files.memory(), env.releases.count() * PAGE_BYTES);
        let is_short = watermarks::only_reserve_left(memory)
            || twins as u64 > memory.budget_bytes() / TWIN_MEMORY_DIVISOR;
        // Frames that were lent before the file became lazy must not change until the requester has them.
        let consistency = match is_lazy && !(mode == Mode::Write && (is_short || file.memory().has_loans())) {
            true => Consistency::lazy(file.readahead().update_credit(run.first.index)),
            false => Consistency::Strict,
        };
        (consistency, pages as u16)
    }

    /// Prepares for the stores of a mapper that has just been given write access.
    pub(super) fn track_writer(&mut self, page: PageId, mapper: MapperId) {
        if !self.needs_twin(page) {
            return;
        }
        let Some(file) = self.file(page) else { return };
        if mapper.has_private_copy() {
            self.env.releases.on_cached(&file);
        } else {
            self.store_received_page();
            self.create_twin(&file, page);
        }
    }

    fn needs_twin(&self, page: PageId) -> bool {
        self.engine().is_some_and(|engine| engine.needs_twin(page))
    }

    /// Copies a frame that is about to be modified, if the page needs a twin and has none.
    pub(crate) fn create_twin(&mut self, file: &File, page: PageId) {
        if !self.needs_twin(page) || self.shard.twins.contains_key(&page) {
            return;
        }
        let mut bytes = Box::new(PageCopy([0; PAGE_BYTES]));
        if file.with_frame(page, |frame| frame.read_to(&mut bytes.0)).is_some() {
            self.env.has_twins[self.index].store(true, Ordering::SeqCst);
            self.env.releases.on_twin_created();
            self.env.metrics.twins.increment();
            self.shard.twins.insert(page, Twin { bytes, idle_flushes: 0 });
        }
    }

    /// Returns a page's changes since its previous diff. Fails if it no longer needs its twin.
    fn diff(&mut self, page: PageId) -> Result<Option<Diff>, ()> {
        self.existing_file(page);
        let file = self.file.as_ref().filter(|_| self.needs_twin(page)).ok_or(())?;
        let twin = self.shard.twins.get_mut(&page).ok_or(())?;
        let unit = file.diff_unit(page.index);
        let diff =
            file.with_frame(page, |frame| Ok(Diff::take_from(&mut twin.bytes.0, frame, unit))).ok_or(())?;
        twin.idle_flushes = if diff.is_some() { 0 } else { twin.idle_flushes.saturating_add(1) };
        Ok(diff)
    }

    /// Passes diffs to the engine, and then drops the twins that are no longer needed.
    fn submit_diffs(&mut self, diffs: Vec<(PageId, Diff)>, finished: &[PageId]) {
        if self.shard.ended {
            diffs.iter().for_each(|(page, _)| self.env.releases.abandon(inode_of(*page)));
        } else if !diffs.is_empty() {
            self.env.metrics.diffs_sent.add(diffs.len() as u64);
            diffs.iter().for_each(|(page, diff)| self.track_diff(*page, diff));
            let token = self.env.releases.on_diffs_submitted(diffs.len());
            self.step(Input::Diffs { diffs, token });
        }
        let dropped = finished.iter().filter_map(|page| self.shard.twins.remove(page)).count();
        self.env.has_twins[self.index].store(!self.shard.twins.is_empty(), Ordering::SeqCst);
        self.env.releases.on_twins_dropped(dropped);
    }

    /// Submits the stores of a mapper that has lost its write access, and drops its twins.
    pub(super) fn retire_twins(&mut self, run: Run, mapper: MapperId) {
        let Some(last) = run.iter().last() else { return };
        let is_writer = |page: &PageId| self.mode_of(*page, mapper) == Some(Mode::Write);
        let pages: Vec<_> =
            self.shard.twins.range(run.first..=last).map(|(page, _)| *page).filter(is_writer).collect();
        if !pages.is_empty() {
            self.drain_staging(&[]);
            let diffs = pages.iter().filter_map(|page| Some((*page, self.diff(*page).ok()??))).collect();
            self.submit_diffs(diffs, &pages);
        }
    }

    /// Submits the stores to the next batch of twinned pages, and write-protects those that have been idle.
    /// Returns the last page of the batch, unless no more follow.
    pub(crate) fn flush_twins(&mut self, after: Option<PageId>) -> Option<PageId> {
        let rest =
            self.shard.twins.range((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
        let pages: Vec<_> = rest.take(FLUSH_BATCH_PAGES).map(|(page, _)| *page).collect();
        let (mut diffs, mut finished, mut idle) = (Vec::new(), Vec::new(), Vec::new());
        for &page in &pages {
            let diff = self.diff(page);
            if diff.is_err() || self.process_mode(page) != Some(Mode::Write) {
                finished.push(page);
            } else if self.shard.twins.get(&page).is_some_and(|twin| twin.idle_flushes >= TWIN_IDLE_FLUSHES) {
                idle.push(page);
            }
            diffs.extend(diff.ok().flatten().map(|diff| (page, diff)));
        }
        self.submit_diffs(diffs, &finished);
        idle.into_iter().for_each(|page| self.input(Input::Protect { page, scope: Protection::Twinned }));
        self.apply_follow_ups();
        pages.get(FLUSH_BATCH_PAGES - 1).copied()
    }

    /// Applies another node's diff.
    pub(super) fn patch(&mut self, page: PageId, diff: &Diff) {
        self.env.metrics.diffs_applied.increment();
        self.env.contention.record_patch(page);
        if let Some(twin) = self.shard.twins.get_mut(&page) {
            diff.apply(&mut twin.bytes.0);
        }
        let Some(file) = self.existing_file(page) else { return };
        let apply = |frame: &_| {
            diff.apply_to(frame);
            Ok(())
        };
        if file.with_frame(page, apply).is_none() && !file.is_poisoned(page) {
            file.poison(page);
        }
    }

    /// Makes the held pages in a range strict. Returns whether any of them is still written through a twin.
    pub(crate) fn pin(&mut self, pages: RangeInclusive<PageId>) -> bool {
        let Some(engine) = self.serving_engine() else { return false };
        let held: Vec<_> = engine.pages_in(pages).map(|view| view.page).collect();
        held.iter().for_each(|&page| self.input(Input::Protect { page, scope: Protection::Pin }));
        held.into_iter().any(|page| self.needs_twin(page) && self.is_writable(page))
    }

    /// Poisons the pages of a file that could leave this node only after a release.
    pub(crate) fn poison_unreleased(&self, file: &File) {
        let Some(engine) = self.engine() else { return };
        for view in engine.pages_in(pages_of(&segments(file.inode()))) {
            let is_lazy = file.is_lazy() && file.lazy_run(view.page.index, 1).0;
            if view.state == PageState::Exclusive && !is_lazy {
                file.poison(view.page);
            }
        }
    }

    /// Drops the twins and diffs of pages that no longer exist.
    pub(super) fn forget_twins(&mut self, pages: RangeInclusive<PageId>) {
        let dropped = self.shard.twins.extract_if(pages.clone(), |_, _| true).count();
        self.env.releases.on_twins_dropped(dropped);
        let diffs = self.shard.engine.iter().flat_map(|engine| engine.unacked_diffs(pages.clone()));
        self.deferred.finished_diffs.extend(diffs.map(|(_, token)| token));
    }
}
