//! Graceful leave: a member hands over its pages so that no data is lost.
//!
//! 1. After [`Input::Leave`], the home ignores a `Put` unless a third member also holds the page. The driver
//!    issues no more faults. It disposes of each page listed by [`Engine::to_hand_over`] with `Evict` (to the
//!    page's home) or `Offer` (to a member with free memory, which accepts with an ordinary `Get`).
//! 2. After [`Input::Close`], the home serves only diffs. Once the other transactions have completed, it
//!    sends every member a `Leave` with the extents that member may inherit. The `LeaveAck` proves that all
//!    earlier grants have arrived.
//! 3. [`Engine::has_handed_over`] then reports that no page held or homed here depends on this node, and the
//!    driver informs the membership service. This holds only for the current epoch; an epoch change restarts
//!    the procedure.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use super::directory::{Busy, Entry, Request};
use super::engine::{Context, Engine, mutant};
use super::ids::{MapperId, MemberNo, Mode, PageId};
use super::input::{View, Violation};
use super::local_page::{LocalPage, Waiter};
use super::message::{Body, Doubt, ExtentReport, Report};
use super::page_state::PageState;
use super::placement::Registrars;
use super::protocol::Holders;
use super::recovery::NO_PAGE;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum LeavePhase {
    HandingOver,
    /// Waiting for open transactions to complete. Only diffs start new ones.
    Closing,
    /// `Leave` has been sent. The `awaiting` members have not acked it yet.
    Closed {
        awaiting: BTreeSet<MemberNo>,
    },
}

/// Why a page still prevents this member from leaving.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum HandoverState {
    /// The page is homed here and no other member holds it. Offer it to one.
    SoleCopy,
    /// The page is homed elsewhere. Evict it, or offer it to another member first if the home is full.
    RemoteHome,
    /// An operation on the page is in progress, or this is a retained copy. Wait.
    Busy,
}

impl Engine {
    /// Starts the graceful leave.
    pub(super) fn begin_leaving(&mut self) {
        self.leaving.get_or_insert(LeavePhase::HandingOver);
    }

    /// Returns whether the page's requests must wait for recovery.
    pub(super) fn awaits_recovery(&self, page: PageId) -> bool {
        let recovering = self.barrier.is_some() || self.rebuilds.base(page.extent()).is_some();
        recovering && !mutant!(self, ServeBeforeReports)
    }

    /// Returns a test for the requests to serve. A closed home still serves diffs, because an open
    /// transaction, possibly of another shard, may be waiting for their writer's release.
    pub(super) fn request_filter(&self) -> impl Fn(&Request) -> bool + use<> {
        let closed = matches!(self.leaving, Some(LeavePhase::Closing | LeavePhase::Closed { .. }));
        let (all, diffs) = (!closed || mutant!(self, GrantAfterClose), !mutant!(self, StallDiffsAfterClose));
        move |request| all || diffs && matches!(request, Request::Diff(..))
    }

    pub(super) fn close(&mut self, cx: &mut Context) {
        if self.recovering() {
            return;
        }
        // The evictions of `reconcile_copies` precede the diffs, and would block them.
        let is_evicting = |busy: &Busy| matches!(busy.queue.front(), Some(Request::Put(_)));
        if self.leaving == Some(LeavePhase::HandingOver) && !self.blocked().any(is_evicting) {
            self.leaving = Some(LeavePhase::Closing);
        }
        if self.leaving != Some(LeavePhase::Closing) || !self.is_quiescent() {
            return;
        }
        self.leaving = Some(LeavePhase::Closed { awaiting: BTreeSet::new() });
        let others = self.view.members.iter().map(|m| m.no).filter(|no| *no != self.me);
        self.announce_leave(cx, others.collect());
    }

    /// Sends `Leave` to new members, which may have received grants before this node learned of their join.
    pub(super) fn notify_new_members(&mut self, cx: &mut Context, before: &View) {
        if matches!(self.leaving, Some(LeavePhase::Closed { .. })) {
            let new = self.view.members.iter().filter(|m| !before.members.contains(m));
            self.announce_leave(cx, new.map(|m| m.no).collect());
        }
    }

    fn announce_leave(&mut self, cx: &mut Context, to: BTreeSet<MemberNo>) {
        self.send_leave(cx, &to);
        if let Some(LeavePhase::Closed { awaiting }) = &mut self.leaving {
            awaiting.extend(to);
        }
    }

    /// Restarts the leave after an epoch change, which invalidates the handover.
    pub(super) fn restart_leave(&mut self) {
        if self.leaving.is_some() {
            self.leaving = Some(LeavePhase::HandingOver);
        }
    }

    fn blocked(&self) -> impl Iterator<Item = &Busy> {
        self.blocked_entries.iter().filter_map(|page| self.directory.get(page)?.busy.as_deref())
    }

    /// Returns whether no page is changing hands. An update may be open: its writer resends the diff.
    fn is_quiescent(&self) -> bool {
        self.blocked().all(|busy| busy.transaction.is_none() || busy.update.is_some())
            && self.diffs.is_empty()
            && self.held.iter().all(|(page, held)| {
                self.home_of(page) == Some(self.me)
                    && held.state != PageState::InTransfer
                    && (held.retained.is_none() || mutant!(self, LeaveWithRetainedCopy))
            })
    }

