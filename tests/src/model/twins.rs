//! A host's side of the contract for lazy pages: twins, releases and pins, as in the pager's `shard/twins.rs`
//! and `dispatch/flusher.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use scifs::coherence::{Consistency, Diff, Epoch, Input, MapperId, Mode, PageId, Protection, Token};

use super::contents::Contents;
use super::host::{Context, Host};
use super::violation::Violation;

/// The pages that a node treats as lazy until it pins them, and their update credit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct LazyPages {
    pub pages: BTreeSet<PageId>,
    pub credit: u8,
    /// Explicit releases send their diffs early first, as those at a barrier do.
    pub sends_early: bool,
}

/// What the daemon or the kernel may do at any time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Background {
    /// Starts a release that nothing waits for.
    Flush,
    Protect(PageId),
    Pin(PageId),
    /// The kernel writes a dirty page back and keeps it.
    WriteBack(PageId),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct LazyState {
    pub(super) settings: Arc<LazyPages>,
    /// Write faults are strict for lack of memory.
    pub(super) is_short_of_memory: bool,
    /// The pinned pages, and whether the pin is complete.
    pub(super) pins: BTreeMap<PageId, bool>,
    twins: BTreeMap<PageId, Contents>,
    /// The pages of each submission, and how many of its diffs are unacked.
    unacked: BTreeMap<Token, (Vec<PageId>, usize)>,
    releases: Vec<Release>,
    /// The next explicit release must fail.
    has_lost_diff: bool,
    /// The next release must propagate.
    has_early_diffs: bool,
    unflushed: Unflushed,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Release {
    waiter: Waiter,
    /// The next step only sends early diffs.
    is_early: bool,
    /// The submissions that the release waits for, once it has scanned the twins.
    awaiting: Option<BTreeSet<Token>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Waiter {
    Thread(usize),
    /// `Effect::Flush`.
    Engine(PageId, Epoch),
    /// A flush to the replicas.
    Flush,
}

/// `Config::unflushed`. All hosts share it and set it before each input, so it is not part of their state.
#[derive(Clone, Debug, Default)]
struct Unflushed(Arc<AtomicUsize>);

impl LazyState {
    pub(super) fn new(settings: LazyPages, unflushed: Arc<AtomicUsize>) -> Self {
        Self { settings: Arc::new(settings), unflushed: Unflushed(unflushed), ..Self::default() }
    }

    pub(super) fn is_lazy(&self, page: PageId) -> bool {
        self.settings.pages.contains(&page) && !self.pins.contains_key(&page)
    }

    pub(super) fn consistency(&self, page: PageId, mode: Mode) -> Consistency {
        match self.is_lazy(page) && !(mode == Mode::Write && self.is_short_of_memory) {
            true => Consistency::lazy(self.settings.credit),
            false => Consistency::Strict,
        }
    }

    pub(super) fn begin_release(&mut self, waiter: Waiter) {
        let is_early = self.settings.sends_early && matches!(waiter, Waiter::Thread(_));
        self.releases.push(Release { waiter, is_early, awaiting: None });
    }
}

impl Host {
    /// Returns whether stores to the page must be recorded for other copies.
    fn needs_twin(&self, page: PageId) -> bool {
        self.lazy.settings.pages.contains(&page) && self.engine.needs_twin(page)
    }

    /// Returns whether a mapper's stores to the page end up in a diff.
    pub(super) fn records_stores(&self, page: PageId, mapper: MapperId) -> bool {
        self.needs_twin(page) && (mapper.has_private_copy() || self.lazy.twins.contains_key(&page))
    }

    /// Iterates over the mappings that can write a page which needs a twin.
    fn lazy_writers(&self) -> impl Iterator<Item = (PageId, MapperId)> {
        let writers = self.maps.iter().filter(|(_, mode)| **mode == Mode::Write).map(|(map, _)| *map);
        writers.filter(|(page, _)| self.needs_twin(*page))
    }

    /// Returns a page without the stores that this node has not submitted.
    pub(super) fn submitted_contents(&self, page: PageId) -> Option<Contents> {
        let twin = if self.needs_twin(page) { self.lazy.twins.get(&page) } else { None };
        twin.or(self.frames.get(&page)).copied()
    }

    /// Returns a page with an unacked diff, if there is one.
    pub(super) fn unacked_page(&self) -> Option<PageId> {
        self.lazy.unacked.values().find_map(|(pages, _)| pages.first().copied())
    }

    pub(super) fn publish_unflushed(&self) {
        let lazy = &self.lazy;
        let count = lazy.twins.len() + lazy.unacked.len() + self.lazy_writers().count();
        lazy.unflushed.0.store(count + usize::from(lazy.has_lost_diff), Ordering::SeqCst);
    }

    pub(super) fn create_twin(&mut self, page: PageId) {
        if self.needs_twin(page)
            && let Some(frame) = self.frames.get(&page)
        {
            self.lazy.twins.entry(page).or_insert(*frame);
        }
    }

    /// Copies a page from the page cache to its frame, if it is dirty.
    pub(super) fn write_back(&mut self, page: PageId) {
        if self.maps.get(&(page, MapperId::FILE)) == Some(&Mode::Write)
            && let Some(&cached) = self.cache.get(&page)
            && self.frames.get(&page) != Some(&cached)
        {
            self.create_twin(page);
            self.frames.insert(page, cached);
        }
    }

    pub(super) fn patch(&mut self, page: PageId, diff: &Diff) -> Result<(), Violation> {
        self.lazy.twins.entry(page).and_modify(|twin| twin.patch(diff));
        self.frames.get_mut(&page).map(|frame| frame.patch(diff)).ok_or(Violation::MissingData(page))
    }

    fn take_diff(&mut self, page: PageId) -> Option<(PageId, Diff)> {
        if !self.needs_twin(page) {
            return None;
        }
        let frame = *self.frames.get(&page)?;
        Some((page, self.lazy.twins.get_mut(&page)?.take_diff(frame)?))
    }

    fn submit(
        &mut self,
        cx: &mut Context<'_>,
        diffs: Vec<(PageId, Diff)>,
        is_early: bool,
    ) -> Result<(), Violation> {
        if diffs.is_empty() {
            return Ok(());
        }
        // Tokens are reused, so that equivalent states are equal.
        let token = Token((0..).take_while(|n| self.lazy.unacked.contains_key(&Token(*n))).count() as u64);
        self.lazy.unacked.insert(token, (diffs.iter().map(|(page, _)| *page).collect(), diffs.len()));
        self.lazy.has_early_diffs |= is_early;
        let input = if is_early { Input::EarlyDiffs { diffs, token } } else { Input::Diffs { diffs, token } };
        self.handle(cx, input, &[])
    }

    /// Submits the stores of a mapper that is losing its write access, and drops the twin.
    pub(super) fn retire_twin(&mut self, cx: &mut Context<'_>, page: PageId) -> Result<(), Violation> {
        let diff = self.take_diff(page);
        self.lazy.twins.remove(&page);
        self.submit(cx, diff.into_iter().collect(), false)
    }

    /// Writes back the page cache and submits the changes of all twinned pages.
    fn scan(&mut self, cx: &mut Context<'_>, is_early: bool) -> Result<(), Violation> {
        for page in self.cache.clone().into_keys() {
            self.write_back(page);
        }
        let mut diffs = Vec::new();
        for page in self.lazy.twins.clone().into_keys() {
            diffs.extend(self.take_diff(page));
            if !self.lazy_writers().any(|writer| writer == (page, MapperId::VM)) {
                self.lazy.twins.remove(&page);
            }
        }
        self.submit(cx, diffs, is_early)?;
        if !is_early && std::mem::take(&mut self.lazy.has_early_diffs) {
            self.handle(cx, Input::Propagate, &[])?;
        }
        Ok(())
    }

    pub(super) fn on_diff_done(&mut self, cx: &mut Context<'_>, token: Token, lost: bool) {
        let (pages, left) = self.lazy.unacked.get_mut(&token).expect("a diff is done only once");
        if lost {
            self.lazy.has_lost_diff = true;
            let is_held = |page| self.engine.page(page).is_some_and(|held| held.state.permits(Mode::Read));
            for page in pages.iter().filter(|page| !is_held(**page)) {
                cx.oracle.lose_diff(self.engine.me(), *page);
            }
        }
        *left -= 1;
        if *left == 0 {
            self.lazy.unacked.remove(&token);
            for awaiting in self.lazy.releases.iter_mut().filter_map(|release| release.awaiting.as_mut()) {
                awaiting.remove(&token);
            }
        }
    }

    pub(super) fn has_lost_diff(&self) -> bool {
        self.lazy.has_lost_diff
    }

    /// Returns the first release that is ready for its scan or its completion.
    pub(super) fn ready_release(&self) -> Option<usize> {
        self.lazy.releases.iter().position(|release| release.awaiting.as_ref().is_none_or(BTreeSet::is_empty))
    }

    /// Performs the next step of a release that is ready.
    pub(super) fn advance_release(&mut self, cx: &mut Context<'_>, index: usize) -> Result<(), Violation> {
        if std::mem::take(&mut self.lazy.releases[index].is_early) {
            return self.scan(cx, true);
        }
        if self.lazy.releases[index].awaiting.is_none() {
            self.scan(cx, false)?;
            self.lazy.releases[index].awaiting = Some(self.lazy.unacked.keys().copied().collect());
            return Ok(());
        }
        match self.lazy.releases.remove(index).waiter {
            Waiter::Engine(page, epoch) => {
                self.handle(cx, Input::Flushed { pages: vec![page], epoch }, &[])?
            }
            Waiter::Flush => {
                cx.replication.on_released(cx.oracle, self.engine.me(), !self.lazy.has_lost_diff)
            }
            Waiter::Thread(thread) => {
                if !std::mem::take(&mut self.lazy.has_lost_diff) {
                    cx.oracle.complete_release(self.engine.me(), thread);
                }
                self.finish(cx, thread, None);
            }
        }
        Ok(())
    }

    /// Repeats the pins of pages that are still written through a twin.
    pub(super) fn advance_pins(&mut self, cx: &mut Context<'_>) -> Result<(), Violation> {
        for (page, _) in self.lazy.pins.clone().into_iter().filter(|(_, is_complete)| !is_complete) {
            self.handle(cx, Input::Protect { page, scope: Protection::Pin }, &[])?;
            let is_complete = self.lazy_writers().all(|(written, _)| written != page);
            self.lazy.pins.insert(page, is_complete);
        }
        Ok(())
    }

    /// Lists the background actions that would have an effect.
    pub(super) fn background_actions(&self) -> Vec<Background> {
        let mut actions = Vec::new();
        for (page, mapper) in self.lazy_writers().filter(|_| !self.is_leaving()) {
            let is_dirty = self.contents(page) != self.submitted_contents(page);
            actions.extend((is_dirty && !actions.contains(&Background::Flush)).then_some(Background::Flush));
            actions.extend((is_dirty && mapper.has_private_copy()).then_some(Background::WriteBack(page)));
            actions.push(Background::Protect(page));
            actions.extend(self.lazy.is_lazy(page).then_some(Background::Pin(page)));
        }
        actions
    }

    pub(super) fn background(&mut self, cx: &mut Context<'_>, action: Background) -> Result<(), Violation> {
        match action {
            Background::Flush => self.scan(cx, false)?,
            Background::Protect(page) => {
                self.handle(cx, Input::Protect { page, scope: Protection::Twinned }, &[])?
            }
            Background::Pin(page) => _ = self.lazy.pins.entry(page).or_insert(false),
            Background::WriteBack(page) => self.write_back(page),
        }
        self.settle(cx)
    }
}

impl PartialEq for Unflushed {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Unflushed {}

impl Hash for Unflushed {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}
