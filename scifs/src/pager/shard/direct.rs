//! Serves direct reads and writes (`MapperId::DIRECT`) and readahead (`MapperId::PREFETCH`), under the shard
//! lock.

use std::sync::Arc;

use super::ShardContext;
use crate::coherence::{
    Engine, Fault, Input, MapperId, Mode, PageId, PageState, PageView, ReadAhead, Wanted,
};
use crate::pager::error::PagerError;
use crate::pager::file::{Run, coalesce, message_runs};
use crate::pager::request::Access;

/// Passes reads, writes and readahead to the engine, and copies their data.
pub(crate) struct DirectAccesses<'s, 'a> {
    context: &'s mut ShardContext<'a>,
}

impl<'s, 'a> DirectAccesses<'s, 'a> {
    pub(in crate::pager::shard) fn of(context: &'s mut ShardContext<'a>) -> Self {
        Self { context }
    }

    /// Copies the pages of `run` that are accessible now, and requests the others.
    pub(crate) fn start_access(&mut self, access: &Arc<Access>, run: Run) {
        self.context.shard.inactive.on_access(run);
        let mut missing = Vec::new();
        for page in run.iter() {
            if let Err(error) = self.context.check_servable(&access.file) {
                self.context.deferred.fail(access.part(page.index), error);
            } else if self.context.shard.pages.is_accessible(page, access.mapper(), access.mode()) {
                self.copy_page(page, access);
            } else if access.file.frames().is_reserved(page) {
                missing.push(page);
            } else {
                self.context.deferred.retries.push(access.part(page.index));
            }
        }
        for run in message_runs(&missing) {
            self.fault_run(run, access);
        }
    }

    /// Submits one fault per page in a single step, so that one message requests them all.
    fn fault_run(&mut self, run: Run, access: &Arc<Access>) {
        self.context.env.metrics.faults.add(run.pages.into());
        let mut faults = Vec::with_capacity(run.pages.into());
        for page in run.iter() {
            faults.push(Fault {
                page,
                consistency: self
                    .context
                    .twins()
                    .consistency_run(Run::single(page), access.mode())
                    .consistency,
                mapper: access.mapper(),
                mode: access.mode(),
                // An aborted access has no data left with which to replace the old contents.
                overwrite: access.covers(page.index) && !access.is_aborted(),
                keep: access.fetches_replicas(),
                run: 1,
                token: self.context.shard.pending.insert(access.part(page.index)),
            });
        }
        self.context.input(Input::Faults(faults));
        self.context.deferred.flush_acks |= self.context.shard.revocations.is_invalidating_any();
    }

    /// Performs one page of an access that the engine has permitted.
    pub(super) fn copy_page(&mut self, page: PageId, access: &Arc<Access>) {
        if access.fetches_replicas() {
            self.context.shard.pages.keep(page);
        } else if access.mode() == Mode::Write && access.mapper() == MapperId::DIRECT {
            self.context.writes().on_write(page);
        }
        let frames = access.file.frames();
        // For a full overwrite, the engine grants a lost page as zeros. They must not outlive a failed write.
        let was_zeroed = self.context.arrival.take_zeroed(page);
        let must_overwrite = access.covers(page.index) && (was_zeroed || frames.is_poisoned(page));
        if must_overwrite {
            frames.clear_poison(page);
        }
        let copied = frames.with_frame(page, |frame| access.copy(page.index, frame));
        if must_overwrite && copied != Some(true) {
            frames.poison(page);
        }
        if copied.is_some() {
            self.context.deferred.finish_part(access);
        } else if access.file.is_current(page) {
            self.context.deferred.fail(access.part(page.index), PagerError::BadFrame);
        } else {
            self.context.deferred.retries.push(access.part(page.index));
        }
    }

    /// Requests the pages of `run` that are neither usable nor in flight.
    pub(crate) fn read_ahead(&mut self, run: Run, mode: Mode, wanted: Wanted) {
        // The run was chosen without the shard lock, so the engine may have forgotten its segment since.
        if self.context.messages().is_obsolete(run.first) {
            return;
        }
        let Some(engine) = self.context.shard.pages.serving_engine() else { return };
        for run in coalesce(pages_to_read_ahead(engine, run, mode)) {
            self.context.env.metrics.readahead_pages.add(run.pages.into());
            // One input has one consistency model, so pinned pages split the run.
            let mut rest = Some(run);
            while let Some(run) = rest {
                let part = self.context.twins().consistency_run(run, mode);
                // A guess earns no updates. The page gets its credit when it is mapped.
                let consistency = part.consistency.without_credit();
                let request = ReadAhead { page: run.first, run: part.pages, mode, consistency, wanted };
                self.context.input(Input::ReadAhead(request));
                rest = run.skip(part.pages);
            }
        }
    }
}

fn pages_to_read_ahead(engine: &Engine, run: Run, mode: Mode) -> Vec<PageId> {
    let Some(last) = run.last() else { return Vec::new() };
    // One range scan is cheaper than a lookup per page.
    let mut known = engine.pages_in(run.first..=last).peekable();
    let mut wanted = Vec::new();
    for page in run.iter() {
        let view = known.next_if(|view| view.page == page);
        if view.is_none_or(|view| benefits_from_fault(&view, mode)) {
            wanted.push(page);
        }
    }
    wanted
}

/// Returns whether a page that this node knows would still make an access wait.
fn benefits_from_fault(view: &PageView<'_>, mode: Mode) -> bool {
    let needs_upgrade = mode == Mode::Write && view.state == PageState::Shared;
    let is_backup = view.is_kept && view.is_retained;
    // A page cache invalidation is too expensive for a guess.
    let is_cached = view.mappers.iter().any(|(mapper, _)| mapper.has_private_copy());
    (needs_upgrade || is_backup || view.is_spilled()) && !view.busy && !is_cached
}
