//! The registrar's and the anchors' side of home lookup.
//!
//! Before any page of an extent is granted, its *witnesses* (the registrar and the anchors) record that it is
//! in use. The pages of failed members are thus not mistaken for untouched zero pages. If all anchors fail, an
//! extent without a record is *forgotten*, and counts as lost.

use std::collections::BTreeMap;

use super::btree::{btree_bytes, remove_keys};
use super::context::{Context, Environment, mutant};
use super::copyset::CopySet;
use super::extents::ExtentTable;
use super::ids::{ExtentId, Segments};
use super::input::Violation;
use super::leave::LeavePhase;
use super::message::{Body, Doubt};
use crate::peers::MemberNo;

/// The homes that this node has recorded as a witness.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Registry {
    /// The homes of the extents for which this node is, or was, a witness.
    homes: BTreeMap<ExtentId, MemberNo>,
    /// The new extents that the anchors are recording.
    pending: BTreeMap<ExtentId, PendingRegistration>,
    /// Set while the registrar is paused: the lookups that it will answer when it resumes.
    deferred: Option<Vec<Lookup>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct PendingRegistration {
    /// The anchors that have not acked yet.
    awaiting: CopySet,
    /// The members that get a reply when all have.
    requesters: CopySet,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Lookup {
    requester: MemberNo,
    extent: ExtentId,
}

impl Registry {
    pub(super) fn len(&self) -> usize {
        self.homes.len()
    }

    pub(super) fn home(&self, extent: ExtentId) -> Option<MemberNo> {
        self.homes.get(&extent).copied()
    }

    pub(super) fn homes(&self) -> impl Iterator<Item = (ExtentId, MemberNo)> {
        self.homes.iter().map(|(extent, home)| (*extent, *home))
    }

    /// Records an extent's home unless one is recorded already. Returns the recorded home.
    pub(super) fn record(&mut self, extent: ExtentId, home: MemberNo) -> MemberNo {
        *self.homes.entry(extent).or_insert(home)
    }

    /// Replaces an extent's home, if this node has recorded one.
    pub(super) fn reassign(&mut self, extent: ExtentId, home: MemberNo) {
        if let Some(recorded) = self.homes.get_mut(&extent) {
            *recorded = home;
        }
    }

    /// Returns the doubt about an extent whose registrar is this node, if all members that knew of it may have
    /// failed. The result is accurate only after the exchange of reports.
    pub(super) fn doubt_if_forgotten(&self, env: &Environment, extent: ExtentId) -> Option<Doubt> {
        // The first condition spares a healthy cluster the questions to the driver.
        if env.view().last_absent.is_none()
            || self.home(extent).is_some()
            || env.registrars().registrar(extent) != env.me()
        {
            return None;
        }
        let replicas = &env.config().replicas;
        let since = replicas.first_unwitnessed(extent..=extent)?.since;
        // A member that has returned, or that is a replica, has reported the extent if it has any pages.
        if env.view().all_returned_since(since) || replicas.is_recoverable(extent, env.view()) {
            return None;
        }
        Some(Doubt { since, lost: true, new_home: env.epoch() })
    }

    pub(super) fn on_home_lookup(
        &mut self,
        cx: &mut Context,
        extents: &mut ExtentTable,
        leave: &LeavePhase,
        from: MemberNo,
        extent: ExtentId,
    ) {
        if cx.env.registrars().registrar(extent) != cx.me() {
            return cx.violation(from, extent.first(), Violation::NotHome);
        }
        if let Some(deferred) = &mut self.deferred {
            return deferred.push(Lookup { requester: from, extent });
        }
        let home = if let Some(home) = self.home(extent) {
            home
        } else if let Some(doubt) = self.doubt_if_forgotten(cx.env, extent) {
            if matches!(leave, LeavePhase::Closed { .. }) {
                // It is too late to pass the doubt on. The requester asks again in the next epoch.
                return;
            }
            // The registrar inherits the extent, as it does from any failed home.
            let state = extents.get_or_default(extent);
            state.home = Some(cx.me());
            state.homed_since = doubt.new_home;
            state.doubt = Some(doubt);
            self.register(cx, extent, cx.me())
        } else {
            self.register(cx, extent, cx.env.config().placement.home(extent, from, cx.me()))
        };
        match self.pending.get_mut(&extent) {
            Some(registration) => registration.requesters.insert(from),
            None => self.reply(cx, from, extent, home),
        }
    }

    fn reply(&mut self, cx: &mut Context, to: MemberNo, extent: ExtentId, home: MemberNo) {
        cx.send(to, extent.first(), Body::HomeReply { home });
        if mutant!(cx.env, ForgetRegistration) {
            self.homes.remove(&extent);
        }
    }

    /// Assigns an extent's home and has the anchors record it.
    fn register(&mut self, cx: &mut Context, extent: ExtentId, chosen: MemberNo) -> MemberNo {
        let env = cx.env;
        // The requester may have joined so recently that it is not in this node's view.
        let home = if env.is_other_contributor(chosen) { chosen } else { env.me() };
        self.homes.insert(extent, home);
        if mutant!(env, SkipAnchors) {
            return home;
        }
        // The home learns of the extent from its first request.
        let awaiting: CopySet =
            env.registrars().anchors().filter(|anchor| *anchor != env.me() && *anchor != home).collect();
        for anchor in awaiting.iter() {
            cx.send(anchor, extent.first(), Body::HomeBackup { home });
        }
        if !awaiting.is_empty() {
            self.pending.insert(extent, PendingRegistration { awaiting, requesters: CopySet::default() });
        }
        home
    }

    /// Records a new extent as an anchor.
    pub(super) fn on_home_backup(
        &mut self,
        cx: &mut Context,
        from: MemberNo,
        extent: ExtentId,
        home: MemberNo,
    ) {
        if cx.env.registrars().registrar(extent) != from {
            return cx.violation(from, extent.first(), Violation::NotHome);
        }
        let recorded = self.record(extent, home);
        if recorded != home {
            return cx.violation(from, extent.first(), Violation::NotHome);
        }
        cx.send(from, extent.first(), Body::HomeBackupAck);
    }

    /// Answers the lookups of a new extent once all anchors have recorded it.
    pub(super) fn on_home_backup_ack(&mut self, cx: &mut Context, from: MemberNo, extent: ExtentId) {
        let (Some(home), Some(registration)) = (self.home(extent), self.pending.get_mut(&extent)) else {
            return cx.violation(from, extent.first(), Violation::Unsolicited);
        };
        registration.awaiting.remove(from);
        if !registration.awaiting.is_empty() {
            return;
        }
        let requesters = std::mem::take(&mut registration.requesters);
        self.pending.remove(&extent);
        for requester in requesters.iter() {
            self.reply(cx, requester, extent, home);
        }
    }

    /// Aborts the pending registrations and returns their extents, which some anchors may not have recorded.
    pub(super) fn abort_registrations(&mut self) -> Vec<ExtentId> {
        std::mem::take(&mut self.pending).into_keys().collect()
    }

    /// Defers lookups until [`Self::resume`]. In a new epoch, this node may be the registrar of extents whose
    /// homes have not been reported to it yet. Lookups of the previous epoch are dropped, and will be
    /// repeated.
    pub(super) fn pause(&mut self) {
        self.deferred = Some(Vec::new());
    }

    pub(super) fn is_paused(&self) -> bool {
        self.deferred.is_some()
    }

    pub(super) fn resume(&mut self, cx: &mut Context, extents: &mut ExtentTable, leave: &LeavePhase) {
        for lookup in self.deferred.take().unwrap_or_default() {
            self.on_home_lookup(cx, extents, leave, lookup.requester, lookup.extent);
        }
    }

    pub(super) fn forget(&mut self, segments: Segments) {
        let extents = segments.extents();
        remove_keys(&mut self.homes, extents.clone());
        remove_keys(&mut self.pending, extents.clone());
        if let Some(deferred) = &mut self.deferred {
            deferred.retain(|lookup| !extents.contains(&lookup.extent));
        }
    }

    pub(super) fn heap_bytes(&self) -> usize {
        btree_bytes(&self.homes)
    }
}
