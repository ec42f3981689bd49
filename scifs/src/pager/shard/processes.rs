//! Maps and unmaps pages for processes on the fast path, under the shard lock (`MapperId::VM`).
//!
//! The engine treats all local processes as one mapper. They share each frame, so the hardware keeps them
//! coherent with each other.

use std::sync::Arc;

use super::arrival::Arrival;
use super::page_states::PageStates;
use super::revocations::Revocations;
use super::section::{Clock, FileCache, FollowUps};
use super::snapshot::ShardSnapshot;
use super::twins::Twins;
use super::{DeferredActions, ProcessRevocation, ShardContext, ShardEnv};
use crate::coherence::{Input, MapperId, Mode, PageId};
use crate::failpoint::{self, Step};
use crate::pager::error::PagerError;
use crate::pager::file::{Run, inode_of};
use crate::pager::mutation::Mutation;
use crate::pager::request::{MapGrant, PageRequest, ProcessFault};

/// A fault whose page the engine has granted, but which is not mapped yet.
pub(super) struct GrantedFault {
    page: PageId,
    fault: ProcessFault,
}

/// How many neighbours of a faulting page are mapped with it.
#[derive(Clone, Copy, Default)]
struct Neighbours {
    before: u32,
    after: u32,
}

pub(super) struct ProcessHandler<'s, 'a> {
    env: &'a ShardEnv,
    pages: &'s PageStates,
    snapshot: &'s ShardSnapshot,
    twins: &'s Twins,
    clock: &'s Clock<'a>,
    files: &'s mut FileCache<'a>,
    arrival: &'s mut Arrival<'a>,
    revocations: &'s mut Revocations,
    fault_arounds: &'s mut Vec<GrantedFault>,
    follow_ups: &'s mut FollowUps,
    deferred: &'s mut DeferredActions,
}

/// Passes the faults and revocations of processes to the engine.
pub(crate) struct ProcessRequests<'s, 'a> {
    context: &'s mut ShardContext<'a>,
}

impl<'s, 'a> ProcessRequests<'s, 'a> {
    pub(in crate::pager::shard) fn of(context: &'s mut ShardContext<'a>) -> Self {
        Self { context }
    }

    pub(crate) fn start_process_fault(&mut self, page: PageId, fault: ProcessFault) {
        if let Err(error) = self.context.check_servable(&fault.file) {
            (fault.done)(Err(error));
            return;
        }
        let pages = &self.context.shard.pages;
        fault.file.frames().expose(page, 1, !pages.has_data(page));
        if pages.is_accessible(page, MapperId::VM, fault.mode) {
            self.register_mapping(Run::single(page), fault.mode);
            self.map_with_fault_around(page, fault);
        } else if fault.file.frames().is_reserved(page) {
            self.context.fault(page, MapperId::VM, fault.mode, PageRequest::Process(fault));
        } else {
            self.context.deferred.retries.push(PageRequest::Process(fault));
        }
    }

    /// Registers processes as a mapper of pages that this node already holds in `mode`.
    fn register_mapping(&mut self, run: Run, mode: Mode) {
        let Some(engine) = self.context.engine() else { return };
        let registered = engine.mapped_run(run.first, run.pages.into(), MapperId::VM, |held| held >= mode);
        if registered < u32::from(run.pages) {
            self.context.speculative_fault(run, MapperId::VM, mode);
        }
    }

    pub(super) fn complete_fault_arounds(&mut self) {
        for GrantedFault { page, fault } in std::mem::take(&mut self.context.fault_arounds) {
            self.map_with_fault_around(page, fault);
        }
    }

    /// Maps a granted page together with the neighbours that are available locally.
    fn map_with_fault_around(&mut self, page: PageId, fault: ProcessFault) {
        let after = self.register_following(page, &fault);
        fault.file.readahead().on_mapped(fault.range.page, 1 + after);
        let before = self.register_preceding(page, &fault);
        self.context.processes().map(page, fault, Mode::Write, Neighbours { before, after });
    }

