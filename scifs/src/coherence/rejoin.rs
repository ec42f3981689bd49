//! Carries the pages of an expelled member into its next membership.
//!
//! 1. [`Engine::freeze`] stops the protocol, and the driver revokes all mappings.
//! 2. [`Engine::into_retained`] turns every page into a *retained copy*, which cannot be accessed.
//! 3. The next engine adopts the copies, and after [`Input::Return`] looks up their homes.
//! 4. Once [`Engine::is_ready_to_return`] holds, the driver tells the membership service, which starts a new
//!    epoch in which the member no longer counts as absent. The homes then restore or discard each copy.
//!
//! [`Input::Return`]: super::Input::Return

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;
use std::ops::RangeInclusive;

use super::backup::Keep;
use super::engine::{Context, Engine, mutant};
use super::ids::{Epoch, ExtentId, MapperId, MemberNo, PageId, SegmentId};
use super::input::Violation;
use super::limits::RETURN_LOOKUPS_MAX;
use super::local_page::{IN_DOUBT, LocalPage};
use super::message::Doubt;
use super::page_map::PageMap;
use super::registry::Extent;

/// What one shard keeps from earlier memberships.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Retained {
    pages: PageMap<LocalPage>,
    counts: BTreeMap<ExtentId, u32>,
    /// Maps each extent that the member had a part in to the first epoch in which a failure may have damaged
    /// it.
    extents: BTreeMap<ExtentId, Epoch>,
}

/// The extents of earlier memberships that have not been reported yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Returning {
    /// See [`Retained::extents`].
    extents: BTreeMap<ExtentId, Epoch>,
    /// The extents whose current home is unknown.
    unlocated: BTreeSet<ExtentId>,
    started: bool,
}

impl Returning {
    pub(super) fn forget(&mut self, extents: &RangeInclusive<ExtentId>) {
        self.extents.extract_if(extents.clone(), |_, _| true).for_each(drop);
        self.unlocated.extract_if(extents.clone(), |_| true).for_each(drop);
    }
}

impl Engine {
    /// Ends the membership. Only `Input::Released` may follow, and the pending faults are never completed.
    /// Returns the pages that had requests, for which the driver may have reserved frames.
    pub fn freeze(&mut self) -> BTreeSet<PageId> {
        let active = self.active_pages.clone();
        // Without a recipient, a page in transfer becomes a retained copy.
        active.iter().for_each(|page| self.held.get_or_default(*page).busy().recipient = None);
        self.fence(self.epoch());
        for &page in &active {
            self.held.get_or_default(page).busy().waiters.clear();
            self.tidy(page);
        }
        active
    }

    /// Returns the state to keep for the next membership. Only the disk may still be a mapper.
    pub fn into_retained(mut self) -> Retained {
        // Failures from here on were not seen by this engine.
        let unseen = self.epoch().next();
        let mut extents = std::mem::take(&mut self.returning.extents);
        let is_relevant = |(id, extent): &(&ExtentId, &Extent)| {
            extent.home == Some(self.me) || extent.doubt.is_some() || self.has_pages_in(**id)
        };
        let doubts = self.extents.iter().filter(is_relevant).map(|(id, extent)| (*id, extent.doubt));
        let unreported = self.unreported.iter().filter(|(_, doubt)| doubt.is_some());
        for (id, doubt) in doubts.chain(unreported.map(|(id, doubt)| (*id, *doubt))) {
            let since = doubt.map_or(unseen, |doubt| doubt.since);
            extents.entry(id).and_modify(|earlier| *earlier = since.min(*earlier)).or_insert(since);
        }
        if mutant!(self, ForgetEarlierFailures) {
            extents.values_mut().for_each(|since| *since = Epoch(u64::MAX));
        }
        let valid_until = u32::try_from(unseen.0).ok().and_then(NonZeroU32::new).unwrap_or(IN_DOUBT);
        for held in self.held.values_mut() {
            let retained = if held.state.has_frame() { Some(valid_until) } else { held.retained };
            let mappers = held
                .mappers
                .drain(..)
                .filter(|(mapper, _)| *mapper == MapperId::DISK && retained.is_some())
                .collect();
            *held = LocalPage { retained, version: held.version, mappers, ..LocalPage::default() };
        }
        self.held.retain(|held| !held.is_unused());
        let mut counts = BTreeMap::new();
        self.held.iter().for_each(|(page, _)| *counts.entry(page.extent()).or_default() += 1);
        Retained { pages: self.held, counts, extents }
    }

