//! Records the stores to shared copies of lazy pages, and turns them into diffs.
//!
//! A *twin* holds a page as the other nodes know it. Processes get one before they may store to the frame.
//! The page cache works on its own copy, so its twin is only made when the kernel writes a page back.

use std::collections::BTreeMap;
use std::ops::{Bound, RangeInclusive};
use std::sync::atomic::{AtomicBool, Ordering};

use scios::limits::PAGE_BYTES;

use super::arrival::Arrival;
use super::page_states::PageStates;
use super::section::{Clock, FileCache};
use super::{ShardContext, ShardEnv};
use crate::coherence::{Consistency, Diff, Input, MapperId, Mode, PageId, PageState, Protection, Token};
use crate::failpoint::{self, Step};
use crate::pager::file::{File, Run, inode_of, pages_of, segments};
use crate::pager::limits::{
    FLUSH_BATCH_PAGES, TWIN_IDLE_COMPARISONS_MAX, TWIN_IDLE_FLUSHES, TWIN_MEMORY_DIVISOR,
};
use crate::pager::memory::watermarks;

#[derive(Default)]
pub(super) struct Twins(BTreeMap<PageId, Twin>);

struct Twin {
    bytes: Box<PageCopy>,
    /// The number of consecutive flushes that found no change.
    idle_flushes: u8,
}

#[repr(align(64))]
struct PageCopy([u8; PAGE_BYTES]);

/// The result of comparing a twin with its frame.
enum Comparison {
    Changed(Diff),
    Unchanged,
    /// The page no longer needs its twin, or no longer exists.
    Obsolete,
}

/// The result of comparing several twins.
#[derive(Default)]
struct Scan {
    diffs: Vec<(PageId, Diff)>,
    /// The pages whose twins can be dropped once the diffs are submitted.
    finished: Vec<PageId>,
    /// The writable pages that have not changed.
    unchanged: Vec<PageId>,
}

/// Consecutive pages with the same consistency model.
pub(super) struct ConsistencyRun {
    pub(super) consistency: Consistency,
    pub(super) pages: u16,
}

pub(crate) struct TwinHandler<'s, 'a> {
    env: &'a ShardEnv,
    /// Tells releases whether they have to lock this shard.
    has_twins: &'a AtomicBool,
    pages: &'s PageStates,
    clock: &'s Clock<'a>,
    files: &'s mut FileCache<'a>,
    arrival: &'s mut Arrival<'a>,
    twins: &'s mut Twins,
}

impl Twins {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn contains(&self, page: PageId) -> bool {
        self.0.contains_key(&page)
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.0.len() * PAGE_BYTES
    }

    fn batch_after(&self, after: Option<PageId>) -> Vec<PageId> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.0.range((start, Bound::Unbounded)).take(FLUSH_BATCH_PAGES).map(|(page, _)| *page).collect()
    }
}

/// Passes the diffs of twinned pages to the engine.
pub(crate) struct Diffs<'s, 'a> {
    context: &'s mut ShardContext<'a>,
}

impl<'s, 'a> Diffs<'s, 'a> {
    pub(in crate::pager::shard) fn of(context: &'s mut ShardContext<'a>) -> Self {
        Self { context }
    }

    /// Submits the stores of a mapper that has lost its write access, and drops its twins.
    pub(super) fn retire_twins(&mut self, run: Run, mapper: MapperId) {
        let pages = self.context.twins().written_by(run, mapper);
        if pages.is_empty() {
            return;
        }
        let diffs = self.context.twins().scan(&pages).diffs;
        self.submit_diffs(diffs, &pages);
    }

    /// Submits the stores to the next batch of twinned pages, and write-protects those that have been idle.
    /// Returns the last page of the batch, unless no more follow.
    pub(crate) fn flush_twins(&mut self, after: Option<PageId>) -> Option<PageId> {
        let pages = self.context.shard.twins.batch_after(after);
        let Scan { diffs, finished, unchanged } = self.context.twins().scan(&pages);
        let idle = self.context.twins().age(&unchanged);
        self.submit_diffs(diffs, &finished);
        for page in idle {
            self.context.input(Input::Protect { page, scope: Protection::Twinned });
        }
        self.context.apply_follow_ups();
        pages.get(FLUSH_BATCH_PAGES - 1).copied()
    }

    /// Submits the stores to the first batch of twinned pages as early diffs.
    pub(crate) fn send_early_diffs(&mut self) {
        let pages = self.context.shard.twins.batch_after(None);
        let diffs = self.context.twins().scan(&pages).diffs;
        if diffs.is_empty() {
            return;
        }
        // This comes first, so that a release which waits for these diffs also propagates them.
        self.context.env.releases.early_diffs().on_sending(self.context.index);
        if let Some(token) = self.context.twins().register_diffs(&diffs) {
            self.context.step(Input::EarlyDiffs { diffs, token });
        }
        self.context.apply_follow_ups();
    }

