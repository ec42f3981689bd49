//! Applies an input to a run of pages with one transition for each part whose pages are in the same state.
//!
//! The roles are written for single pages. For a uniform part, they handle its first page. The other pages
//! then get copies of its new state and of its effects. That equals handling each page in turn, because a
//! transition depends only on the state of its own page and on that of the extent.

use super::roles::Roles;
use crate::coherence::context::{Context, mutant};
use crate::coherence::effects::Effects;
use crate::coherence::ids::{ExtentId, PageId};
use crate::coherence::input::Effect;

/// Handles one page of an input.
type Action<'a> = &'a dyn Fn(&mut Roles, &mut Context, PageId);

impl Roles {
    /// Applies `action` to `pages` pages from `first`, but not beyond the end of its extent.
    pub(super) fn for_each_page(&mut self, cx: &mut Context, first: PageId, pages: u16, action: Action<'_>) {
        let mut done = 0;
        while done < pages
            && let Some(page) = first.offset_in_extent(done.into())
        {
            // Earlier messages to this node may still change the pages.
            self.settle(cx);
            let length = if pages - done > 1 { self.uniform_pages(cx, page).min(pages - done) } else { 1 };
            if length > 1 {
                self.apply_to_uniform_run(cx, page, length, action);
            } else {
                action(self, cx, page);
            }
            done += length;
        }
    }

    /// Completes a step.
    pub(super) fn finish(&mut self, cx: &mut Context) {
        self.settle(cx);
        cx.send_trailing();
        self.holder.merge_changed();
        self.home.directory_mut().merge_changed();
    }

    /// Does the work that the roles of this node have left for each other.
    fn settle(&mut self, cx: &mut Context) {
        self.drain_loopback(cx);
        while !cx.found_homes.is_empty() {
            for extent in std::mem::take(&mut cx.found_homes) {
                self.send_waiting_requests(cx, extent);
            }
            self.drain_loopback(cx);
        }
    }

    /// Sends the requests that were waiting for the lookup of an extent's home.
    fn send_waiting_requests(&mut self, cx: &mut Context, extent: ExtentId) {
        let waiting: Vec<_> = self.holder.active_pages().range(extent.pages()).collect();
        for run in waiting.chunk_by(|page, next| page.index + 1 == next.index) {
            self.for_each_page(cx, run[0], run.len() as u16, &|roles, cx, page| {
                roles.holder_handler().advance(cx, page);
            });
        }
    }

    /// Counts the pages from `first` that any input would change alike.
    fn uniform_pages(&self, cx: &Context, first: PageId) -> u16 {
        // The first request in an extent starts the lookup of its home, and in recovery its rebuild.
        let changes_extent = self.extents.get(first.extent()).is_none() || self.home.is_recovering();
        if changes_extent || !cx.combines_runs {
            return 1;
        }
        let copies = self.holder.uniform_pages(first);
        let entries = self.home.directory().uniform_pages(first);
        if mutant!(cx.env, CombineUnlikeEntries) {
            return copies;
        }
        if mutant!(cx.env, CombineUnlikeCopies) {
            return entries;
        }
        copies.min(entries)
    }

    fn apply_to_uniform_run(&mut self, cx: &mut Context, first: PageId, pages: u16, action: Action<'_>) {
        let mut effects = Effects::default();
        let first_cx = &mut Context::new(cx.env, cx.now, &mut effects);
        action(self, first_cx, first);
        self.drain_loopback(first_cx);
        first_cx.send_trailing();

        self.holder.copy_first(first, pages);
        self.home.directory_mut().copy_first(first, pages);
        for effect in effects {
            emit_for_run(cx, effect, first, pages);
        }
    }
}

/// Emits an effect for the first page of a run, and the same for its other pages.
fn emit_for_run(cx: &mut Context, mut effect: Effect, first: PageId, pages: u16) {
    if let Effect::Send { to, message } = effect {
        return cx.send_run(to, first, pages, message.body);
    }
    for page in first.run(pages) {
        let Some(target) = effect.page_mut() else { return cx.emit(effect) };
        *target = page;
        cx.emit(effect.clone());
    }
}