    /// Gives a new engine the state of earlier memberships, before its first input.
    pub fn adopt(&mut self, retained: Retained) {
        let Retained { pages, counts, extents } = retained;
        (self.held, self.retained_counts) = (pages, counts);
        self.returning = Returning { unlocated: extents.keys().copied().collect(), extents, started: false };
    }

    /// Returns the segments of the adopted state. The driver must `forget` those that no longer exist.
    pub fn adopted_segments(&self) -> BTreeSet<SegmentId> {
        self.returning.extents.keys().map(|extent| extent.segment).collect()
    }

    /// Returns whether the next epoch change will offer all adopted state to its homes.
    pub fn is_ready_to_return(&self) -> bool {
        self.returning.unlocated.is_empty() || mutant!(self, ReturnBeforeLookups)
    }

    /// Iterates over the retained copies that wait for a decision. Their pages are unavailable unless they
    /// have been replaced.
    pub fn retained_pages(&self) -> impl Iterator<Item = PageId> {
        let is_undecided = |page: &PageId| self.held.get(page).is_some_and(|held| held.keep != Keep::Backup);
        self.retained_counts.keys().flat_map(|extent| self.retained_in(*extent)).filter(is_undecided)
    }

    pub(super) fn retained_in(&self, extent: ExtentId) -> impl Iterator<Item = PageId> {
        let pages = self.held.range(extent.first()..=extent.last());
        pages.filter(|(_, held)| held.retained.is_some()).map(|(page, _)| page)
    }

    /// Stops treating a page's frame as a retained copy.
    pub(super) fn take_retained(&mut self, page: PageId) {
        let Some(held) = self.held.get_mut(&page) else { return };
        let was_retained = held.retained.take().is_some();
        if held.keep == Keep::Backup {
            held.keep = Keep::Yes;
        }
        if was_retained && let Entry::Occupied(mut count) = self.retained_counts.entry(page.extent()) {
            self.diff_log.extract_if((page, 0)..=(page, u64::MAX), |_, _| true).for_each(drop);
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }

    /// Drops the retained copies of truncated pages. The driver has already freed their frames.
    pub fn forget_retained(&mut self, pages: RangeInclusive<PageId>) {
        let extents = self.retained_counts.range(pages.start().extent()..=pages.end().extent());
        let in_extents = extents.flat_map(|(extent, _)| self.retained_in(*extent));
        for page in in_extents.filter(|page| pages.contains(page)).collect::<Vec<_>>() {
            self.take_retained(page);
            self.tidy(page);
        }
    }

    pub(super) fn begin_return(&mut self, cx: &mut Context) {
        self.returning.started = true;
        self.locate_retained_extents(cx);
    }

    /// Keeps a bounded number of home lookups for the adopted extents in flight.
    pub(super) fn locate_retained_extents(&mut self, cx: &mut Context) {
        let (mut in_flight, mut after) = (0, std::ops::Bound::Unbounded);
        while self.returning.started && in_flight < RETURN_LOOKUPS_MAX {
            let mut rest = self.returning.unlocated.range((after, std::ops::Bound::Unbounded));
            let Some(extent) = rest.next().copied() else { return };
            after = std::ops::Bound::Excluded(extent);
            if self.home_of(extent.first()).is_some() {
                self.returning.unlocated.remove(&extent);
            } else {
                self.look_up_home(cx, extent);
                in_flight += 1;
            }
        }
    }

    /// Queues a report for each located extent that is adopted or still has retained copies.
    pub(super) fn doubt_retained_extents(&mut self) {
        let is_located = |engine: &Self, extent: ExtentId| engine.home_of(extent.first()).is_some();
        for (extent, since) in std::mem::take(&mut self.returning.extents) {
            if is_located(self, extent) {
                self.queue_report(extent, Some(Doubt::since(since.min(self.epoch()))));
            } else {
                self.returning.extents.insert(extent, since);
            }
        }
        for extent in self.retained_counts.keys().copied().collect::<Vec<_>>() {
            if is_located(self, extent) {
                self.queue_report(extent, Some(Doubt::since(self.epoch())));
            }
        }
    }

    /// Frees a retained copy that the home has found to be redundant or stale, unless it is a backup.
    pub(super) fn on_discard(&mut self, cx: &mut Context, from: MemberNo, page: PageId) {
        if self.home_of(page) != Some(from) {
            return cx.violation(from, page, Violation::NotHome);
        }
        if self.held.get(&page).is_some_and(|held| held.retained.is_some()) {
            if mutant!(self, DiscardBackup) {
                self.held.get_or_default(page).keep = Keep::No;
            }
            self.drop_frame(cx, page);
            self.tidy(page);
        }
    }
}
