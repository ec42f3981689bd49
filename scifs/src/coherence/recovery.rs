//! Recovery after an epoch change.
//!
//! Each member aborts its open transactions, reports its pages to their homes and its known extents to their
//! registrars, and reissues its outstanding requests. A home waits for the reports of all members and
//! rebuilds its directory from them (`rebuild.rs`) before it serves requests again.

use std::collections::{BTreeMap, BTreeSet};

use super::engine::{Constant, Context, Engine, mutant};
use super::ids::{Epoch, ExtentId, MemberNo, PageId, SegmentId};
use super::input::{Effect, Member, View};
use super::limits::REPORT_ITEMS_MAX;
use super::local_page::{Busy, LocalPage};
use super::message::{Body, ExtentReport, HeldAs, PageReport, Report};
use super::page_state::{PageEvent, PageState};
use super::placement::Registrars;
use super::protocol::Holders;
use super::registry::{Extent, Registration};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Recovery {
    /// The last epoch in which the directory was accurate.
    pub(super) base: Epoch,
    awaiting: BTreeSet<MemberNo>,
    pub(super) pages: BTreeMap<PageId, Vec<(MemberNo, HeldAs, u64)>>,
    /// Home lookups deferred until recovery completes.
    pub(super) deferred_lookups: Vec<(MemberNo, ExtentId)>,
}

/// Placeholder for the header of a message that does not refer to a particular page.
pub(super) const NO_PAGE: PageId = PageId { segment: SegmentId(0), index: 0 };

impl Engine {
    pub(super) fn change_view(&mut self, cx: &mut Context, view: View) {
        let before = self.epoch();
        if view.epoch == before {
            // A new member holds no pages, so a join needs no recovery. It does give a previously single node
            // a backup for its registrations.
            let was_alone = self.view.members.len() == 1;
            let members = std::mem::replace(&mut self.view, view.into());
            if was_alone {
                self.back_up_all(cx);
            }
            self.notify_new_members(cx, &members);
            return;
        }
        if view.epoch.0 != before.0 + 1 {
            return cx.effects.push(Effect::Rejoin);
        }
        self.registrars = Constant::new(Registrars::new(&view));
        let members = std::mem::replace(&mut self.view, view.into());
        self.restart_leave();
        self.mark_inherited_lost(&members);
        self.fence_pages(before);
        self.rehome(before);
        let base = self.recovery.take().map_or(before, |unfinished| unfinished.base);
        let awaiting = self.view.members.iter().map(|m| m.no).collect();
        let recovery = Recovery { base, awaiting, pages: BTreeMap::new(), deferred_lookups: Vec::new() };
        self.recovery = (!mutant!(self, ServeBeforeReports)).then(|| Box::new(recovery));
        self.report_all(cx);
        let wanted: Vec<_> =
            self.held.iter().filter(|(_, h)| h.busy.is_some()).map(|(page, _)| page).collect();
        for page in wanted {
            if !mutant!(self, DontReissueRequests) {
                self.advance(cx, page);
            }
        }
        for (from, message) in std::mem::take(&mut self.future_messages) {
            self.receive(cx, from, message);
        }
    }

    /// Returns whether `member` has been in the cluster continuously since `epoch`.
    pub(super) fn survives(&self, member: MemberNo, epoch: Epoch) -> bool {
        self.view.members.iter().any(|m| m.no == member && m.joined <= epoch)
    }

    fn fence_pages(&mut self, before: Epoch) {
        let free_transferred = mutant!(self, DropInTransferAtFence);
        let mut held = std::mem::take(&mut self.held);
        for page in held.values_mut() {
            if let Ok(state) = page.state.on(PageEvent::Fence) {
                page.state = state;
            }
            if free_transferred && page.state == PageState::InTransfer {
                page.state = PageState::Invalid;
            }
            if let Some(busy) = &mut page.busy {
                let recipient = busy.recipient.filter(|t| self.survives(*t, before));
                let (waiters, revoking) =
                    (std::mem::take(&mut busy.waiters), std::mem::take(&mut busy.revoking));
                **busy = Busy { waiters, revoking, timer: busy.timer, recipient, ..Busy::default() };
            }
            page.normalize();
        }
        held.retain(|page| !page.is_unused());
        self.held = held;
        for entry in self.directory.values_mut() {
            if let Some(busy) = &mut entry.busy {
                busy.queue.clear();
            }
        }
    }

    /// Reassigns the extents of departed homes to their registrars. All nodes compute the same result.
    fn rehome(&mut self, before: Epoch) {
        let untouched = mutant!(self, DontMarkExtentLost);
        for (extent, registration) in std::mem::take(&mut self.registered) {
            self.extents.entry(extent).or_default().home.get_or_insert(registration.home);
        }
        let mut extents = std::mem::take(&mut self.extents);
        extents.retain(|_, extent| extent.home.is_some());
        for (id, extent) in &mut extents {
            if extent.home.is_some_and(|home| !self.survives(home, before)) {
                let home = self.registrars.registrar(*id);
                // A graceful leave loses no data, so untouched pages stay untouched.
                let lost = if extent.home == self.view.handed_over { extent.lost } else { !untouched };
                *extent = Extent { home: Some(home), lost, inherited: home == self.me };
            }
        }
        self.extents = extents;
    }

