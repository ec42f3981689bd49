//! Serves direct reads and writes, and readahead, under the shard lock (`MapperId::DIRECT`).

use std::sync::Arc;

use super::ShardContext;
use crate::coherence::{Fault, Input, MapperId, Mode, PageId, PageState, PageView};
use crate::pager::error::PagerError;
use crate::pager::file::{Run, message_runs};
use crate::pager::request::{Access, PageRequest};

impl ShardContext<'_> {
    /// Copies the pages of `run` that are accessible now, and requests the others.
    pub(crate) fn start_access(&mut self, access: &Arc<Access>, run: Run) {
        self.activate(run);
        let mut missing = Vec::new();
        for page in run.iter() {
            let Some(engine) = self.serving_engine() else {
                access.fail(PagerError::MembershipEnded);
                self.deferred.finish_part(access);
                continue;
            };
            if engine.is_accessible(page, access.mapper(), access.mode) {
                self.copy_page(page, access);
            } else if !access.file.is_current(page)
                || !access.file.memory().is_resident(u64::from(page.index))
            {
                self.deferred.access_retries.push((Arc::clone(access), page.index));
            } else {
                missing.push(page);
            }
        }
        message_runs(&missing).for_each(|run| self.fault_run(run, access));
    }

    /// Submits one fault per page in a single step, so that one message requests them all.
    fn fault_run(&mut self, run: Run, access: &Arc<Access>) {
        self.env.metrics.faults.add(run.pages.into());
        let fault = |page: PageId| Fault {
            page,
            consistency: self.consistency(Run::single(page), access.mode).0,
            mapper: access.mapper(),
            mode: access.mode,
            overwrite: access.covers(page.index) && !access.is_aborted(),
            keep: access.keeps(),
            run: 1,
            token: self.shard.waiting.put(Some(PageRequest::Access(Arc::clone(access), page.index))),
        };
        let faults = run.iter().map(fault).collect();
        self.input(Input::Faults(faults));
        self.deferred.flush_acks |= !self.shard.invalidating.is_empty();
    }

    /// Performs one page of an access that the engine has permitted.
    pub(super) fn copy_page(&mut self, page: PageId, access: &Arc<Access>) {
        let file = &access.file;
        if access.keeps() {
            self.keep(page);
        } else if (access.mode, access.mapper()) == (Mode::Write, MapperId::DIRECT) {
            self.on_write(page);
        }
        // For a full overwrite, the engine grants a lost page as zeros. They must not outlive a failed write.
        let must_overwrite =
            access.covers(page.index) && (file.is_poisoned(page) || self.zeroed == Some(page));
        if must_overwrite {
            file.clear_poison(page);
        }
        let copied = match self.unchanged_payload(page).filter(|_| access.mode == Mode::Read) {
            Some(bytes) => file.with_frame(page, |_| access.read_from(page.index, bytes).map(|()| true)),
            None => file.with_frame(page, |frame| access.copy(page.index, frame)),
        };
        if must_overwrite && copied != Some(true) {
            file.poison(page);
        }
        self.zeroed = None;
        match copied {
            Some(_) => self.deferred.finish_part(access),
            None if file.is_current(page) => {
                self.deferred.fail(PageRequest::Access(Arc::clone(access), page.index), PagerError::BadFrame);
            }
            None => self.deferred.access_retries.push((Arc::clone(access), page.index)),
        }
    }

    /// Counts the leading pages that are not holes. Only the home knows, so other nodes return `count`.
    pub(crate) fn leading_data_pages(&self, first: PageId, count: u32) -> u32 {
        let Some(engine) = self.engine().filter(|engine| engine.home(first) == Some(engine.me())) else {
            return count;
        };
        let touched = engine.homes_in(first..=first.extent().last()).map(|touched| touched.page.index);
        touched.zip(first.index..).take_while(|(touched, page)| touched == page).take(count as usize).count()
            as u32
    }

    /// Requests the pages of `run` that are neither held nor in flight.
    pub(crate) fn read_ahead(&mut self, run: Run, mode: Mode) {
        let Some(engine) = self.serving_engine() else { return };
        // Replace backups and load spilled pages. For a writer, also upgrade shared pages, unless that would
        // need a page cache invalidation.
        let may_be_upgraded = |known: &PageView<'_>| {
            (mode == Mode::Write && known.state == PageState::Shared
                || known.is_kept && known.is_retained
                || known.is_spilled())
                && !known.busy
                && known.mappers.iter().all(|(mapper, _)| !mapper.has_private_copy())
        };
        let (first, count) = (run.first, u32::from(run.pages));
        let last = first.offset_in_extent(count.saturating_sub(1)).unwrap_or(first.extent().last());
        let known = engine.pages_in(first..=last).filter(|known| !may_be_upgraded(known));
        let mut known = known.map(|known| known.page).peekable();
        let missing: Vec<_> = run.iter().filter(|page| known.next_if_eq(page).is_none()).collect();
        drop(known);
        for run in message_runs(&missing) {
            self.env.metrics.readahead_pages.add(run.pages.into());
            self.speculative_fault(run, MapperId::PREFETCH, mode);
        }
    }
}