    /// Registers processes as a mapper of the pages after `page`. Returns how many can be mapped with it.
    fn register_following(&mut self, page: PageId, fault: &ProcessFault) -> u32 {
        let Some(mode) = self.context.shard.pages.process_mode(page) else { return 0 };
        let Some(next) = page.offset_in_extent(1) else { return 0 };
        let limits = fault.limits();
        let mappable =
            self.context.processes().mappable_pages(next, limits.pages_max.max(limits.shared_max) - 1, fault);
        let wanted = mappable.min(limits.pages_max - 1);
        if wanted > 0 {
            self.register_mapping(Run { first: next, pages: wanted as u16 }, fault.mode);
        }
        // Include pages that other processes map, as long as their permission equals that of the first.
        self.context
            .engine()
            .map_or(0, |engine| engine.mapped_run(next, mappable, MapperId::VM, |held| held == mode))
    }

    /// Registers processes as a mapper of the expected pages before `page`. Returns how many can be mapped
    /// with it.
    fn register_preceding(&mut self, page: PageId, fault: &ProcessFault) -> u32 {
        let Some(expected) = &fault.expected else { return 0 };
        if self.context.shard.pages.process_mode(page) != Some(fault.mode) {
            return 0;
        }
        let start = expected.start.max(page.extent().first().index);
        let preceding = || (start..page.index).rev().map(|index| PageId { index, ..page });
        let handler = self.context.processes();
        let is_mappable = |page: &PageId| {
            fault.file.page(page.index) == *page && handler.mappable_pages(*page, 1, fault) == 1
        };
        let mappable = preceding().take_while(is_mappable).count();
        if mappable == 0 {
            return 0;
        }
        let first = PageId { index: page.index - mappable as u32, ..page };
        self.register_mapping(Run { first, pages: mappable as u16 }, fault.mode);
        let is_registered = |page: &PageId| self.context.shard.pages.process_mode(*page) == Some(fault.mode);
        preceding().take(mappable).take_while(is_registered).count() as u32
    }

    /// Reports a finished revocation to the engine and allows the pages to be mapped again.
    pub(crate) fn finish_unmap(&mut self, run: Run, left: Option<Mode>) {
        self.context.shard.revocations.finish(run, MapperId::VM);
        let was_writable = self.context.shard.pages.process_mode(run.first) == Some(Mode::Write);
        self.context.input(Input::Released { page: run.first, run: run.pages, mapper: MapperId::VM, left });
        if was_writable && let Some(file) = self.context.files.get(run.first).cloned() {
            self.context.turns().note_if_surrendered(&file, run);
        }
    }
}

impl<'s, 'a> ProcessHandler<'s, 'a> {
    pub(in crate::pager::shard) fn of(context: &'s mut ShardContext<'a>) -> Self {
        Self {
            env: context.env,
            pages: &context.shard.pages,
            snapshot: &context.shard.snapshot,
            twins: &context.shard.twins,
            clock: &context.clock,
            files: &mut context.files,
            arrival: &mut context.arrival,
            revocations: &mut context.shard.revocations,
            fault_arounds: &mut context.fault_arounds,
            follow_ups: &mut context.follow_ups,
            deferred: context.deferred,
        }
    }
}

impl ProcessHandler<'_, '_> {
    /// Counts the leading pages that can be mapped without waiting.
    fn mappable_pages(&self, first: PageId, pages: u32, fault: &ProcessFault) -> u32 {
        if fault.mode == Mode::Write && self.snapshot.is_protecting() {
            return 0;
        }
        let Some(engine) = self.pages.engine() else { return 0 };
        let accessible = engine.accessible_run(first, pages, MapperId::VM, fault.mode);
        let frames = fault.file.frames();
        let mut current = 0;
        frames.while_current(first, accessible, |pages| current = pages);
        if !self.revocations.is_unmapping_any() && !frames.has_poisoned_pages() {
            return current;
        }
        let is_usable = |page: &PageId| !self.revocations.is_unmapping(*page) && !frames.is_poisoned(*page);
        Run { first, pages: current as u16 }.iter().take_while(is_usable).count() as u32
    }

