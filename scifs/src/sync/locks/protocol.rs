//! The roles of one node in the lock protocol, and the dispatch of inputs and messages to them.

use super::client::Client;
use super::detector::Detector;
use super::ids::hash;
use super::in_flight::InFlight;
use super::input::{Conflict, Input, LockError};
use super::lease::AwaitLease;
use super::manager::{ForwardedOp, Manager};
use super::message::{Body, HeldReport, OpResult};
use super::recovery::send_reports;
use super::registrar::Registrar;
use super::revocation::Revocations;
use super::route::Route;
use super::table::Table;
use crate::peers::MemberNo;
use crate::procedure::mutant;
use crate::sync::common::{self, Protocol, Violation};

pub(super) type Context = common::Context<LockProtocol>;

/// The registrar of this pseudo-inode acts as the deadlock detector.
const DETECTOR_INODE: u64 = u64::MAX;

/// One node's protocol state. Only `client` and `revocations` outlive an epoch.
#[derive(Debug, Default)]
pub struct LockProtocol {
    client: Client,
    revocations: Revocations,
    in_flight: InFlight,
    registrar: Registrar,
    manager: Manager,
    detector: Detector,
}

impl Protocol for LockProtocol {
    type Input = Input;
    type Body = Body;
    /// The conflict found by [`Input::Test`]; `None` for all other requests.
    type Reply = Option<Conflict>;
    type Error = LockError;
    type Upcall = AwaitLease;
    #[cfg(feature = "mutations")]
    type Mutation = super::Mutation;

    fn on_start(&mut self, cx: &mut Context) {
        send_reports(cx, self.client.locks());
    }

    fn on_input(&mut self, cx: &mut Context, input: Input) {
        let Self { client, revocations, in_flight, registrar, manager, .. } = self;
        let route = &mut Route::new(in_flight, registrar, manager);
        match input {
            Input::Set { inode, request, token } => client.set(cx, route, inode, request, token),
            Input::Test { inode, request, token } => client.test(cx, route, inode, request, token),
            Input::Interrupt { token } => client.interrupt(cx, route, token),
            Input::ReleaseOwner { inode, owner, token } => {
                client.release_owner(cx, route, inode, owner, token)
            }
            Input::Recall { inode } => manager.recall(cx, inode),
            Input::Lease { is_valid } => client.on_lease(cx, is_valid),
            Input::Revoke { inode } => {
                revocations.add(inode);
                client.revoke(cx, inode);
            }
            Input::Resume { inode } => revocations.resume(cx, inode),
        }
    }

    fn on_message(&mut self, cx: &mut Context, from: MemberNo, body: Body) {
        let Self { client, in_flight, registrar, manager, detector, .. } = self;
        let route = &mut Route::new(in_flight, registrar, manager);
        match body {
            Body::Request { inode, op } => registrar.on_request(cx, from, inode, op),
            Body::Forward { inode, requester, op } => {
                manager.on_forward(cx, in_flight, registrar, from, inode, ForwardedOp { requester, op })
            }
            Body::Reply { token, result } => client.on_reply(cx, route, from, token, result),
            Body::Transfer { inode, snapshot, granted } => {
                if !manager.accept_table(cx, in_flight, from, inode, &snapshot) {
                    return;
                }
                let route = &mut Route::new(in_flight, registrar, manager);
                for token in granted {
                    client.on_reply(cx, route, from, token, OpResult::Granted);
                }
                manager.update_idle(cx, inode);
            }
            Body::Transferred { inode, to } => registrar.on_transferred(cx, from, inode, to),
            Body::TransferAck { inode } => manager.on_transfer_ack(cx, in_flight, registrar, from, inode),
            Body::DeadlockCheck(check) => detector.on_deadlock_check(cx, check),
            Body::QueryWaits { search, owner, only } => client.on_query_waits(cx, route, search, owner, only),
            Body::WaitCount { search, requests } => detector.on_wait_count(cx, search, requests),
            Body::Edges { search, edges, last } => detector.on_edges(cx, search, edges, last),
            Body::Abort { search, token } => client.on_abort(cx, route, search, token),
            Body::Resolved { search } => detector.on_resolved(cx, search),
            Body::Report { held, last } => self.on_report(cx, from, held, last),
            Body::Suspend { inode } => registrar.on_suspend(from, inode),
            Body::Resume { inode } => registrar.on_resume(cx, from, inode),
        }
    }

    fn on_new_epoch(&mut self, cx: &mut Context) {
        self.in_flight = InFlight::default();
        self.registrar = Registrar::recovering(cx);
        self.manager = Manager::default();
        self.detector = Detector::default();
        self.revocations.send_suspensions(cx);
        send_reports(cx, self.client.locks());
        let route = &mut Route::new(&mut self.in_flight, &self.registrar, &mut self.manager);
        self.client.resend_pending(cx, route);
    }

    fn accepts_stale_messages(cx: &Context) -> bool {
        mutant!(cx, AcceptOldEpoch)
    }
}

impl LockProtocol {
    fn on_report(&mut self, cx: &mut Context, from: MemberNo, held: Vec<HeldReport>, last: bool) {
        if !self.registrar.is_recovering() && !mutant!(cx, ServeBeforeReports) {
            return;
        }
        if held.iter().any(|report| cx.registrar(report.inode) != cx.me()) {
            return cx.report_violation(from, Violation::Misrouted);
        }
        self.manager.restore(from, held);
        if last {
            self.registrar.on_reported(cx, from);
        }
    }

    pub(super) fn client(&self) -> &Client {
        &self.client
    }

    /// Returns the lock tables that this node manages, with their inodes.
    pub fn tables(&self) -> impl Iterator<Item = (u64, &Table)> {
        self.manager.tables()
    }

    /// Counts the pending local requests.
    pub fn requests(&self) -> usize {
        self.client.pending().iter().count() + self.client.lease().withheld_count()
    }

    /// Returns whether no recovery, suspension or table transfer is outstanding.
    pub fn is_quiescent(&self) -> bool {
        self.registrar.is_quiescent() && self.manager.is_quiescent()
    }
}

impl Context {
    pub(super) fn registrar(&self, inode: u64) -> MemberNo {
        self.member_for(hash(inode))
    }

    pub(super) fn detector_node(&self) -> MemberNo {
        self.registrar(DETECTOR_INODE)
    }
}
