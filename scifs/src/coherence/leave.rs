//! Graceful leave: a member hands over its pages so that no data is lost.
//!
//! 1. After `Input::Leave`, the home ignores a `Put` unless a third member also holds the page. The driver
//!    issues no more faults. It disposes of each page listed by `Engine::to_hand_over` with `Evict` (to the
//!    page's home) or `Offer` (to a member with free memory, which accepts with an ordinary `Get`).
//! 2. After `Input::Close`, the home serves only diffs, and the requests with which other contributors *recall*
//!    the pages that only clients have. The driver offers those pages too. Once none is left and the other
//!    transactions have completed, the home sends every member a `Leave` with the extents that member may
//!    inherit. The `LeaveAck` proves that all earlier grants have arrived.
//! 3. `Engine::has_handed_over` then reports that no page held or homed here depends on this node, and the
//!    driver informs the membership service. This holds only for the current epoch; an epoch change restarts
//!    the procedure.

use std::collections::{BTreeMap, BTreeSet};

use super::context::{Context, Environment, NO_PAGE, mutant};
use super::directory::{BusyEntry, Directory, Entry, Request};
use super::extents::ExtentTable;
use super::holder::{Holder, LocalPage};
use super::ids::PageId;
use super::input::Violation;
use super::message::{Body, Doubt, ExtentReport, Report};
use super::page_state::PageState;
use super::protocol::Holders;
use crate::peers::{MemberNo, Registrars, View};

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) enum LeavePhase {
    #[default]
    Staying,
    HandingOver,
    /// Waiting for open transactions to complete. Only diffs and recalls start new ones.
    Closing,
    /// `Leave` has been sent. The `awaiting` members have not acked it yet.
    Closed {
        awaiting: BTreeSet<MemberNo>,
    },
}

/// Why a page still prevents this member from leaving.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum HandoverState {
    /// No other contributor holds the page, and this node is its home or has its fallback. Offer it to one.
    SoleCopy,
    /// The page is homed elsewhere. Evict it, or offer it to another member first if the home is full.
    RemoteHome,
    /// An operation on the page is in progress, or this is a retained copy. Wait.
    Busy,
}

/// Determines which pages still depend on this node.
#[derive(Clone, Copy)]
pub(crate) struct Handover<'a> {
    pub(super) env: &'a Environment,
    pub(super) holder: &'a Holder,
    pub(super) directory: &'a Directory,
    pub(super) extents: &'a ExtentTable,
    /// The directory cannot be trusted yet.
    pub(super) is_recovering: bool,
    /// Clients can no longer take the pages that are homed here.
    pub(super) is_closing: bool,
}

impl LeavePhase {
    pub(super) fn is_leaving(&self) -> bool {
        *self != Self::Staying
    }

    pub(super) fn begin(&mut self) {
        if *self == Self::Staying {
            *self = Self::HandingOver;
        }
    }

    pub(super) fn cancel(&mut self) {
        if *self == Self::HandingOver {
            *self = Self::Staying;
        }
    }

    /// Restarts the leave after an epoch change, which invalidates the handover.
    pub(super) fn restart(&mut self) {
        if self.is_leaving() {
            *self = Self::HandingOver;
        }
    }

    /// Returns whether the home serves a request in this phase.
    pub(super) fn serves(&self, env: &Environment, request: &Request) -> bool {
        match self {
            Self::Staying | Self::HandingOver => true,
            _ if mutant!(env, GrantAfterClose) => true,
            // An open transaction, possibly of another shard, may be waiting for the release of a diff's
            // writer.
            Self::Closing | Self::Closed { .. } => request.is_diff() && !mutant!(env, StallDiffsAfterClose),
        }
    }

    /// Dequeues the next request for a page that the home serves in this phase.
    pub(super) fn next_request(&self, env: &Environment, entry: &mut Entry) -> Option<Request> {
        match entry.dequeue(|request| self.serves(env, request)) {
            None if *self == Self::Closing => entry.dequeue_recall(env),
            next => next,
        }
    }

