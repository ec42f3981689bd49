//! A shard's engine, and the questions that the pager asks it about pages.

use std::ops::RangeInclusive;
use std::sync::Arc;

use crate::coherence::{
    Config, Effect, Engine, MapperId, MemberNo, Mode, PageId, PageState, PageView, Retained, SegmentId, View,
};
use crate::pager::file::{Run, pages_of};

#[derive(Default)]
pub(crate) struct PageStates {
    /// Exists from the first view that contains this node until its pages are retired.
    engine: Option<Engine>,
    /// The pages of earlier memberships, until the engine adopts them.
    retained: Retained,
    /// Once the membership has ended, the engine only tracks revocations.
    has_ended: bool,
}

/// Pages by their mapper. One page may be in both lists.
#[derive(Default)]
pub(crate) struct MappedPages {
    pub(crate) in_cache: Vec<PageId>,
    pub(crate) in_processes: Vec<PageId>,
}

impl MappedPages {
    pub(crate) fn is_empty(&self) -> bool {
        self.in_cache.is_empty() && self.in_processes.is_empty()
    }
}

/// The engine.
impl PageStates {
    pub(super) fn engine(&self) -> Option<&Engine> {
        self.engine.as_ref()
    }

    pub(super) fn engine_mut(&mut self) -> Option<&mut Engine> {
        self.engine.as_mut()
    }

    /// Returns the engine unless the membership has ended.
    pub(super) fn serving_engine(&self) -> Option<&Engine> {
        if self.has_ended { None } else { self.engine() }
    }

    pub(super) fn has_ended(&self) -> bool {
        self.has_ended
    }

    pub(super) fn set_retained(&mut self, retained: Retained) {
        self.retained = retained;
    }

    /// Creates the engine, and returns its first effects.
    pub(super) fn start(&mut self, me: MemberNo, config: &Arc<Config>, view: View) -> Vec<Effect> {
        let (mut engine, effects) = Engine::new(me, Arc::clone(config), view);
        engine.adopt(std::mem::take(&mut self.retained));
        self.engine = Some(engine);
        effects.into_iter().collect()
    }

    /// Keeps a page on this node until `Input::Unkeep`, as a backup if it is invalidated.
    pub(super) fn keep(&mut self, page: PageId) {
        if let Some(engine) = &mut self.engine {
            engine.keep(page);
        }
    }

    pub(super) fn end(&mut self) {
        self.has_ended = true;
    }

    /// Drops the engine and returns its pages.
    pub(super) fn retire(&mut self) -> Retained {
        let never_adopted = std::mem::take(&mut self.retained);
        self.engine.take().map_or(never_adopted, Engine::into_retained)
    }
}

/// Questions about pages.
impl PageStates {
    pub(crate) fn get(&self, page: PageId) -> Option<PageView<'_>> {
        self.engine()?.page(page)
    }

    /// Returns the permission that a mapper holds for a page.
    pub(super) fn mode_of(&self, page: PageId, mapper: MapperId) -> Option<Mode> {
        let view = self.get(page)?;
        view.mappers.iter().find(|(other, _)| *other == mapper).map(|(_, mode)| *mode)
    }

    /// Returns the permission that processes hold for a page.
    pub(crate) fn process_mode(&self, page: PageId) -> Option<Mode> {
        self.mode_of(page, MapperId::VM)
    }

    /// Returns whether the page cache may hold the page with at least this permission.
    pub(crate) fn is_cached(&self, page: PageId, mode: Mode) -> bool {
        self.mode_of(page, MapperId::FILE) >= Some(mode)
    }

    /// Returns whether a process or the page cache may store to a page.
    pub(crate) fn is_writable(&self, page: PageId) -> bool {
        self.process_mode(page) == Some(Mode::Write) || self.is_cached(page, Mode::Write)
    }

    /// Returns whether this node holds a page that has no mapper.
    pub(crate) fn is_unmapped(&self, page: PageId) -> bool {
        self.get(page).is_some_and(|view| view.mappers.is_empty())
    }

    /// Returns whether this node keeps a page as a replica, or until it is flushed.
    pub(crate) fn is_kept(&self, page: PageId) -> bool {
        self.get(page).is_some_and(|view| view.is_kept)
    }

    /// Returns whether this node has contents for a page, even if they may be outdated.
    pub(super) fn has_data(&self, page: PageId) -> bool {
        self.get(page).is_some_and(|view| view.state.has_frame() || view.is_retained)
    }

    /// Returns whether this node holds all pages of a run, and is not moving any of them to its disk.
    pub(super) fn are_in_memory(&self, run: Run) -> bool {
        let Some((engine, last)) = self.engine().zip(run.last()) else { return false };
        let views = engine.pages_in(run.first..=last);
        views.filter(|view| view.state.has_frame() && !view.is_spilled()).count() == usize::from(run.pages)
    }

    /// Returns whether a page's frame holds nothing of value, and will be kept until the page arrives.
    pub(super) fn awaits_contents(&self, page: PageId) -> bool {
        self.get(page).is_some_and(|view| {
            matches!(view.state, PageState::ReadPending | PageState::WritePending)
                && !view.is_retained
                && !view.is_kept
                && view.mappers.is_empty()
        })
    }

    /// Returns whether a mapper may get a permission without waiting.
    pub(super) fn is_accessible(&self, page: PageId, mapper: MapperId, mode: Mode) -> bool {
        self.serving_engine().is_some_and(|engine| engine.is_accessible(page, mapper, mode))
    }

    pub(super) fn needs_twin(&self, page: PageId) -> bool {
        self.engine().is_some_and(|engine| engine.needs_twin(page))
    }

    pub(super) fn is_awaited_by_cache(&self, page: PageId) -> bool {
        self.engine().is_some_and(|engine| engine.is_awaited_by_cache(page))
    }

    /// Counts the leading pages that are not holes. Only the home knows, so other nodes count all.
    pub(crate) fn leading_data_pages(&self, run: Run) -> u16 {
        let Some(engine) = self.engine() else { return run.pages };
        if engine.home(run.first) != Some(engine.me()) {
            return run.pages;
        }
        let touched = engine.homes_in(run.first..=run.first.extent().last());
        run.iter().zip(touched).take_while(|(page, touched)| *page == touched.page).count() as u16
    }

    /// Returns the pages for which the page cache or processes have a matching permission.
    pub(crate) fn find_mapped(
        &self,
        segments: &RangeInclusive<SegmentId>,
        matches: impl Fn(MapperId, Mode) -> bool,
    ) -> MappedPages {
        let mut found = MappedPages::default();
        let Some(engine) = self.engine() else { return found };
        for view in engine.pages_in(pages_of(segments)) {
            for &(mapper, mode) in view.mappers {
                if mapper == MapperId::FILE && matches(mapper, mode) {
                    found.in_cache.push(view.page);
                } else if mapper == MapperId::VM && matches(mapper, mode) {
                    found.in_processes.push(view.page);
                }
            }
        }
        found
    }
}
