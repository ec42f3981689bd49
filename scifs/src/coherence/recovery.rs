//! The first phase of recovery after an epoch change: finding the extents that need a rebuild.
//!
//! Each member aborts its open transactions and reports only the extents that the change affects. A home
//! serves no request until all members have reported. It then rebuilds the affected extents in the background
//! (`rebuild.rs`), and serves the others at once. Idle pages are not visited.

use std::collections::{BTreeMap, BTreeSet};

use super::copyset::CopySet;
use super::engine::{Constant, Context, Engine, mutant};
use super::ids::{Epoch, ExtentId, MemberNo, PageId, SegmentId};
use super::input::{Effect, Member, View, Violation};
use super::limits::REPORT_ITEMS_MAX;
use super::local_page::{Busy, IN_DOUBT};
use super::message::{Body, Doubt, ExtentReport, Report};
use super::page_state::{PageEvent, PageState};
use super::placement::Registrars;

/// The exchange of reports at the start of an epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Barrier {
    awaiting_reports: CopySet,
    awaiting_acks: CopySet,
    /// Home lookups deferred until the barrier is complete.
    pub(super) deferred_lookups: Vec<(MemberNo, ExtentId)>,
}

/// Placeholder for the header of a message that does not refer to a particular page.
pub(super) const NO_PAGE: PageId = PageId { segment: SegmentId(0), index: 0 };

impl Engine {
    pub(super) fn change_view(&mut self, cx: &mut Context, view: View) {
        if view.epoch == self.epoch() {
            // A new member holds no pages and has no role until the next epoch.
            let before = std::mem::replace(&mut self.view, view.into());
            return self.notify_new_members(cx, &before);
        }
        if view.epoch.0 != self.epoch().0 + 1 {
            return cx.effects.push(Effect::Rejoin);
        }
        let registrars = std::mem::replace(&mut self.registrars, Constant::new(Registrars::new(&view)));
        let before = std::mem::replace(&mut self.view, view.into());
        self.restart_leave();
        self.fence(before.epoch);
        self.review_homed_extents(&before);
        self.reassign(before.epoch, &registrars);
        self.doubt_retained_extents();
        self.resend_diffs(cx);
        self.begin_barrier(cx);
        for page in self.active_pages.clone() {
            if !mutant!(self, DontReissueRequests) {
                self.advance(cx, page);
            }
        }
        self.locate_retained_extents(cx);
        for (from, message) in std::mem::take(&mut self.future_messages) {
            self.receive(cx, from, message);
        }
    }

    /// Returns whether `member` has been in the cluster continuously since `epoch`.
    pub(super) fn survives(&self, member: MemberNo, epoch: Epoch) -> bool {
        self.view.members.iter().any(|m| m.no == member && m.joined <= epoch)
    }

    pub(super) fn has_pages_in(&self, extent: ExtentId) -> bool {
        self.held.range(extent.first()..=extent.last()).next().is_some()
    }

    /// Queues an extent for reporting to its home and witnesses.
    pub(super) fn queue_report(&mut self, extent: ExtentId, doubt: Option<Doubt>) {
        let queued = self.unreported.entry(extent).or_default();
        *queued = Doubt::merge(*queued, doubt);
    }

    /// Aborts everything in flight in epoch `before`, and marks the extents concerned for a rebuild.
    pub(super) fn fence(&mut self, before: Epoch) {
        self.backups.clone().into_keys().for_each(|extent| self.queue_report(extent, None));
        self.backups.clear();
        self.extents.retain(|_, extent| extent.home.is_some());
        self.rebuilds.restart();
        self.doubt_unacked_diffs(before.next());
        for page in self.active_pages.clone() {
            if self.fence_page(page, before) && !mutant!(self, IgnoreAbortedRequest) {
                self.queue_report(page.extent(), Some(Doubt::since(before.next())));
            }
        }
        for page in self.blocked_entries.clone() {
            let entry = self.entry(page);
            entry.busy().queue.clear();
            if entry.transaction().is_none() {
                entry.busy = None;
                self.blocked_entries.remove(&page);
            } else if !mutant!(self, IgnoreOpenTransaction) {
                self.schedule_rebuild(page.extent(), before.next());
            }
        }
    }

