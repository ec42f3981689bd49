//! Pages that the kernel's cache gets before it asks for them. It asks for each page that a program touches in a mapping, one at a time,
//! and the program waits each time; for who goes through a mapping in order, what follows is there already.
//!
//! Only for files that nobody on this node writes: of others the kernel's copies would have to be the only ones.

use std::sync::Arc;

use scios::limits::PAGE_BYTES;

use super::access::Waiting;
use super::file::File;
use super::kernel_cache::ForKernel;
use super::layout::inode_of;
use super::limits::{GIVEN_PAGES_MAX, GIVEN_PAGES_MIN};
use super::pages::Pages;
use super::shard::number_of;
use super::turn::{After, Turn};
use crate::coherence::{Fault, Input, MapperId, Mode, PageId};

impl Pages {
    /// Gives the kernel what follows `page`, as far as it is here and the engine lets it. It waits for the kernel, and that for who reads one of these
    /// pages. So not all workers may do it at once, and no thread that messages come to: they may be what the reader waits for.
    pub(super) fn give_ahead(self: &Arc<Self>, file: &Arc<File>, page: u32, pages: u32) {
        if file.has_writers() {
            return;
        }
        if !self.cache.is_worker() {
            return self.cache.leave_to_workers();
        }
        let Some(permit) = self.revoker.permit() else { return };
        let mut after = After::default();
        file.take_here(|| {
            self.cache.give(file.inode(), &mut || self.grant_ahead(file, page, pages, &mut after));
        });
        drop(permit);
        self.finish(after);
    }

    fn grant_ahead(&self, file: &Arc<File>, page: u32, pages: u32, after: &mut After) -> Option<ForKernel> {
        // A page that the file ends in would make it longer in the kernel's eyes.
        let whole = u32::try_from(file.size() / PAGE_BYTES as u64).unwrap_or(u32::MAX);
        let last = page.saturating_add(pages.min(GIVEN_PAGES_MAX)).min(whole.checked_sub(1)?);
        let first = page.checked_add(1).filter(|first| *first <= last)?;
        let (first, count) = file.chunk(first, last);
        // They may be cut off while the kernel takes them: then it must not get what comes into their frames.
        let kept = self.memory().hold();
        let granted = self.turn(number_of(first.extent()), after, |turn| {
            let given = if turn.pages.gate.is_open() { turn.grant_ahead(file, first, count) } else { 0 };
            Some((given, file.gather(first, given as u16, &turn.pages.zeros)?))
                .filter(|(given, _)| *given > 0)
        });
        let (given, frames) = granted.flatten()?;
        file.ahead.lock().got(page, given + 1);
        Some(ForKernel {
            offset: u64::from(first.index) * PAGE_BYTES as u64,
            frames: frames.into_vec(),
            _kept: kept,
        })
    }
}

impl Turn<'_> {
    /// Has the engine let the kernel read pages that are here. Returns how many.
    fn grant_ahead(&mut self, file: &Arc<File>, first: PageId, count: u32) -> u32 {
        let pages = || (0..count).map_while(|n| first.ahead(n));
        let is_here = |page: &PageId| {
            self.engine().is_some_and(|engine| engine.is_open(*page, MapperId::FILE, Mode::Read))
                && !self.shard.dropping.contains_key(page)
                && file.is_current(*page)
                // Nothing holds its frame while it is copied, and programs take theirs along.
                && !self.pages.programs.have(inode_of(*page), page.index)
        };
        let here = pages().take_while(is_here).count();
        if here < GIVEN_PAGES_MIN || file.has_writers() {
            return 0;
        }
        for page in pages().take(here) {
            let token = self.shard.waiting.put(Waiting::Nobody);
            let (mapper, mode) = (MapperId::FILE, Mode::Read);
            self.input(Input::Fault(Fault { page, mapper, mode, fresh: false, run: 1, token }));
        }
        self.pages.metrics.pages_given.add(here as u64);
        here as u32
    }
}
