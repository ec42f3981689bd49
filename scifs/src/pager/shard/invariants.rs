//! Checks the rules of `../DESIGN.md` at the end of each critical section, in debug builds only.
//!
//! A section checks the pages that it has touched. A slow sweep covers the others, because frames are also
//! freed without a step of the engine. The cost thus does not depend on how many pages the node has.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use thiserror::Error;

use super::section::FileCache;
use super::{Shard, ShardContext, ShardEnv, violations};
use crate::coherence::{Effect, Engine, MapperId, Mode, PageId, PageView};
use crate::pager::file::{ALL_SEGMENTS, File, Run, generation_of, inode_of, pages_of};
use crate::pager::limits::INVARIANT_SWEEP_PAGES;

const IS_ENABLED: bool = cfg!(debug_assertions);

#[derive(Debug, Error)]
enum BrokenInvariant {
    #[error("a held page has no contents")]
    NoContents,
    #[error("a page can be used although its contents are in the spill file")]
    UnguardedBlock,
    #[error("a spilled page has another mapper or a twin")]
    SpilledInUse,
    #[error("processes can write a shared page that has no twin")]
    NoTwin,
    #[error("a twin has outlived the write access of its mapper")]
    OrphanedTwin,
    #[error("a dirty or flushing page is not kept")]
    DirtyNotKept,
    #[error("the page of a waiting grant is not in memory")]
    GrantWithoutFrame,
    #[error("a supplier can write to a frame that is in use")]
    LandingInUse,
}

/// The pages that a shard checks when its critical section ends.
#[derive(Default)]
pub(super) struct UncheckedPages {
    pages: Vec<PageId>,
    /// The page with which the sweep continues, unless it starts over.
    sweep_from: Option<PageId>,
    sections: usize,
}

impl UncheckedPages {
    pub(super) fn add(&mut self, run: Run) {
        if IS_ENABLED {
            self.pages.extend(run.iter());
        }
    }

    pub(super) fn add_effect(&mut self, effect: &mut Effect) {
        if !IS_ENABLED {
            return;
        }
        match effect {
            Effect::Send { message, .. } if message.body.carries_pages() => {
                self.add(Run::of_message(message))
            }
            _ => self.pages.extend(effect.page_mut().copied()),
        }
    }

    /// Returns the touched pages, and now and then the next pages of the sweep.
    fn take(&mut self, engine: &Engine) -> Vec<PageId> {
        let mut pages = std::mem::take(&mut self.pages);
        self.sections += 1;
        if self.sections.is_multiple_of(INVARIANT_SWEEP_PAGES) {
            let (first, last) = pages_of(&ALL_SEGMENTS).into_inner();
            let mut rest = engine.pages_in(self.sweep_from.unwrap_or(first)..=last).map(|view| view.page);
            pages.extend(rest.by_ref().take(INVARIANT_SWEEP_PAGES));
            self.sweep_from = rest.next();
        }
        pages.dedup();
        pages
    }
}

/// Compares the parts of a shard with each other.
pub(super) struct InvariantCheck<'s, 'a> {
    env: &'a ShardEnv,
    has_twins: &'a AtomicBool,
    shard: &'s mut Shard,
    files: &'s mut FileCache<'a>,
}

impl<'s, 'a> InvariantCheck<'s, 'a> {
    pub(in crate::pager::shard) fn of(context: &'s mut ShardContext<'a>) -> Self {
        Self {
            env: context.env,
            has_twins: &context.env.has_twins[context.index],
            shard: context.shard,
            files: &mut context.files,
        }
    }
}

impl InvariantCheck<'_, '_> {
    pub(super) fn check(&mut self) {
        if !IS_ENABLED {
            return;
        }
        debug_assert_eq!(self.has_twins.load(Ordering::Relaxed), !self.shard.twins.is_empty());
        // A frozen engine has abandoned its transfers and diffs.
        let Some(engine) = self.shard.pages.serving_engine() else {
            self.shard.unchecked.pages.clear();
            return;
        };
        for page in self.shard.unchecked.take(engine) {
            if let Some(view) = engine.page(page)
                && let Some(file) = self.files.get(page).cloned()
                && let Err(broken) = self.check_page(&file, &view)
                && !self.may_be_stale(&file, page)
            {
                // Only the first is reported, because it recurs and causes others.
                self.env.broken_invariant.get_or_init(|| {
                    let report = format!(
                        "broken pager invariant: {broken}; please report this bug: inode {}, page {}, \
                         generation {}; {}",
                        inode_of(page),
                        page.index,
                        generation_of(page),
                        engine.describe(page),
                    );
                    violations::log(&report);
                    report
                });
            }
        }
    }

    /// Returns whether a page is exempt from all rules. Truncations and deletions begin without shard locks,
    /// so this must be asked after the page has been checked.
    fn may_be_stale(&self, file: &Arc<File>, page: PageId) -> bool {
        !file.is_current(page)
            || self.env.dropped.read().contains(page.segment)
            || self.env.files.may_have_forgotten_layout(file.inode())
            || !self.env.files.get(file.inode()).is_some_and(|listed| Arc::ptr_eq(&listed, file))
    }

    fn check_page(&self, file: &File, view: &PageView<'_>) -> Result<(), BrokenInvariant> {
        self.check_place(file, view)?;
        self.check_writes(file, view)?;
        self.check_transfers(view)
    }

    /// Checks that the contents are where their next user will look for them.
    fn check_place(&self, file: &File, view: &PageView<'_>) -> Result<(), BrokenInvariant> {
        let page = view.page;
        if view.state.has_frame() || view.is_retained {
            if file.frames().spilled().get(page).is_some() {
                if !view.is_spilled() {
                    return Err(BrokenInvariant::UnguardedBlock);
                }
            } else if !file.memory().is_resident(page.index.into()) && !file.frames().is_poisoned(page) {
                return Err(BrokenInvariant::NoContents);
            }
        }
        if view.is_spilled() && (view.mappers.len() > 1 || self.shard.twins.contains(page)) {
            return Err(BrokenInvariant::SpilledInUse);
        }
        Ok(())
    }

    /// Checks that stores will reach the other copies and the replicas.
    fn check_writes(&self, file: &File, view: &PageView<'_>) -> Result<(), BrokenInvariant> {
        let page = view.page;
        if self.shard.twins.contains(page) {
            if !self.shard.pages.is_writable(page) {
                return Err(BrokenInvariant::OrphanedTwin);
            }
        } else if view.mappers.contains(&(MapperId::VM, Mode::Write))
            && self.shard.pages.needs_twin(page)
            && !file.frames().is_poisoned(page)
        {
            return Err(BrokenInvariant::NoTwin);
        }
        // The gate knows only indexes, so in a later generation it may mean the page's truncated predecessor.
        if !view.is_kept
            && generation_of(page) == 0
            && file.is_replicated()
            && self.env.writes.is_unflushed(file.inode(), page.index)
        {
            return Err(BrokenInvariant::DirtyNotKept);
        }
        Ok(())
    }

    /// Checks the frames that a NIC is about to read or write.
    fn check_transfers(&self, view: &PageView<'_>) -> Result<(), BrokenInvariant> {
        let run = Run::single(view.page);
        let is_in_memory = view.state.has_frame() && !view.is_spilled();
        if !is_in_memory && self.shard.outbox.granted_runs().any(|granted| granted.overlaps(run)) {
            return Err(BrokenInvariant::GrantWithoutFrame);
        }
        if view.state.has_frame() && self.shard.landings.is_any_open(run) {
            return Err(BrokenInvariant::LandingInUse);
        }
        Ok(())
    }
}
