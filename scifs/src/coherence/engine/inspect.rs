//! Read-only queries on the engine, for the pager, `scifs stat`, the simulator and the model checker.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use scios::Nanos;

use super::Engine;
use crate::coherence::context::{Config, mutant};
use crate::coherence::directory::{Directory, Entry};
use crate::coherence::holder::{Keep, LocalPage, Waiter};
use crate::coherence::ids::{ExtentId, MapperId, Mode, PageId, SegmentId, Token};
use crate::coherence::leave::HandoverState;
use crate::coherence::page_state::PageState;
use crate::coherence::protocol::Holders;
use crate::coherence::version::NEVER_WRITTEN;
use crate::peers::{Epoch, MemberNo};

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
    /// This node has unacked diffs for the page.
    pub has_diffs: bool,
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
        self.env.me()
    }

    pub fn epoch(&self) -> Epoch {
        self.env.epoch()
    }

    /// Estimates the heap memory of the state that outlives a request or a recovery, in constant time.
    /// `bytes_per_held_page` is what the driver allocates for each page that this node holds.
    pub fn heap_bytes(&self, bytes_per_held_page: usize) -> usize {
        self.roles.holder.heap_bytes(bytes_per_held_page)
            + self.directory().heap_bytes()
            + self.roles.extents.heap_bytes()
            + self.roles.registry.heap_bytes()
    }

    /// Returns the number of records for this node's copies and directory entries. Consecutive pages in the
    /// same state share one.
    pub fn records(&self) -> usize {
        self.roles.holder.records() + self.directory().records()
    }

    /// Returns the number of pages with an outstanding request or revocation.
    pub fn busy_pages(&self) -> usize {
        self.roles.holder.active_pages().len()
    }

    /// Describes what each role of this node knows about a page, without any of its contents.
    pub fn describe(&self, page: PageId) -> String {
        let entry = self.directory().get(page);
        format!(
            "{:?} in {:?} has copy {:?}, recipient {:?}, entry {:?}, transaction {:?}, extent {:?}, \
             registrar {:?}, registered home {:?}, recovering {}",
            self.me(),
            self.epoch(),
            self.page(page),
            self.transfer_recipient(page),
            entry.map(|entry| home_view(page, entry)),
            entry.and_then(Entry::transaction),
            self.roles.extents.get(page.extent()),
            self.registrar(page),
            self.roles.registry.home(page.extent()),
            self.recovering(),
        )
    }

    fn held(&self, page: PageId) -> Option<&LocalPage> {
        self.roles.holder.get(page)
    }

    fn directory(&self) -> &Directory {
        self.roles.home.directory()
    }

    // This node's copies.

    pub fn page(&self, page: PageId) -> Option<PageView<'_>> {
        self.held(page).map(|held| page_view(page, held))
    }

    /// Iterates in order over the pages that this node holds or has requested.
    pub fn pages(&self) -> impl Iterator<Item = PageView<'_>> {
        self.roles.holder.range(..).map(|(page, held)| page_view(page, held))
    }

    /// Iterates like [`Self::pages`], restricted to `range`.
    pub fn pages_in(&self, range: RangeInclusive<PageId>) -> impl Iterator<Item = PageView<'_>> {
        self.roles.holder.range(range).map(|(page, held)| page_view(page, held))
    }

    /// Iterates over the pending faults in `range`.
    pub fn waiting_in(&self, range: RangeInclusive<PageId>) -> impl Iterator<Item = (PageId, Token)> {
        let pages = self.roles.holder.range(range);
        pages.flat_map(|(page, held)| held.pending_faults().map(move |token| (page, token)))
    }

    /// Returns whether a `Fault` for this access would be served immediately. If so, a `MapperId::DIRECT`
    /// access can skip the fault, which would not change any state.
    pub fn is_accessible(&self, page: PageId, mapper: MapperId, mode: Mode) -> bool {
        let waiter = Waiter::new(mapper, mode);
        self.held(page).is_some_and(|held| held.can_serve_now(waiter, self.env.protocol()))
    }

    /// Counts the consecutive accessible pages from `first`, up to `pages` or the end of the extent.
    pub fn accessible_run(&self, first: PageId, pages: u32, mapper: MapperId, mode: Mode) -> u32 {
        let waiter = Waiter::new(mapper, mode);
        self.roles.holder.run_length(first, pages, |held| held.can_serve_now(waiter, self.env.protocol()))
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
        self.roles.holder.run_length(first, pages, |held| {
            held.mappers.iter().any(|(by, mode)| *by == mapper && matches_mode(*mode))
        })
    }

    /// Returns whether other copies of the page may exist, so that the driver must record stores to it.
    pub fn needs_twin(&self, page: PageId) -> bool {
        self.held(page).is_some_and(LocalPage::needs_twin)
    }

    /// Returns whether the page cache of this or another member is waiting to write the page.
    pub fn is_awaited_by_cache(&self, page: PageId) -> bool {
        self.held(page).is_some_and(LocalPage::is_awaited_by_cache)
    }

    /// Iterates over the unacked diffs for a range of pages.
    pub fn unacked_diffs(&self, pages: RangeInclusive<PageId>) -> impl Iterator<Item = (PageId, Token)> {
        self.roles.holder.unacked_diffs(pages)
    }

    /// Returns whether, as far as this node knows, its copy must be retained until another member takes it.
    pub fn must_retain(&self, page: PageId) -> bool {
        let held = self.held(page);
        if held.is_some_and(|held| held.retained.is_some() || held.keep.is_kept()) {
            return true;
        }
        if self.home(page) == Some(self.me()) {
            return self.directory().get(page).is_none_or(|entry| !entry.is_redundant(&self.env, self.me()));
        }
        // Only the home knows the primary sharer, so other nodes use their own estimate.
        held.is_some_and(|held| held.state == PageState::Exclusive || held.keep == Keep::Primary)
    }

    // Transactions.

    /// Returns the member whose `GrantAck` for this page is outstanding.
    pub fn transfer_recipient(&self, page: PageId) -> Option<MemberNo> {
        self.held(page)?.recipient()
    }

    /// Returns whether this node waits for another to accept a page: as its previous owner, or as the home
    /// that is restoring a retained copy.
    pub fn is_in_flight(&self, page: PageId) -> bool {
        if self.held(page).is_some_and(|held| held.state.is_in_transfer()) {
            return true;
        }
        let transaction = self.directory().get(page).and_then(Entry::transaction);
        transaction.is_some_and(|transaction| transaction.restores_copy)
    }

    pub fn pages_in_flight(&self) -> impl Iterator<Item = PageId> {
        let active = self.roles.holder.active_pages();
        let only_blocked = self.directory().blocked_pages().iter().filter(|page| !active.contains(*page));
        active.iter().chain(only_blocked).filter(|page| self.is_in_flight(*page))
    }

    /// Returns whether a local or remote request is queued on this page, so that its acks are urgent.
    pub fn awaits_ack(&self, page: PageId) -> bool {
        self.held(page).is_some_and(LocalPage::has_queued_requests)
            || self.directory().get(page).is_some_and(Entry::has_queued_requests)
    }

    // Homes and directory entries.

    pub fn registrar(&self, page: PageId) -> MemberNo {
        self.env.registrars().registrar(page.extent())
    }

    /// Returns the page's home, if this node knows it.
    pub fn home(&self, page: PageId) -> Option<MemberNo> {
        self.roles.extents.home(page.extent())
    }

    /// Returns the number of extent-to-home records, including those kept as a witness.
    pub fn extents_known(&self) -> usize {
        self.roles.extents.len() + self.roles.registry.len()
    }

    /// Iterates in order over this node's directory entries.
    pub fn homes(&self) -> impl Iterator<Item = HomeView<'_>> {
        self.directory().range(..).map(|(page, entry)| home_view(page, entry))
    }

    /// Iterates like [`Self::homes`], restricted to `range`.
    pub fn homes_in(&self, range: RangeInclusive<PageId>) -> impl Iterator<Item = HomeView<'_>> {
        self.directory().range(range).map(|(page, entry)| home_view(page, entry))
    }

    /// Returns whether `member` holds a redundant copy of an idle page homed on this node.
    pub fn can_drop(&self, page: PageId, member: MemberNo) -> bool {
        self.directory()
            .get(page)
            .is_some_and(|entry| entry.busy.is_none() && entry.is_redundant(&self.env, member))
    }

    /// Iterates in order over the unavailable pages in `range` that are homed on this node. The range must
    /// not be empty, and the result is accurate only outside recovery.
    pub fn unavailable_in(&self, range: RangeInclusive<PageId>) -> impl Iterator<Item = PageId> {
        let (start, end) = range.into_inner();
        let extents = self.roles.extents.range(start.extent()..=end.extent());
        let homed_here = extents.filter(|(_, extent)| extent.home == Some(self.me()));
        homed_here.flat_map(move |(id, extent)| {
            self.directory().lost_pages(extent, id.first().max(start)..=id.last().min(end))
        })
    }

    /// Returns whether this node is the registrar of a lost extent that has no home yet, and is therefore
    /// missing from [`Self::unavailable_in`]. The result is accurate only outside recovery.
    pub fn is_forgotten(&self, extent: ExtentId) -> bool {
        self.roles.registry.doubt_if_forgotten(&self.env, extent).is_some()
    }

    pub fn config(&self) -> &Config {
        self.env.config()
    }

    // Recovery and rejoining.

    /// Returns whether this node has exchanged its reports with all members in this epoch.
    pub fn has_exchanged_reports(&self) -> bool {
        !self.roles.registry.is_paused()
    }

    /// Returns whether recovery from an epoch change is incomplete.
    pub fn recovering(&self) -> bool {
        self.roles.home.is_recovering()
    }

    /// Iterates over the retained copies that wait for their home's decision. Their pages are unavailable
    /// unless they have been replaced.
    pub fn retained_pages(&self) -> impl Iterator<Item = PageId> {
        let holder = &self.roles.holder;
        let retained = holder.retained_extents().flat_map(|extent| holder.retained_in(extent));
        retained.filter(|(_, held)| held.keep != Keep::Backup && !held.is_fallback()).map(|(page, _)| page)
    }

    /// Returns the segments of the adopted state. The driver must `forget` those that no longer exist.
    pub fn adopted_segments(&self) -> BTreeSet<SegmentId> {
        self.roles.rejoin.segments()
    }

    /// Returns whether the next epoch change will offer all adopted state to its homes.
    pub fn is_ready_to_return(&self) -> bool {
        self.roles.rejoin.has_located_all() || mutant!(self.env, ReturnBeforeLookups)
    }

    // Graceful leave.

    /// Iterates over the pages that still prevent this member from leaving.
    pub fn to_hand_over(&self) -> impl Iterator<Item = (PageId, HandoverState)> {
        let held = self.roles.holder.range(..).map(|(page, _)| page);
        let only_homed =
            self.directory().range(..).map(|(page, _)| page).filter(|page| self.held(*page).is_none());
        held.chain(only_homed).filter_map(|page| Some((page, self.handover_state(page)?)))
    }

    /// Returns why `page` prevents this member from leaving, or `None` if it does not.
    pub fn handover_state(&self, page: PageId) -> Option<HandoverState> {
        self.roles.handover(&self.env).state_of(page)
    }

    /// Returns whether this node can leave without losing data. Once true, stays true until the epoch
    /// changes.
    pub fn has_handed_over(&self) -> bool {
        self.roles.leave.is_acked(&self.env) && self.roles.handover(&self.env).is_complete()
    }
}

fn page_view(page: PageId, held: &LocalPage) -> PageView<'_> {
    PageView {
        page,
        state: held.state,
        version: held.version,
        is_retained: held.retained.is_some(),
        is_kept: held.keep.is_kept(),
        mappers: &held.mappers,
        hold_until: held.hold_until,
        has_diffs: held.has_diffs,
        busy: held.is_active(),
    }
}

fn home_view(page: PageId, entry: &Entry) -> HomeView<'_> {
    HomeView { page, holders: &entry.holders, version: entry.version, busy: entry.busy.is_some() }
}
