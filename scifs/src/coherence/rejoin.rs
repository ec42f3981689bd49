//! Carries the pages of an expelled member into its next membership.
//!
//! 1. `Engine::freeze` stops the protocol, and the driver revokes all mappings.
//! 2. `Engine::into_retained` turns every page into a *retained copy*, which cannot be accessed.
//! 3. The next engine adopts the copies, and after `Input::Return` looks up their homes.
//! 4. Once `Engine::is_ready_to_return` holds, the driver tells the membership service, which starts a new
//!    epoch in which the member no longer counts as absent. The homes then restore or discard each copy.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use super::btree::{remove_items, remove_keys};
use super::context::{Context, Environment, mutant};
use super::extents::ExtentTable;
use super::holder::Holder;
use super::ids::{ExtentId, SegmentId, Segments};
use super::limits::RETURN_LOOKUPS_MAX;
use super::message::Doubt;
use super::recovery::Recovery;
use crate::peers::Epoch;

/// What one shard keeps from earlier memberships.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Retained {
    /// Has nothing but retained copies.
    holder: Holder,
    /// See [`Rejoin::damaged_since`].
    damaged_since: BTreeMap<ExtentId, Epoch>,
}

/// The extents of earlier memberships that have not been reported yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Rejoin {
    /// Maps each extent that the member used or was the home of to the first epoch in which a failure may
    /// have damaged it.
    damaged_since: BTreeMap<ExtentId, Epoch>,
    /// The extents whose current home is unknown.
    unlocated: BTreeSet<ExtentId>,
    /// The driver has asked for the lookups.
    is_started: bool,
}

impl Retained {
    pub(super) fn into_parts(self) -> (Holder, Rejoin) {
        let Self { holder, damaged_since } = self;
        let unlocated = damaged_since.keys().copied().collect();
        (holder, Rejoin { damaged_since, unlocated, is_started: false })
    }
}

impl Rejoin {
    /// Collects what must outlast a membership that has ended.
    pub(super) fn into_retained(
        mut self,
        env: &Environment,
        holder: Holder,
        extents: &ExtentTable,
        recovery: &Recovery,
    ) -> Retained {
        // This member does not learn of the failures from the next epoch on.
        let first_missed = env.epoch().next();
        for (id, extent) in extents.iter() {
            if let Some(doubt) = extent.doubt {
                self.record_damage(id, doubt.since);
            } else if extent.home == Some(env.me()) || holder.has_pages_in(id) {
                self.record_damage(id, first_missed);
            }
        }
        for (id, doubt) in recovery.unreported_doubts() {
            self.record_damage(id, doubt.since);
        }
        if mutant!(env, ForgetEarlierFailures) {
            for since in self.damaged_since.values_mut() {
                *since = Epoch(u64::MAX);
            }
        }
        Retained { holder: holder.into_retained(first_missed), damaged_since: self.damaged_since }
    }

    fn record_damage(&mut self, extent: ExtentId, since: Epoch) {
        let earliest = self.damaged_since.entry(extent).or_insert(since);
        *earliest = since.min(*earliest);
    }

    pub(super) fn segments(&self) -> BTreeSet<SegmentId> {
        self.damaged_since.keys().map(|extent| extent.segment).collect()
    }

    pub(super) fn has_located_all(&self) -> bool {
        self.unlocated.is_empty()
    }

    pub(super) fn start(&mut self, cx: &mut Context, extents: &mut ExtentTable) {
        self.is_started = true;
        self.continue_lookups(cx, extents);
    }

    /// Keeps a bounded number of home lookups in flight.
    pub(super) fn continue_lookups(&mut self, cx: &mut Context, extents: &mut ExtentTable) {
        if !self.is_started {
            return;
        }
        // The lookups in flight are always those of the first unlocated extents, so this counts them too.
        let mut in_flight = 0;
        let mut after = Bound::Unbounded;
        while in_flight < RETURN_LOOKUPS_MAX {
            let Some(&extent) = self.unlocated.range((after, Bound::Unbounded)).next() else { return };
            after = Bound::Excluded(extent);
            if extents.home(extent).is_some() {
                self.unlocated.remove(&extent);
            } else {
                extents.look_up_home(cx, extent);
                in_flight += 1;
            }
        }
    }

    /// Queues a report for each extent whose home is known. The others wait for a later epoch.
    pub(super) fn report_located(
        &mut self,
        env: &Environment,
        extents: &ExtentTable,
        recovery: &mut Recovery,
    ) {
        let located = self.damaged_since.extract_if(.., |extent, _| extents.home(*extent).is_some());
        for (extent, since) in located {
            recovery.queue_report(extent, Some(Doubt::since(since.min(env.epoch()))));
        }
    }

    pub(super) fn forget(&mut self, segments: Segments) {
        remove_keys(&mut self.damaged_since, segments.extents());
        remove_items(&mut self.unlocated, segments.extents());
    }
}