    /// Advances to `Closed`, as far as the pages allow.
    pub(super) fn close(&mut self, cx: &mut Context, handover: Handover<'_>) {
        if handover.is_recovering {
            return;
        }
        // A closed home serves no `Put`, so one at the head of a queue would block the diffs behind it.
        if *self == Self::HandingOver && !handover.has_eviction_first() {
            *self = Self::Closing;
        }
        if *self == Self::Closing && handover.is_quiescent() && !handover.leaves_pages_to_clients() {
            let awaiting = cx.env.peers().collect();
            send_leave(cx, handover.extents, &awaiting);
            *self = Self::Closed { awaiting };
        }
    }

    /// Sends `Leave` to new members, which may have received grants before this node learned of their join.
    pub(super) fn notify_new_members(&mut self, cx: &mut Context, extents: &ExtentTable, previous: &View) {
        let Self::Closed { awaiting } = self else { return };
        let joined = cx.env.view().members.iter().filter(|member| !previous.members.contains(member));
        let joined = joined.map(|member| member.no).collect();
        send_leave(cx, extents, &joined);
        awaiting.extend(joined);
    }

    pub(super) fn on_leave_ack(&mut self, cx: &mut Context, from: MemberNo) {
        match self {
            Self::Closed { awaiting } if awaiting.contains(&from) => {
                awaiting.remove(&from);
            }
            _ => cx.violation(from, NO_PAGE, Violation::Unsolicited),
        }
    }

    /// Returns whether all members have confirmed that this node's grants have arrived.
    pub(super) fn is_acked(&self, env: &Environment) -> bool {
        let Self::Closed { awaiting } = self else { return false };
        awaiting.is_empty() || mutant!(env, DontWaitForLeaveAck)
    }
}

fn is_idle_fallback(held: &LocalPage) -> bool {
    held.is_fallback() && !held.is_active() && !held.has_diffs
}

