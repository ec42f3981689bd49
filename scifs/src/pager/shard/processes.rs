//! Maps and unmaps pages for processes on the fast path, under the shard lock (`MapperId::VM`).
//!
//! The engine treats all local processes as one mapper. They share each frame, so the hardware keeps them
//! coherent with each other.

use std::sync::Arc;

use scios::limits::PAGE_BYTES;

use super::{ProcessRevocation, ShardContext};
use crate::coherence::{Effect, Engine, Input, MapperId, Mode, PageId, PageState};
use crate::pager::error::PagerError;
use crate::pager::file::{Run, inode_of};
use crate::pager::limits::PUNCH_PAGES_MAX;
use crate::pager::request::{FaultRange, MapGrant, PageRequest, ProcessFault, ReceivedPage};

/// Where the contents of a page go when it is unmapped, which takes its frame out of the memfd.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UnmapTo {
    /// The page is about to be mapped again.
    Memfd,
    /// The page may be about to be sent. Otherwise it returns to the memfd.
    Staging,
    /// The page will probably be evicted later. The kernel then has no frame to allocate and free.
    Pool,
}

impl ShardContext<'_> {
    /// Returns the permission that processes hold for a page.
    pub(crate) fn process_mode(&self, page: PageId) -> Option<Mode> {
        self.mode_of(page, MapperId::VM)
    }

    pub(super) fn mode_of(&self, page: PageId, mapper: MapperId) -> Option<Mode> {
        let view = self.engine()?.page(page)?;
        view.mappers.iter().find(|(other, _)| *other == mapper).map(|(_, mode)| *mode)
    }

    pub(crate) fn start_process_fault(&mut self, page: PageId, fault: ProcessFault) {
        let Some(engine) = self.serving_engine() else {
            return (fault.done)(Err(PagerError::MembershipEnded));
        };
        let has_data = engine.page(page).is_some_and(|held| held.state.has_frame() || held.is_retained);
        fault.file.expose(page, 1, !has_data);
        if engine.is_accessible(page, MapperId::VM, fault.mode) {
            self.register_mapping(page, 1, fault.mode);
            return self.map_with_fault_around(page, fault);
        }
        if !fault.file.is_current(page) || !fault.file.memory().is_resident(u64::from(page.index)) {
            return self.deferred.process_retries.push(fault);
        }
        self.fault(page, MapperId::VM, fault.mode, PageRequest::Process(fault));
    }

    /// Registers processes as a mapper of pages that this node already holds in `mode`.
    fn register_mapping(&mut self, page: PageId, run: u16, mode: Mode) {
        let mapped = |engine: &Engine| engine.mapped_run(page, run.into(), MapperId::VM, |held| held >= mode);
        if self.engine().is_some_and(|engine| mapped(engine) < u32::from(run)) {
            self.speculative_fault(Run { first: page, pages: run }, MapperId::VM, mode);
        }
    }

    /// Maps a granted page together with the following pages that are available locally.
    fn map_with_fault_around(&mut self, page: PageId, fault: ProcessFault) {
        let mode = self.process_mode(page);
        let FaultRange { pages_max, shared_max, .. } = fault.range;
        let (pages_max, shared_max) = match &fault.expected {
            Some(expected) => (expected.end.saturating_sub(page.index).max(1), 1),
            None => (pages_max, shared_max),
        };
        let mut pages = 1;
        if let (Some(next), Some(mode)) = (page.offset_in_extent(1), mode) {
            let mappable = self.mappable_pages(next, pages_max.max(shared_max) - 1, &fault);
            let extra = mappable.min(pages_max - 1);
            if extra > 0 {
                self.register_mapping(next, extra as u16, fault.mode);
            }
            // Include pages that other processes map, as long as their permission equals that of the first.
            let same_mode =
                |engine: &Engine| engine.mapped_run(next, mappable, MapperId::VM, |held| held == mode);
            pages += self.engine().map_or(0, same_mode);
        }
        fault.file.readahead().on_mapped(fault.range.page, pages);
        let before = self.register_preceding(page, &fault);
        self.map(page, fault, before, pages);
    }

    /// Registers processes as a mapper of the expected pages directly before `page`. Returns their number.
    fn register_preceding(&mut self, page: PageId, fault: &ProcessFault) -> u32 {
        let Some(expected) = fault.expected.as_ref().filter(|_| self.process_mode(page) == Some(fault.mode))
        else {
            return 0;
        };
        let preceding = || {
            (expected.start.max(page.extent().first().index)..page.index)
                .rev()
                .map(|index| PageId { index, ..page })
        };
        let is_mappable =
            |page: &PageId| fault.file.page(page.index) == *page && self.mappable_pages(*page, 1, fault) == 1;
        let Some(first) = preceding().take_while(is_mappable).last() else { return 0 };
        self.register_mapping(first, (page.index - first.index) as u16, fault.mode);
        preceding().take_while(|page| *page >= first && self.process_mode(*page) == Some(fault.mode)).count()
            as u32
    }

    /// Counts the leading pages that can be mapped without waiting.
    fn mappable_pages(&self, first: PageId, pages: u32, fault: &ProcessFault) -> u32 {
        if fault.mode == Mode::Write && self.shard.tracking.is_protecting() {
            return 0;
        }
        let open = |engine: &Engine| engine.accessible_run(first, pages, MapperId::VM, fault.mode);
        let (open, mut current) = (self.engine().map_or(0, open), 0);
        fault.file.while_current(first, open, |pages| current = pages);
        let is_blocked = |n: &u32| {
            first
                .offset_in_extent(*n)
                .is_none_or(|page| self.shard.unmapping.contains(&page) || fault.file.is_poisoned(page))
        };
        if self.shard.unmapping.is_empty() && !fault.file.has_poisoned_pages() {
            current
        } else {
            (0..current).find(is_blocked).unwrap_or(current)
        }
    }

    /// Completes a fault that the engine has granted. Fault-around waits until the end of the step, when the
    /// other pages of the same message are in their frames.
    pub(super) fn complete_process_fault(&mut self, page: PageId, fault: ProcessFault) {
        if fault.range.pages_max > 1 || fault.expected.as_ref().is_some_and(|expected| expected.len() > 1) {
            self.fault_arounds.push((page, fault));
        } else {
            self.map(page, fault, 0, 1);
        }
    }

    pub(super) fn complete_fault_arounds(&mut self) {
        for (page, fault) in std::mem::take(&mut self.fault_arounds) {
            self.map_with_fault_around(page, fault);
        }
    }

    fn map(&mut self, page: PageId, fault: ProcessFault, before: u32, pages: u32) {
        // Registering the neighbouring pages may have revoked this one.
        let Some(mode) = self.process_mode(page) else { return self.deferred.process_retries.push(fault) };
        if self.shard.unmapping.contains(&page) {
            return (fault.done)(Err(PagerError::Busy));
        }
        let first = PageId { index: page.index - before, ..page };
        if before + pages > 1 {
            self.store_received_page();
        }
        // Reclaim may have moved the page to the pool while the fault was waiting.
        fault.file.expose(first, before + pages, self.unstored.is_some_and(|(unstored, _)| unstored == page));
        if fault.file.is_poisoned(page) {
            return (fault.done)(Err(PagerError::BadFrame));
        }
        let (file, mut fault) = (Arc::clone(&fault.file), Some(fault));
        let now = self.now();
        // Keep the layout locked, so that the frame cannot pass to a newer page before it is mapped.
        file.while_current(first, before + pages, |current| {
            if let Some(fault) = fault.take_if(|_| current > before) {
                let (pages_before, pages) = (before, current - before);
                self.env.metrics.record_fault(now.since(fault.started_at), fault.local);
                let unstored = self.unstored.take_if(|(unstored, _)| *unstored == page);
                let arrived = unstored.map(|(page, bytes)| ReceivedPage::new(&file, page, bytes));
                (fault.done)(Ok(MapGrant { mode, pages, pages_before, arrived, local: fault.local }));
            }
        });
        if let Some(fault) = fault {
            self.follow_ups.push_back(Input::Released { page, run: 1, mapper: MapperId::VM, left: None });
            self.deferred.process_retries.push(fault);
        }
    }

    pub(super) fn revoke_from_processes(&mut self, page: PageId, retained: Option<Mode>) {
        // Grants that precede this revocation must take effect before it.
        for (page, fault) in std::mem::take(&mut self.fault_arounds) {
            self.map(page, fault, 0, 1);
        }
        let writable = self.process_mode(page) == Some(Mode::Write);
        if self.env.processes.may_be_mapped(inode_of(page), page.index) {
            // If a revocation is already running, its thread will report the release.
            if self.claim_unmap(page) {
                self.deferred.process_revocations.push(ProcessRevocation { page, retained, writable });
            }
        } else {
            self.queue_release(page, MapperId::VM, retained);
        }
    }

    /// Makes the caller responsible for revoking a page from processes. Returns false if another thread
    /// already is.
    pub(crate) fn claim_unmap(&mut self, page: PageId) -> bool {
        self.shard.unmapping.insert(page)
    }

    /// Unmaps a run from all processes and returns the pages for which that failed.
    pub(crate) fn unmap(&mut self, run: Run, to: UnmapTo) -> Vec<PageId> {
        let (inode, stage) = (inode_of(run.first), to == UnmapTo::Staging);
        let Some(file) = self.env.files.get(inode) else { return Vec::new() };
        run.iter().filter(|_| stage).for_each(|page| self.preserve(page));
        let (mut stuck, mut rest) = (Vec::new(), run);
        while rest.pages > 0 {
            let may_be_mapped = |page: &PageId| self.env.processes.may_be_mapped(inode, page.index);
            let mapped = rest.iter().take(PUNCH_PAGES_MAX as usize).take_while(may_be_mapped).count() as u32;
            let keep = |page: PageId, bytes: &[u8]| {
                self.env.processes.on_unmapped(inode, page.index);
                stage && self.shard.staging.put(page, bytes)
            };
            let done =
                if mapped > 0 { file.punch_out(rest.first, mapped, to == UnmapTo::Pool, keep) } else { 1 };
            if done == 0 {
                stuck.push(rest.first);
            }
            let done = done.max(1);
            let Some(next) = rest.first.offset_in_extent(done) else { break };
            rest = Run { first: next, pages: rest.pages.saturating_sub(done as u16) };
        }
        self.env.metrics.pages_revoked.add(u64::from(run.pages));
        stuck
    }

    /// Moves staged pages back into frames, or discards them if they have left. A page in transit to a new
    /// owner stays staged, in case the transfer fails. `effects` are the pending effects of the current step.
    pub(crate) fn drain_staging(&mut self, effects: &[Effect]) {
        if self.shard.staging.is_empty() {
            return;
        }
        // A single step may both send and free a page.
        let carries =
            |effect: &Effect| matches!(effect, Effect::Send { message, .. } if message.body.carries_pages());
        let is_sending = effects.iter().any(carries);
        let pages: Vec<PageId> = self.shard.staging.pages().collect();
        for page in pages {
            let state = self.engine().and_then(|engine| engine.page(page)).map(|held| held.state);
            if state.is_some_and(PageState::is_in_transfer) {
                continue;
            }
            let Some(staged) = self.shard.staging.take(page) else { continue };
            if state.is_none() && !is_sending {
                if let Some(file) = self.env.files.get(inode_of(page)) {
                    file.forget(page);
                }
                continue;
            }
            let mut bytes = [0; PAGE_BYTES];
            if (is_sending || !effects.contains(&Effect::Free { page }))
                && let Some(file) = self.env.files.get(inode_of(page))
            {
                match staged.read_to(&mut bytes) {
                    Ok(()) => file.put(page, &bytes),
                    Err(_) => file.poison(page),
                }
            }
        }
    }

    /// Reports a finished revocation to the engine and allows the pages to be mapped again.
    pub(crate) fn finish_unmap(&mut self, run: Run, retained: Option<Mode>) {
        for page in run.iter() {
            self.shard.unmapping.remove(&page);
        }
        self.input(Input::Released { page: run.first, run: run.pages, mapper: MapperId::VM, left: retained });
    }
}