    /// Sends `Leave` to `members`. Each extent homed here is reported to its witnesses in the next epoch
    /// (assuming no other membership change), with a doubt if it has lost pages.
    fn send_leave(&self, cx: &mut Context, members: &BTreeSet<MemberNo>) {
        let mut after = View { epoch: self.epoch().next(), ..(*self.view).clone() };
        after.members.retain(|m| m.no != self.me);
        let next_registrars = Registrars::new(&after);
        let mut reports: BTreeMap<_, _> = members.iter().map(|to| (*to, Vec::new())).collect();
        for (&extent, known) in self.extents.iter().filter(|(_, known)| known.home == Some(self.me)) {
            let doubt = known.doubt.filter(|_| !mutant!(self, HideLostWhenLeaving));
            let doubt = doubt.map(|doubt| Doubt { lost: true, ..doubt });
            for to in next_registrars.witnesses(extent).collect::<BTreeSet<_>>() {
                let report = ExtentReport { extent, home: self.me, doubt, has_pages: false };
                reports.entry(to).and_modify(|extents| extents.push(report));
            }
        }
        reports.into_iter().for_each(|(to, extents)| self.send_report(cx, to, &extents, Body::Leave));
    }

    pub(super) fn on_leave(&mut self, cx: &mut Context, from: MemberNo, report: Report) {
        for ExtentReport { extent, home, doubt, .. } in report.extents {
            let known = self.extents.entry(extent).or_default();
            if home != from || *known.home.get_or_insert(home) != home {
                return cx.violation(from, extent.first(), Violation::NotHome);
            }
            known.doubt = doubt;
        }
        if report.last {
            self.send(cx, from, NO_PAGE, Body::LeaveAck);
        }
    }

    pub(super) fn on_leave_ack(&mut self, cx: &mut Context, from: MemberNo) {
        let awaited = match &mut self.leaving {
            Some(LeavePhase::Closed { awaiting }) => awaiting.remove(&from),
            _ => false,
        };
        if !awaited {
            cx.violation(from, NO_PAGE, Violation::Unsolicited);
        }
    }

    /// Fetches a page offered by a member that is leaving or short of memory.
    pub(super) fn on_offer(&mut self, cx: &mut Context, page: PageId) {
        if self.leaving.is_none() {
            self.request_access(cx, page, Waiter::new(MapperId::DIRECT, Mode::Write));
        }
    }

    /// Iterates in order over the pages after `after` that still prevent this member from leaving.
    pub fn to_hand_over(&self, after: Option<PageId>) -> impl Iterator<Item = (PageId, HandoverState)> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let held = self.held.range((from, Bound::Unbounded));
        held.filter_map(|(page, held)| Some((page, self.handover_state_of(page, held)?)))
    }

    /// Returns why `page` prevents this member from leaving, or `None` if it does not.
    pub fn handover_state(&self, page: PageId) -> Option<HandoverState> {
        self.handover_state_of(page, self.held.get(&page)?)
    }

    fn handover_state_of(&self, page: PageId, held: &LocalPage) -> Option<HandoverState> {
        if held.has_diffs || held.retained.is_some() && !mutant!(self, LeaveWithRetainedCopy) {
            return Some(HandoverState::Busy);
        }
        if self.home_of(page) != Some(self.me) {
            let busy = held.busy.is_some()
                || held.state.is_pending()
                || held.is_mapped()
                || held.state == PageState::InTransfer;
            return Some(if busy { HandoverState::Busy } else { HandoverState::RemoteHome });
        }
        let entry = self.directory.get(&page)?;
        match entry.transaction() {
            _ if self.recovering() => Some(HandoverState::Busy),
            Some(_) => Some(HandoverState::Busy),
            None => (!self.survives_leave(entry)).then_some(HandoverState::SoleCopy),
        }
    }

    /// Returns whether a page homed here has another holder or no data at all. Only members of the current
    /// view count, because only they confirm delivery with a `LeaveAck`.
    fn survives_leave(&self, entry: &Entry) -> bool {
        match &entry.holders {
            _ if mutant!(self, LeaveWithLastCopy) => true,
            Holders::Untouched | Holders::Lost => true,
            Holders::Exclusive(owner) => self.is_peer(*owner),
            Holders::Shared(set) => set.iter().any(|no| self.is_peer(no)),
        }
    }

    fn is_peer(&self, no: MemberNo) -> bool {
        no != self.me && self.view.members.iter().any(|m| m.no == no)
    }

    /// Returns whether this node can leave without losing data. Once true, stays true until the epoch
    /// changes.
    pub fn has_handed_over(&self) -> bool {
        let acked = match &self.leaving {
            Some(LeavePhase::Closed { awaiting }) => {
                awaiting.is_empty() || mutant!(self, DontWaitForLeaveAck)
            }
            _ => false,
        };
        acked && self.is_quiescent() && self.directory.values().all(|entry| self.survives_leave(entry))
    }

    /// Returns whether a leaving home ignores this request. Evicting a redundant copy is still allowed,
    /// because it frees memory for the pages being handed over.
    pub(super) fn declines(&self, page: PageId, request: &Request) -> bool {
        let Request::Put(requester) = *request else { return false };
        let is_last_remote_copy = || match self.directory.get(&page).map(|entry| &entry.holders) {
            Some(Holders::Shared(set)) => !set.iter().any(|no| no != requester && self.is_peer(no)),
            _ => true,
        };
        self.leaving.is_some() && is_last_remote_copy()
    }
}