    fn submit_diffs(&mut self, diffs: Vec<(PageId, Diff)>, finished: &[PageId]) {
        if let Some(token) = self.context.twins().register_diffs(&diffs) {
            self.context.step(Input::Diffs { diffs, token });
        }
        // Only now, because a release that sees neither twins nor diffs completes at once.
        self.context.twins().remove(finished);
    }

    /// Makes the held pages in a range strict. Returns whether any of them is still written through a twin.
    pub(crate) fn pin(&mut self, pages: RangeInclusive<PageId>) -> bool {
        let Some(engine) = self.context.shard.pages.serving_engine() else { return false };
        let held: Vec<_> = engine.pages_in(pages).map(|view| view.page).collect();
        for &page in &held {
            self.context.input(Input::Protect { page, scope: Protection::Pin });
        }
        held.into_iter().any(|page| {
            self.context.shard.pages.needs_twin(page) && self.context.shard.pages.is_writable(page)
        })
    }
}

impl<'s, 'a> TwinHandler<'s, 'a> {
    pub(in crate::pager::shard) fn of(context: &'s mut ShardContext<'a>) -> Self {
        Self {
            env: context.env,
            has_twins: &context.env.has_twins[context.index],
            pages: &context.shard.pages,
            clock: &context.clock,
            files: &mut context.files,
            arrival: &mut context.arrival,
            twins: &mut context.shard.twins,
        }
    }
}

impl TwinHandler<'_, '_> {
    /// Chooses the consistency model for a fault on the leading pages of a run.
    pub(super) fn consistency_run(&mut self, run: Run, mode: Mode) -> ConsistencyRun {
        let file = match self.files.get_or_create(run.first) {
            Some(file) if file.is_lazy() => file,
            _ => return ConsistencyRun { consistency: Consistency::Strict, pages: run.pages },
        };
        let pins = file.consistency().pin_run(run.first.index, run.pages.into());
        // A strict write is always correct, and needs no twin.
        let memory = self.env.files.memory();
        let twin_bytes = (self.env.releases.count() * PAGE_BYTES) as u64;
        let is_short =
            watermarks::only_reserve_left(memory) || twin_bytes > memory.budget_bytes() / TWIN_MEMORY_DIVISOR;
        // Frames that were lent before the file became lazy must not change until the requester has them.
        let is_strict = pins.is_pinned || (mode == Mode::Write && (is_short || file.memory().has_loans()));
        let consistency = if is_strict {
            Consistency::Strict
        } else {
            Consistency::lazy(file.readahead().update_credit(run.first.index))
        };
        ConsistencyRun { consistency, pages: pins.pages as u16 }
    }

    /// Prepares for the stores of a mapper that has just been given write access.
    pub(super) fn on_write_access(&mut self, page: PageId, mapper: MapperId) {
        if !self.pages.needs_twin(page) {
            return;
        }
        let Some(file) = self.files.get_or_create(page).cloned() else { return };
        if mapper.has_private_copy() {
            self.env.releases.on_cached(&file);
        } else if !failpoint::fails(Step::Twin) {
            // The twin is a copy of the frame, so the page must be there.
            self.arrival.store_postponed(self.files);
            self.create(&file, page);
        }
    }

    /// Copies a frame that is about to be modified, if the page needs a twin and has none.
    pub(crate) fn create(&mut self, file: &File, page: PageId) {
        if !self.pages.needs_twin(page) || self.twins.contains(page) {
            return;
        }
        let mut bytes = Box::new(PageCopy([0; PAGE_BYTES]));
        if file.frames().read(page, &mut bytes.0) {
            self.has_twins.store(true, Ordering::SeqCst);
            self.env.releases.on_twin_created();
            self.env.metrics.twins.increment();
            self.twins.0.insert(page, Twin { bytes, idle_flushes: 0 });
        }
    }

    /// Returns the twinned pages of a run for which a mapper has write access.
    fn written_by(&self, run: Run, mapper: MapperId) -> Vec<PageId> {
        let Some(last) = run.last() else { return Vec::new() };
        let twinned = self.twins.0.range(run.first..=last).map(|(page, _)| *page);
        twinned.filter(|page| self.pages.mode_of(*page, mapper) == Some(Mode::Write)).collect()
    }