    /// Marks inherited extents lost if a member fails during recovery. It may have held any of their pages
    /// without having reported them.
    fn mark_inherited_lost(&mut self, before: &View) {
        let graceful = self.view.handed_over;
        let died = |m: &Member| !self.survives(m.no, before.epoch) && Some(m.no) != graceful;
        if self.recovery.is_none() || !before.members.iter().any(died) || mutant!(self, DontMarkInheritedLost)
        {
            return;
        }
        let inherited = self.extents.iter().filter(|(_, extent)| extent.inherited).map(|(id, _)| *id);
        inherited.collect::<Vec<_>>().into_iter().for_each(|extent| self.mark_lost(extent));
    }

    /// Marks all pages without a holder as lost in an extent homed here.
    fn mark_lost(&mut self, extent: ExtentId) {
        self.extents.entry(extent).or_default().lost = true;
        // Earlier requests may already have created directory entries.
        let pages: Vec<_> =
            self.directory.range(extent.first()..=extent.last()).map(|(page, _)| page).collect();
        for page in pages {
            let entry = self.entry(page);
            if entry.holders == Holders::Untouched {
                entry.holders = Holders::Lost;
            }
        }
    }

    /// Sends a report to every member. Empty reports are sent too, because each member waits for all.
    pub(super) fn report_all(&mut self, cx: &mut Context) {
        let mut reports: BTreeMap<MemberNo, Report> =
            self.view.members.iter().map(|m| (m.no, Report::default())).collect();
        for (extent, known) in &self.extents {
            let Some(home) = known.home else { continue };
            let report = ExtentReport { extent: *extent, home, lost: known.lost };
            for to in BTreeSet::from([home, self.registrars.registrar(*extent)]) {
                reports.entry(to).or_default().extents.push(report);
            }
        }
        for (page, held) in self.held.iter() {
            if let (Some(home), Some(held_as)) = (self.home_of(page), self.held_as(held)) {
                let report = PageReport { page, held: held_as, version: held.version };
                reports.entry(home).or_default().pages.push(report);
            }
        }
        for (to, report) in reports {
            self.send_report(cx, to, report);
        }
    }

    fn held_as(&self, held: &LocalPage) -> Option<HeldAs> {
        match held.state {
            PageState::Shared if mutant!(self, HideShared) => None,
            PageState::Shared => Some(HeldAs::Shared),
            PageState::Exclusive => Some(HeldAs::Exclusive),
            PageState::InTransfer => {
                let revive = mutant!(self, RestoreStaleCopy);
                let recipient_alive = revive || held.busy.as_deref().is_some_and(|b| b.recipient.is_some());
                Some(HeldAs::InTransfer { recipient_alive })
            }
            _ => None,
        }
    }

    fn send_report(&self, cx: &mut Context, to: MemberNo, report: Report) {
        let Report { mut extents, mut pages, .. } = report;
        loop {
            let rest_extents = extents.split_off(extents.len().min(REPORT_ITEMS_MAX));
            // Send extents first, so that a new home learns of its role before it receives page reports.
            let room = if rest_extents.is_empty() { REPORT_ITEMS_MAX - extents.len() } else { 0 };
            let rest_pages = pages.split_off(pages.len().min(room));
            let last = rest_extents.is_empty() && rest_pages.is_empty();
            self.send(cx, to, NO_PAGE, Body::Report(Box::new(Report { extents, pages, last })));
            if last {
                return;
            }
            (extents, pages) = (rest_extents, rest_pages);
        }
    }

    pub(super) fn on_report(&mut self, cx: &mut Context, from: MemberNo, report: Report) {
        let me = self.me;
        for ExtentReport { extent, home, lost } in report.extents {
            if self.registrars.registrar(extent) == me {
                self.registered.entry(extent).or_insert(Registration { home, awaiting_backup: None });
            }
            if home == me {
                let known = self.extents.entry(extent).or_default();
                known.inherited |= known.home != Some(me) && self.recovery.is_some();
                known.home = Some(me);
                if lost && !known.lost {
                    self.mark_lost(extent);
                }
            }
        }
        let Some(recovery) = &mut self.recovery else { return };
        for PageReport { page, held, version } in report.pages {
            recovery.pages.entry(page).or_default().push((from, held, version));
        }
        if report.last {
            recovery.awaiting.remove(&from);
            if recovery.awaiting.is_empty() {
                self.finish_recovery(cx);
            }
        }
    }
}