    /// Completes a fault that the engine has granted. Fault-around waits until the end of the step, when the
    /// other pages of the same message are in their frames.
    pub(super) fn complete_fault(&mut self, page: PageId, fault: ProcessFault) {
        if fault.range.pages_max > 1 || fault.expected.as_ref().is_some_and(|expected| expected.len() > 1) {
            self.fault_arounds.push(GrantedFault { page, fault });
        } else {
            self.map_during_step(page, fault);
        }
    }

    /// Maps a page with no more access than its fault needs. The engine may already count processes as
    /// writers because of a later effect of this step, which has yet to copy the page for a twin or a snapshot.
    fn map_during_step(&mut self, page: PageId, fault: ProcessFault) {
        let mode_max =
            if self.env.mutated.by(Mutation::WritableBeforeTwin) { Mode::Write } else { fault.mode };
        self.map(page, fault, mode_max, Neighbours::default());
    }

    fn map(&mut self, page: PageId, fault: ProcessFault, mode_max: Mode, neighbours: Neighbours) {
        let Neighbours { before, after } = neighbours;
        // Registering the neighbouring pages may have revoked this one.
        let Some(mode) = self.pages.process_mode(page) else {
            self.deferred.retries.push(PageRequest::Process(fault));
            return;
        };
        let mode = mode.min(mode_max);
        if self.revocations.is_unmapping(page) {
            (fault.done)(Err(PagerError::Busy));
            return;
        }
        let first = PageId { index: page.index - before, ..page };
        let pages = before + 1 + after;
        // Only a single page can be created and mapped in one call.
        if pages > 1 {
            self.arrival.store_postponed(self.files);
        }
        let file = Arc::clone(&fault.file);
        // Reclaim may have moved the page to the pool while the fault was waiting.
        file.frames().expose(first, pages, self.arrival.postponed(page).is_some());
        if file.frames().is_poisoned(page) {
            (fault.done)(Err(PagerError::BadFrame));
            return;
        }

        let now = self.clock.now();
        let mut unserved = Some(fault);
        // Keep the layout locked, so that the frame cannot pass to a newer page before it is mapped.
        file.frames().while_current(first, pages, |current| {
            if current > before
                && let Some(fault) = unserved.take()
            {
                debug_assert!(
                    mode == Mode::Read || self.is_ready_for_stores(page),
                    "{page:?} is writable too early"
                );
                self.env.metrics.record_fault(now.since(fault.started_at), fault.local);
                (fault.done)(Ok(MapGrant {
                    mode,
                    pages: current - before,
                    pages_before: before,
                    arrived: self.arrival.take_postponed(&file, page),
                    local: fault.local,
                }));
            }
        });
        // A truncation has made the page stale.
        if let Some(fault) = unserved {
            self.follow_ups.released(page, MapperId::VM, None);
            self.deferred.retries.push(PageRequest::Process(fault));
        }
    }

    /// Returns whether the page has been copied for everything that needs its contents before a store.
    fn is_ready_for_stores(&self, page: PageId) -> bool {
        // The failpoint omits twins in order to test the check at the end of the critical section.
        let lacks_twin =
            self.pages.needs_twin(page) && !self.twins.contains(page) && !failpoint::fails(Step::Twin);
        !lacks_twin && !self.snapshot.needs(page)
    }

    /// Starts reducing the permission of processes to `left`.
    pub(super) fn revoke(&mut self, page: PageId, left: Option<Mode>) {
        // Grants that precede this revocation must take effect before it.
        for granted in std::mem::take(self.fault_arounds) {
            self.map_during_step(granted.page, granted.fault);
        }
        if !self.env.processes.may_be_mapped(inode_of(page), page.index) {
            self.follow_ups.released(page, MapperId::VM, left);
            return;
        }
        // If a revocation is already running, its thread will report the release.
        if self.revocations.claim(page, MapperId::VM) {
            let is_writable = self.pages.process_mode(page) == Some(Mode::Write);
            self.deferred.process_revocations.push(ProcessRevocation { page, left, is_writable });
        }
    }
}
