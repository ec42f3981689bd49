//! Home lookup. A node asks an extent's registrar for the home once and caches the reply.
//!
//! Before any page of an extent is granted, two members record that the extent is in use: the home and the
//! registrar or, if they are the same node, the registrar and its backup. After any single failure, a
//! survivor therefore knows that the pages may be lost, and they are never mistaken for untouched zero pages.

use super::engine::{Context, Engine, mutant};
use super::ids::{ExtentId, MemberNo, PageId};
use super::input::Violation;
use super::message::Body;

/// A node's cached information about an extent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Extent {
    /// `None` while the lookup is outstanding.
    pub(super) home: Option<MemberNo>,
    /// A home of this extent has failed, so pages without a holder are lost.
    pub(super) lost: bool,
    /// This node became the home in an epoch change whose recovery is not yet complete.
    pub(super) inherited: bool,
}

/// The registrar's record of an extent.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Registration {
    pub(super) home: MemberNo,
    /// Requesters to reply to when the backup acks. `None` if no ack is outstanding.
    pub(super) awaiting_backup: Option<Vec<MemberNo>>,
}

impl Engine {
    pub(super) fn home_of(&self, page: PageId) -> Option<MemberNo> {
        self.extents.get(&page.extent()).and_then(|e| e.home)
    }

    /// Returns whether this node is the extent's home, assuming that role if no home is known yet. A
    /// requester may learn the assignment from the registrar before the home does.
    pub(super) fn is_home(&mut self, extent: ExtentId) -> bool {
        *self.extents.entry(extent).or_default().home.get_or_insert(self.me) == self.me
    }

    pub(super) fn look_up_home(&mut self, cx: &mut Context, extent: ExtentId) {
        if let std::collections::btree_map::Entry::Vacant(entry) = self.extents.entry(extent) {
            entry.insert(Extent::default());
            self.send(cx, self.registrars.registrar(extent), extent.first(), Body::HomeLookup);
        }
    }

    pub(super) fn on_home_lookup(&mut self, cx: &mut Context, from: MemberNo, extent: ExtentId) {
        if self.registrars.registrar(extent) != self.me {
            return cx.violation(from, extent.first(), Violation::NotHome);
        }
        if let Some(recovery) = &mut self.recovery {
            return recovery.deferred_lookups.push((from, extent));
        }
        if !self.registered.contains_key(&extent) {
            self.register(cx, from, extent);
        }
        match self.registered.get_mut(&extent) {
            Some(Registration { awaiting_backup: Some(waiting), .. }) => waiting.push(from),
            Some(Registration { home, awaiting_backup: None }) => {
                let home = *home;
                self.send(cx, from, extent.first(), Body::HomeReply { home });
                if mutant!(self, ForgetRegistration) {
                    self.registered.remove(&extent);
                }
            }
            None => {}
        }
    }

    fn register(&mut self, cx: &mut Context, requester: MemberNo, extent: ExtentId) {
        let chosen = self.config.placement.home(extent, requester, self.me);
        let home = if self.view.members.iter().any(|m| m.no == chosen) { chosen } else { self.me };
        self.registered.insert(extent, Registration { home, awaiting_backup: None });
        self.back_up(cx, extent);
    }

    /// Copies a registration to the backup if this node is both the registrar and the home.
    pub(super) fn back_up(&mut self, cx: &mut Context, extent: ExtentId) {
        let me = self.me;
        // Every member reports its known extents during recovery, so a new member can serve as the backup if
        // there is no other candidate.
        let newcomer = || self.view.members.iter().map(|m| m.no).find(|no| *no != me);
        let Some(backup) = self.registrars.backup(extent).or_else(newcomer) else { return };
        if let Some(registration) = self.registered.get_mut(&extent)
            && registration.home == me
        {
            registration.awaiting_backup.get_or_insert_default();
            self.send(cx, backup, extent.first(), Body::HomeBackup { home: me });
        }
    }

    /// Backs up the registrations of all extents for which this node is also the home.
    pub(super) fn back_up_all(&mut self, cx: &mut Context) {
        let homed_here = self.registered.iter().filter(|(_, r)| r.home == self.me).map(|(extent, _)| *extent);
        for extent in homed_here.collect::<Vec<_>>() {
            self.back_up(cx, extent);
        }
    }

    pub(super) fn on_home_backup(
        &mut self,
        cx: &mut Context,
        from: MemberNo,
        extent: ExtentId,
        home: MemberNo,
    ) {
        self.on_home_reply(cx, from, extent, home);
        self.send(cx, from, extent.first(), Body::HomeBackupAck);
    }

    pub(super) fn on_home_backup_ack(&mut self, cx: &mut Context, from: MemberNo, extent: ExtentId) {
        let Some(registration) = self.registered.get_mut(&extent) else {
            return cx.violation(from, extent.first(), Violation::Unsolicited);
        };
        let home = registration.home;
        for requester in registration.awaiting_backup.take().unwrap_or_default() {
            self.send(cx, requester, extent.first(), Body::HomeReply { home });
        }
    }

    pub(super) fn on_home_reply(
        &mut self,
        cx: &mut Context,
        from: MemberNo,
        extent: ExtentId,
        home: MemberNo,
    ) {
        if *self.extents.entry(extent).or_default().home.get_or_insert(home) != home {
            return cx.violation(from, extent.first(), Violation::NotHome);
        }
        let wanted: Vec<_> = self.held.range(extent.first()..=extent.last()).map(|(page, _)| page).collect();
        for page in wanted {
            self.advance(cx, page);
        }
    }
}
