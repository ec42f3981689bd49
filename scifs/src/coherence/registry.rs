//! Home lookup. A node asks an extent's registrar for the home once and caches the reply.
//!
//! Before any page of an extent is granted, its *witnesses* (the registrar and the anchors) record that it is
//! in use. A cluster that keeps its quorum also keeps an anchor, so the pages of failed members are never
//! mistaken for untouched zero pages.

use super::copyset::CopySet;
use super::engine::{Context, Engine, mutant};
use super::ids::{Epoch, ExtentId, MemberNo, PageId};
use super::input::Violation;
use super::message::{Body, Doubt};

/// What a node knows about an extent that it uses or is the home of.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Extent {
    /// `None` while the lookup is outstanding.
    pub(super) home: Option<MemberNo>,
    /// On the home: the epoch in which it inherited the extent, or 0.
    pub(super) homed_since: Epoch,
    /// On the home: the members that may hold pages.
    pub(super) users: CopySet,
    /// Set while the extent needs a rebuild or has lost pages. Other nodes learn it from a leaving home.
    pub(super) doubt: Option<Doubt>,
}

/// A new registration that the anchors are recording.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Backup {
    awaiting: CopySet,
    requesters: CopySet,
}

impl Extent {
    /// Returns whether pages without a directory entry are lost rather than untouched.
    pub(super) fn is_lost(&self) -> bool {
        self.doubt.is_some_and(|doubt| doubt.lost)
    }
}

impl Engine {
    pub(super) fn home_of(&self, page: PageId) -> Option<MemberNo> {
        self.extents.get(&page.extent()).and_then(|e| e.home)
    }

    /// Returns an extent's home, even if this node knows it only as a witness.
    pub(super) fn known_home(&self, extent: ExtentId) -> Option<MemberNo> {
        self.home_of(extent.first()).or_else(|| self.registered.get(&extent).copied())
    }

    pub(super) fn known_homes(&self) -> impl Iterator<Item = (ExtentId, MemberNo)> {
        let used = self.extents.iter().filter_map(|(id, extent)| Some((*id, extent.home?)));
        let witnessed = self.registered.iter().filter(|(id, _)| self.home_of(id.first()).is_none());
        used.chain(witnessed.map(|(id, home)| (*id, *home)))
    }

    /// Records a user of an extent. Returns whether this node is the home, assuming that role if no home is
    /// known yet: a requester may learn the assignment from the registrar before the home does.
    pub(super) fn add_user(&mut self, extent: ExtentId, user: MemberNo) -> bool {
        let extent = self.extents.entry(extent).or_default();
        let is_home = *extent.home.get_or_insert(self.me) == self.me;
        if is_home {
            extent.users.insert(user);
        }
        is_home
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
        if let Some(barrier) = &mut self.barrier {
            return barrier.deferred_lookups.push((from, extent));
        }
        let home = self.registered.get(&extent).copied().unwrap_or_else(|| self.register(cx, from, extent));
        match self.backups.get_mut(&extent) {
            Some(backup) => backup.requesters.insert(from),
            None => self.reply_with_home(cx, from, extent, home),
        }
    }

    fn reply_with_home(&mut self, cx: &mut Context, to: MemberNo, extent: ExtentId, home: MemberNo) {
        self.send(cx, to, extent.first(), Body::HomeReply { home });
        if mutant!(self, ForgetRegistration) {
            self.registered.remove(&extent);
        }
    }

    /// Assigns an extent's home and has the anchors record it.
    fn register(&mut self, cx: &mut Context, requester: MemberNo, extent: ExtentId) -> MemberNo {
        let chosen = self.config.placement.home(extent, requester, self.me);
        let home = if self.view.members.iter().any(|m| m.no == chosen) { chosen } else { self.me };
        self.registered.insert(extent, home);
        // The home learns of the extent from its first request.
        let anchors = self.registrars.anchors().filter(|no| ![self.me, home].contains(no));
        let awaiting: CopySet = anchors.filter(|_| !mutant!(self, SkipAnchors)).collect();
        awaiting.iter().for_each(|anchor| self.send(cx, anchor, extent.first(), Body::HomeBackup { home }));
        if !awaiting.is_empty() {
            self.backups.insert(extent, Backup { awaiting, requesters: CopySet::default() });
        }
        home
    }

    pub(super) fn on_home_backup(
        &mut self,
        cx: &mut Context,
        from: MemberNo,
        extent: ExtentId,
        home: MemberNo,
    ) {
        if self.registrars.registrar(extent) != from || *self.registered.entry(extent).or_insert(home) != home
        {
            return cx.violation(from, extent.first(), Violation::NotHome);
        }
        self.send(cx, from, extent.first(), Body::HomeBackupAck);
    }

    pub(super) fn on_home_backup_ack(&mut self, cx: &mut Context, from: MemberNo, extent: ExtentId) {
        let (Some(backup), Some(&home)) = (self.backups.get_mut(&extent), self.registered.get(&extent))
        else {
            return cx.violation(from, extent.first(), Violation::Unsolicited);
        };
        backup.awaiting.remove(from);
        if backup.awaiting.is_empty()
            && let Some(backup) = self.backups.remove(&extent)
        {
            backup.requesters.iter().for_each(|requester| self.reply_with_home(cx, requester, extent, home));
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
        let wanted: Vec<_> = self.active_pages.range(extent.first()..=extent.last()).copied().collect();
        for page in wanted {
            self.advance(cx, page);
        }
        self.locate_retained_extents(cx);
    }
}