    /// Aborts a page's requests. Returns whether the home may now be wrong about this node's copy.
    fn fence_page(&mut self, page: PageId, before: Epoch) -> bool {
        let recipient = self.transfer_recipient(page).filter(|to| self.survives(*to, before));
        let free_transferred = mutant!(self, DropInTransferAtFence);
        let Some(held) = self.held.get_mut(&page) else { return false };
        let was_unsettled = held.state.is_pending() || held.state == PageState::InTransfer;
        held.state = held.state.on(PageEvent::Fence).unwrap_or(held.state);
        if held.state == PageState::InTransfer && (recipient.is_none() || free_transferred) {
            // The recipient may or may not have modified the page. That becomes known if it rejoins.
            held.state = PageState::Invalid;
            if !free_transferred {
                held.retained = Some(IN_DOUBT);
                *self.retained_counts.entry(page.extent()).or_default() += 1;
            }
        }
        if let Some(busy) = &mut held.busy {
            let (waiters, revoking) = (std::mem::take(&mut busy.waiters), std::mem::take(&mut busy.revoking));
            **busy = Busy { waiters, revoking, timer: busy.timer, recipient, ..Busy::default() };
        }
        self.tidy(page);
        was_unsettled
    }

    /// Schedules a rebuild of the extents homed here that a failed member used, or whose lost pages can now
    /// be accounted for.
    fn review_homed_extents(&mut self, before: &View) {
        let departed = |m: &&Member| !self.survives(m.no, before.epoch);
        let departed: Vec<_> = before.members.iter().filter(departed).map(|m| m.no).collect();
        let failed: Vec<_> = departed.iter().filter(|no| Some(**no) != self.view.handed_over).collect();
        let ignore_users = mutant!(self, IgnoreFailedUser);
        let mark_inherited = !failed.is_empty() && !mutant!(self, DontMarkInheritedLost);
        let mut affected = Vec::new();
        for (id, extent) in self.extents.iter_mut().filter(|(_, extent)| extent.home == Some(self.me)) {
            // Until an inherited extent is rebuilt, the failed member may have held any of its pages.
            if mark_inherited && self.rebuilds.base(*id).is_some_and(|base| base < extent.homed_since) {
                extent.doubt.iter_mut().for_each(|doubt| doubt.lost = true);
            }
            let was_used = failed.iter().any(|no| extent.users.contains(**no)) && !ignore_users;
            if was_used || extent.doubt.is_some_and(|doubt| self.view.all_returned_since(doubt.since)) {
                affected.push(*id);
            }
            departed.iter().for_each(|no| extent.users.remove(*no));
        }
        affected.into_iter().for_each(|extent| self.schedule_rebuild(extent, self.epoch()));
    }

    /// Moves the extents of a departed home to their registrars, and queues a report for each extent that has
    /// a new home or witness. All nodes compute the same result.
    fn reassign(&mut self, before: Epoch, previous: &Registrars) {
        if *self.registrars == *previous {
            return;
        }
        let new_anchor = self.registrars.anchors().any(|no| previous.anchors().all(|old| old != no));
        for (id, home) in self.known_homes().collect::<Vec<_>>() {
            let registrar = self.registrars.registrar(id);
            if self.survives(home, before) {
                if new_anchor || registrar != previous.registrar(id) {
                    self.queue_report(id, None);
                }
                continue;
            }
            let failed = Some(home) != self.view.handed_over && !mutant!(self, DontMarkExtentLost);
            let mut doubt = Some(Doubt { since: self.epoch(), lost: failed, new_home: self.epoch() });
            self.registered.entry(id).and_modify(|home| *home = registrar);
            if let Some(extent) = self.extents.get_mut(&id) {
                extent.home = Some(registrar);
                doubt = Doubt::merge(doubt, extent.doubt.take());
            }
            self.queue_report(id, doubt);
        }
    }

