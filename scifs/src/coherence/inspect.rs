//! Read-only queries on the engine, for the pager, `scifs stat`, the simulator and the model checker.

use std::ops::RangeInclusive;

use scios::Nanos;

use super::backup::Keep;
use super::directory::NEVER_WRITTEN;
use super::engine::Engine;
use super::ids::{MapperId, MemberNo, Mode, PageId, Token};
use super::local_page::{LocalPage, Waiter};
use super::page_state::PageState;
use super::protocol::Holders;

/// The holder-side state of a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageView<'a> {
    pub page: PageId,
    pub state: PageState,
    pub version: u64,
    /// The frame holds an inaccessible copy that may be the last one (see `rejoin.rs`).
    pub is_retained: bool,
    /// The frame is needed as a replica or backup, and cannot be evicted.
    pub is_kept: bool,
    /// The local users of the page (such as the page cache or the fast path) and their access modes.
    pub mappers: &'a [(MapperId, Mode)],
    /// Competing requests are delayed until this time, so that the holder makes progress.
    pub hold_until: Nanos,
    /// A local request, forwarded request or revocation is outstanding.
    pub busy: bool,
}

impl PageView<'_> {
    /// Returns whether the page ever had a writer, or `None` if this node has no readable copy to tell.
    pub fn was_written(&self) -> Option<bool> {
        self.state.permits(Mode::Read).then_some(self.version != NEVER_WRITTEN)
    }

    pub fn is_spilled(&self) -> bool {
        self.mappers.iter().any(|(mapper, _)| *mapper == MapperId::DISK)
    }
}

/// The directory entry of a page homed on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HomeView<'a> {
    pub page: PageId,
    pub holders: &'a Holders,
    pub version: u64,
    pub busy: bool,
}

impl HomeView<'_> {
    /// Returns whether some member has to retain the page.
    pub fn was_written(&self) -> bool {
        self.version != NEVER_WRITTEN && *self.holders != Holders::Untouched
    }
}

impl Engine {
    pub fn me(&self) -> MemberNo {
        self.me
    }

    /// Returns the member whose `GrantAck` for this page is outstanding.
    pub fn transfer_recipient(&self, page: PageId) -> Option<MemberNo> {
        self.held.get(&page)?.busy.as_ref()?.recipient
    }

    /// Returns whether this node waits for another to accept a page, as its new owner or from a retained
    /// copy.
    pub fn is_in_flight(&self, page: PageId) -> bool {
        let transaction = || self.directory.get(&page)?.transaction();
        self.held.get(&page).is_some_and(|held| held.state.is_in_transfer())
            || transaction().is_some_and(|transaction| transaction.restores_copy)
    }

    pub fn pages_in_flight(&self) -> impl Iterator<Item = PageId> {
        self.active_pages.union(&self.blocked_entries).copied().filter(|page| self.is_in_flight(*page))
    }