impl Handover<'_> {
    /// Returns why a page prevents this member from leaving, or `None` if it does not.
    pub(super) fn state_of(&self, page: PageId) -> Option<HandoverState> {
        // Before the home closes, a client that keeps writing would take each recalled page back.
        if self.is_closing && self.directory.get(page).is_some_and(|entry| self.needs_recall(entry)) {
            return Some(HandoverState::SoleCopy);
        }
        let held = self.holder.get(page)?;
        if is_idle_fallback(held) {
            // The home ends the fallback when a contributor has fetched the page.
            return self.is_needed(page, held).then_some(HandoverState::SoleCopy);
        }
        if held.has_diffs || self.awaits_decision(held) {
            return Some(HandoverState::Busy);
        }
        if !self.is_homed_here(page) {
            let is_busy = held.is_active() || held.is_mapped() || held.state == PageState::InTransfer;
            return Some(if is_busy { HandoverState::Busy } else { HandoverState::RemoteHome });
        }
        let entry = self.directory.get(page)?;
        if self.is_recovering || entry.transaction().is_some() {
            Some(HandoverState::Busy)
        } else if self.survives_leave(entry) {
            None
        } else {
            Some(HandoverState::SoleCopy)
        }
    }

    /// Returns whether no page depends on this node.
    pub(super) fn is_complete(&self) -> bool {
        self.is_quiescent() && self.directory.range(..).all(|(_, entry)| self.survives_leave(entry))
    }

    /// Returns whether no page is changing hands, and this node holds only pages that are homed here.
    fn is_quiescent(&self) -> bool {
        // An update may be open, because its writer resends the diff to the next home.
        let moves_page = |busy: &BusyEntry| busy.transaction.is_some() && busy.update.is_none();
        if self.directory.blocked_entries().any(moves_page) || self.holder.has_unacked_diffs() {
            return false;
        }
        let mut needed = self.holder.range(..).filter(|(page, held)| self.is_needed(*page, held));
        needed.all(|(page, held)| {
            self.is_homed_here(page) && held.state != PageState::InTransfer && !self.awaits_decision(held)
        })
    }

    /// Returns false for the fallback of a page that is homed here, which the recall of that page ends.
    fn is_needed(&self, page: PageId, held: &LocalPage) -> bool {
        let is_recalled = self.is_homed_here(page) || mutant!(self.env, LeaveWithFallback);
        !(is_idle_fallback(held) && is_recalled)
    }

    fn needs_recall(&self, entry: &Entry) -> bool {
        entry.depends_on_clients(self.env) && !mutant!(self.env, LeavePageToClient)
    }

    fn leaves_pages_to_clients(&self) -> bool {
        self.directory.range(..).any(|(_, entry)| self.needs_recall(entry))
    }

    fn has_eviction_first(&self) -> bool {
        self.directory.blocked_entries().any(|busy| matches!(busy.queue.front(), Some(Request::Put { .. })))
    }

    fn is_homed_here(&self, page: PageId) -> bool {
        self.extents.home(page.extent()) == Some(self.env.me())
    }

    /// Returns whether the page is a retained copy, which may be the last.
    fn awaits_decision(&self, held: &LocalPage) -> bool {
        held.retained.is_some() && !mutant!(self.env, LeaveWithRetainedCopy)
    }

    /// Returns whether a page homed here has another holder or no data at all. Only members of the current
    /// view count, because only they confirm delivery with a `LeaveAck`.
    fn survives_leave(&self, entry: &Entry) -> bool {
        if mutant!(self.env, LeaveWithLastCopy) {
            return true;
        }
        match &entry.holders {
            Holders::Untouched | Holders::Lost => true,
            Holders::Exclusive(owner) => self.env.is_peer(*owner),
            // The copy of a client does not replace this node's.
            Holders::Shared(sharers) if sharers.contains(self.env.me()) => {
                sharers.iter().any(|sharer| self.env.is_other_contributor(sharer))
            }
            Holders::Shared(sharers) => sharers.iter().any(|sharer| self.env.is_peer(sharer)),
        }
    }
}

/// Sends `Leave` to `members`. Each extent homed here is reported to its witnesses in the next epoch
/// (assuming no other membership change), with a doubt if it has lost pages.
fn send_leave(cx: &mut Context, extents: &ExtentTable, members: &BTreeSet<MemberNo>) {
    let env = cx.env;
    let mut next_view = View { epoch: env.epoch().next(), ..env.view().clone() };
    next_view.members.retain(|member| member.no != env.me());
    let next_registrars = Registrars::new(&next_view);

    let mut reports: BTreeMap<_, _> = members.iter().map(|member| (*member, Vec::new())).collect();
    for (id, extent) in extents.iter() {
        if extent.home != Some(env.me()) {
            continue;
        }
        // The next home does not get the entries that say which pages are lost, so all without a holder are.
        let doubt = match extent.doubt {
            Some(doubt) if !mutant!(env, HideLostWhenLeaving) => Some(Doubt { lost: true, ..doubt }),
            _ => None,
        };
        let witnesses: BTreeSet<_> = next_registrars.witnesses(id).collect();
        for witness in witnesses {
            if let Some(report) = reports.get_mut(&witness) {
                report.push(ExtentReport { extent: id, home: env.me(), doubt, has_pages: false });
            }
        }
    }
    for (to, report) in reports {
        cx.send_report(to, &report, Body::Leave);
    }
}

/// Records the extents of a leaving home, so that this node reports them to their next homes.
pub(super) fn on_leave(cx: &mut Context, extents: &mut ExtentTable, from: MemberNo, report: Report) {
    for reported in report.extents {
        let extent = extents.get_or_default(reported.extent);
        if reported.home != from || !extent.learn_home(from) {
            return cx.violation(from, reported.extent.first(), Violation::NotHome);
        }
        extent.doubt = reported.doubt;
    }
    if report.last {
        cx.send(from, NO_PAGE, Body::LeaveAck);
    }
}