    /// Reports the queued extents, and starts waiting for the reports and acks of all members. The extents
    /// stay queued until then, in case the epoch changes again.
    pub(super) fn begin_barrier(&mut self, cx: &mut Context) {
        let mut reports: BTreeMap<_, _> = self.view.members.iter().map(|m| (m.no, Vec::new())).collect();
        for (&extent, &doubt) in &self.unreported {
            let Some(home) = self.known_home(extent) else { continue };
            // A member whose lookup is outstanding becomes a user with its first request.
            let has_pages = self.home_of(extent.first()).is_some() && self.has_pages_in(extent);
            for to in self.registrars.witnesses(extent).chain([home]).collect::<BTreeSet<_>>() {
                reports.entry(to).or_default().push(ExtentReport { extent, home, doubt, has_pages });
            }
        }
        self.barrier = Some(Box::new(Barrier {
            awaiting_reports: self.view.members.iter().map(|m| m.no).collect(),
            awaiting_acks: reports.iter().filter(|(_, list)| !list.is_empty()).map(|(to, _)| *to).collect(),
            deferred_lookups: Vec::new(),
        }));
        for (to, extents) in reports {
            self.send_report(cx, to, &extents, Body::Report);
        }
    }

    /// Sends a list of extents in as many messages as it needs, and at least one.
    pub(super) fn send_report(
        &self,
        cx: &mut Context,
        to: MemberNo,
        mut extents: &[ExtentReport],
        body: fn(Box<Report>) -> Body,
    ) {
        loop {
            let (chunk, rest) = extents.split_at(extents.len().min(REPORT_ITEMS_MAX));
            self.send(cx, to, NO_PAGE, body(Box::new(Report::new(chunk.to_vec(), rest.is_empty()))));
            if rest.is_empty() {
                return;
            }
            extents = rest;
        }
    }

    pub(super) fn on_report(&mut self, cx: &mut Context, from: MemberNo, report: Report) {
        if self.barrier.is_none() && !report.extents.is_empty() {
            return cx.violation(from, NO_PAGE, Violation::Unsolicited);
        }
        for entry in report.extents {
            if self.registrars.witnesses(entry.extent).any(|no| no == self.me) {
                self.registered.entry(entry.extent).or_insert(entry.home);
            }
            if entry.home == self.me {
                self.accept_report(from, entry);
            }
        }
        if report.wants_ack {
            self.send(cx, from, NO_PAGE, Body::ReportAck);
        }
        if let Some(barrier) = self.barrier.as_mut().filter(|_| report.last) {
            barrier.awaiting_reports.remove(from);
            self.try_finish_barrier(cx);
        }
    }

    /// Records a report about an extent that is homed here.
    fn accept_report(&mut self, from: MemberNo, report: ExtentReport) {
        let extent = self.extents.entry(report.extent).or_default();
        extent.home = Some(self.me);
        if report.has_pages {
            extent.users.insert(from);
        }
        let Some(doubt) = report.doubt else { return };
        let is_new_home = doubt.new_home > extent.homed_since;
        extent.homed_since = extent.homed_since.max(doubt.new_home);
        // A report that is repeated after the first rebuild says nothing new about the previous home.
        let base = self.rebuilds.base(report.extent);
        let is_inherited = is_new_home || base.is_some_and(|base| base < extent.homed_since);
        extent.doubt = Doubt::merge(extent.doubt, Some(Doubt { lost: doubt.lost && is_inherited, ..doubt }));
        self.schedule_rebuild(report.extent, if is_new_home { doubt.new_home } else { self.epoch() });
    }

    pub(super) fn on_report_ack(&mut self, cx: &mut Context, from: MemberNo) {
        match self.barrier.as_mut().filter(|barrier| barrier.awaiting_acks.contains(from)) {
            Some(barrier) => barrier.awaiting_acks.remove(from),
            None => return cx.violation(from, NO_PAGE, Violation::Unsolicited),
        }
        self.try_finish_barrier(cx);
    }

    fn try_finish_barrier(&mut self, cx: &mut Context) {
        let is_complete = |b: &mut Box<Barrier>| b.awaiting_reports.is_empty() && b.awaiting_acks.is_empty();
        let Some(barrier) = self.barrier.take_if(is_complete) else { return };
        self.unreported.clear();
        for (from, extent) in barrier.deferred_lookups {
            self.on_home_lookup(cx, from, extent);
        }
        for page in self.blocked_entries.clone() {
            self.start(cx, page);
        }
        self.request_more_rebuilds(cx);
    }
}