    /// Iterates in order over the pages that this node holds or has requested.
    pub fn pages(&self) -> impl Iterator<Item = PageView<'_>> {
        self.held.iter().map(|(page, held)| view(page, held))
    }

    pub fn page(&self, page: PageId) -> Option<PageView<'_>> {
        self.held.get(&page).map(|held| view(page, held))
    }

    /// Returns whether a local or remote request is queued on this page, so that its acks are urgent.
    pub fn awaits_ack(&self, page: PageId) -> bool {
        let held = self.held.get(&page).and_then(|held| held.busy.as_deref());
        let home = self.directory.get(&page).and_then(|entry| entry.busy.as_deref());
        held.is_some_and(|busy| !busy.waiters.is_empty() || busy.forward.is_some())
            || home.is_some_and(|busy| !busy.queue.is_empty())
    }

    /// Iterates like [`Self::pages`], restricted to `range`.
    pub fn pages_in(&self, range: RangeInclusive<PageId>) -> impl Iterator<Item = PageView<'_>> {
        self.held.range(range).map(|(page, held)| view(page, held))
    }

    /// Iterates over the pending faults in `range`.
    pub fn waiting_in(&self, range: RangeInclusive<PageId>) -> impl Iterator<Item = (PageId, Token)> {
        self.held.range(range).flat_map(|(page, held)| {
            let waiters = held.busy.iter().flat_map(|busy| &busy.waiters);
            waiters.filter_map(move |waiter| Some((page, waiter.token?)))
        })
    }

    /// Returns whether a `Fault` for this access would be served immediately. If so, a `MapperId::DIRECT`
    /// access can skip the fault, which would not change any state.
    pub fn is_accessible(&self, page: PageId, mapper: MapperId, mode: Mode) -> bool {
        let waiter = Waiter::new(mapper, mode);
        self.held.get(&page).is_some_and(|held| held.can_serve_now(waiter, &*self.config.protocol))
    }

    /// Counts the consecutive accessible pages from `first`, up to `pages` or the end of the extent.
    pub fn accessible_run(&self, first: PageId, pages: u32, mapper: MapperId, mode: Mode) -> u32 {
        let waiter = Waiter::new(mapper, mode);
        self.run(first, pages, |held| held.can_serve_now(waiter, &*self.config.protocol))
    }

    /// Counts the consecutive pages from `first` that `mapper` maps in a matching mode, up to `pages` or the
    /// end of the extent.
    pub fn mapped_run(
        &self,
        first: PageId,
        pages: u32,
        mapper: MapperId,
        matches_mode: impl Fn(Mode) -> bool,
    ) -> u32 {
        self.run(first, pages, |held| {
            held.mappers.iter().any(|(by, mode)| *by == mapper && matches_mode(*mode))
        })
    }

    fn run(&self, first: PageId, pages: u32, predicate: impl Fn(&LocalPage) -> bool) -> u32 {
        let Some(others) = pages.checked_sub(1) else { return 0 };
        let last = PageId { index: first.index.saturating_add(others), ..first }.min(first.extent().last());
        let run = self.held.range(first..=last).zip(first.index..=last.index);
        run.take_while(|((page, held), index)| page.index == *index && predicate(held)).count() as u32
    }

    /// Iterates in order over this node's directory entries.
    pub fn homes(&self) -> impl Iterator<Item = HomeView<'_>> {
        self.directory.iter().map(|(page, entry)| HomeView {
            page,
            holders: &entry.holders,
            version: entry.version,
            busy: entry.busy.is_some(),
        })
    }

    /// Iterates like [`Self::homes`], restricted to `range`.
    pub fn homes_in(&self, range: RangeInclusive<PageId>) -> impl Iterator<Item = HomeView<'_>> {
        self.directory.range(range).map(|(page, entry)| HomeView {
            page,
            holders: &entry.holders,
            version: entry.version,
            busy: entry.busy.is_some(),
        })
    }

    pub fn registrar(&self, page: PageId) -> MemberNo {
        self.registrars.registrar(page.extent())
    }

    /// Returns the page's home, if this node knows it.
    pub fn home(&self, page: PageId) -> Option<MemberNo> {
        self.home_of(page)
    }

    /// Returns whether, as far as this node knows, its copy must be retained until another member takes it.
    pub fn must_retain(&self, page: PageId) -> bool {
        if self.held.get(&page).is_some_and(|held| held.retained.is_some() || held.keep.is_kept()) {
            return true;
        }
        if self.home_of(page) == Some(self.me) {
            return self.directory.get(&page).is_none_or(|entry| !entry.is_redundant(self.me));
        }
        self.held
            .get(&page)
            .is_some_and(|held| held.state == PageState::Exclusive || held.keep == Keep::Primary)
    }

    /// Returns whether `member` holds a redundant copy of an idle page homed on this node.
    pub fn can_drop(&self, page: PageId, member: MemberNo) -> bool {
        let idle = self.directory.get(&page).filter(|entry| entry.busy.is_none());
        idle.is_some_and(|entry| entry.is_redundant(member))
    }

    /// Returns the number of extent-to-home records, including those kept as the registrar.
    pub fn extents_known(&self) -> usize {
        self.extents.len() + self.registered.len()
    }

    /// Returns whether recovery from an epoch change is incomplete.
    pub fn recovering(&self) -> bool {
        self.barrier.is_some() || !self.rebuilds.is_empty()
    }
}

fn view(page: PageId, held: &LocalPage) -> PageView<'_> {
    PageView {
        page,
        state: held.state,
        version: held.version,
        is_retained: held.retained.is_some(),
        is_kept: held.keep.is_kept(),
        mappers: &held.mappers,
        hold_until: held.hold_until,
        // A prefetch shows only in the page state.
        busy: held.busy.is_some() || held.state.is_pending(),
    }
}

#[cfg(test)]
mod tests {
    use super::super::ids::SegmentId;
    use super::super::input::{Fault, Input};
    use super::*;

    #[test]
    fn run_ends_at_the_first_mismatching_page() {
        let mut engine = Engine::for_test(&[0]);
        let page = |index| PageId { segment: SegmentId(1), index };
        let last = page(0).extent().last().index;
        for (index, mode) in [
            (3, Mode::Read),
            (4, Mode::Read),
            (5, Mode::Write),
            (7, Mode::Read),
            (last, Mode::Read),
            (last + 1, Mode::Read),
        ] {
            let token = Token(index.into());
            engine.handle(
                Nanos(1),
                Input::Fault(Fault {
                    consistency: crate::coherence::Consistency::Strict,
                    page: page(index),
                    mapper: MapperId::VM,
                    mode,
                    overwrite: false,
                    keep: false,
                    run: 1,
                    token,
                }),
            );
        }
        let accessible = |first, pages| engine.accessible_run(page(first), pages, MapperId::VM, Mode::Read);
        let mapped = |first, mode| engine.mapped_run(page(first), 64, MapperId::VM, |has| has == mode);
        assert_eq!(
            [accessible(3, 64), accessible(3, 2), accessible(3, 0), accessible(6, 64), accessible(last, 64)],
            [3, 2, 0, 0, 1]
        );
        assert_eq!([mapped(3, Mode::Read), mapped(3, Mode::Write), mapped(5, Mode::Write)], [2, 0, 1]);
    }
}