    fn scan(&mut self, pages: &[PageId]) -> Scan {
        let mut scan = Scan::default();
        for &page in pages {
            let comparison = self.compare(page);
            // Only processes store to the frame unnoticed. The next writeback makes a new twin.
            let is_mapped_writable = self.pages.process_mode(page) == Some(Mode::Write);
            if !is_mapped_writable || matches!(comparison, Comparison::Obsolete) {
                scan.finished.push(page);
            } else if matches!(comparison, Comparison::Unchanged) {
                scan.unchanged.push(page);
            }
            if let Comparison::Changed(diff) = comparison {
                scan.diffs.push((page, diff));
            }
        }
        scan
    }

    /// Finds a page's changes since its previous diff, and applies them to its twin.
    fn compare(&mut self, page: PageId) -> Comparison {
        if !self.pages.needs_twin(page) {
            return Comparison::Obsolete;
        }
        let Some(file) = self.files.get(page) else { return Comparison::Obsolete };
        let Some(twin) = self.twins.0.get_mut(&page) else { return Comparison::Obsolete };
        let unit = file.consistency().diff_unit(page.index);
        match file.frames().with_frame(page, |frame| Ok(Diff::take_from(&mut twin.bytes.0, frame, unit))) {
            Some(Some(diff)) => {
                twin.idle_flushes = 0;
                Comparison::Changed(diff)
            }
            Some(None) => Comparison::Unchanged,
            None => Comparison::Obsolete,
        }
    }

    /// Counts a flush that found no change in these pages. Returns those that have been idle for long.
    fn age(&mut self, pages: &[PageId]) -> Vec<PageId> {
        let mut idle = Vec::new();
        for &page in pages {
            // After an early diff, each local party of the barrier flushes and finds nothing new.
            if self.pages.get(page).is_some_and(|view| view.has_diffs) {
                continue;
            }
            let Some(twin) = self.twins.0.get_mut(&page) else { continue };
            twin.idle_flushes = twin.idle_flushes.saturating_add(1);
            let comparisons = usize::from(twin.idle_flushes) * self.env.releases.count();
            if twin.idle_flushes >= TWIN_IDLE_FLUSHES || comparisons > TWIN_IDLE_COMPARISONS_MAX {
                idle.push(page);
            }
        }
        idle
    }

    /// Makes releases wait for diffs, and returns their token unless there is nothing to send.
    fn register_diffs(&mut self, diffs: &[(PageId, Diff)]) -> Option<Token> {
        if self.pages.has_ended() {
            for (page, _) in diffs {
                self.env.releases.abandon(inode_of(*page));
            }
            return None;
        }
        if diffs.is_empty() {
            return None;
        }
        self.env.metrics.diffs_sent.add(diffs.len() as u64);
        for (page, diff) in diffs {
            self.env.contention.record_diff(*page, &diff.masks(), self.clock.now());
        }
        Some(self.env.releases.on_diffs_submitted(diffs.len()))
    }

    fn remove(&mut self, pages: &[PageId]) {
        let before = self.twins.0.len();
        for page in pages {
            self.twins.0.remove(page);
        }
        self.has_twins.store(!self.twins.is_empty(), Ordering::SeqCst);
        self.env.releases.on_twins_dropped(before - self.twins.0.len());
    }

    /// Drops the twins of pages that no longer exist.
    pub(super) fn forget(&mut self, pages: RangeInclusive<PageId>) {
        let pages: Vec<_> = self.twins.0.range(pages).map(|(page, _)| *page).collect();
        self.remove(&pages);
    }

    /// Applies another node's diff.
    pub(super) fn patch(&mut self, page: PageId, diff: &Diff) {
        self.env.metrics.diffs_applied.increment();
        self.env.contention.record_patch(page);
        // Otherwise the next diff would send these bytes back as local stores.
        if let Some(twin) = self.twins.0.get_mut(&page) {
            diff.apply(&mut twin.bytes.0);
        }
        let Some(file) = self.files.get(page) else { return };
        let applied = file.frames().with_frame(page, |frame| {
            diff.apply_to(frame);
            Ok(())
        });
        if applied.is_none() && !file.frames().is_poisoned(page) {
            file.frames().poison(page);
        }
    }

    /// Poisons the pages of a file that could leave this node only after a release.
    pub(crate) fn poison_unreleased(&self, file: &File) {
        let Some(engine) = self.pages.engine() else { return };
        for view in engine.pages_in(pages_of(&segments(file.inode()))) {
            let is_strict = !file.is_lazy() || file.consistency().pin_run(view.page.index, 1).is_pinned;
            if is_strict && view.state == PageState::Exclusive {
                file.frames().poison(view.page);
            }
        }
    }
}
