//! The per-node state of the lock protocol, and the dispatch of inputs and messages to its handlers.

use std::collections::{BTreeMap, BTreeSet};

use super::detector::Detector;
use super::ids::{LocalOwner, Token, hash};
use super::input::{Conflict, Input, LockError};
use super::lease::{AwaitLease, Lease};
use super::local_locks::LocalLocks;
use super::manager::{DeferredOp, ManagedTable};
use super::message::Body;
use super::pending::Pending;
use super::recovery::Recovery;
use super::revocation::{Revocations, Suspension};
use crate::peers::MemberNo;
use crate::sync::common::{self, Protocol, mutant};

pub(super) type Context = common::Context<LockProtocol>;

/// The registrar of this pseudo-inode acts as the deadlock detector.
const DETECTOR_INODE: u64 = u64::MAX;

/// One node's protocol state. Keys of type `u64` are inodes unless stated otherwise.
#[derive(Debug, Default)]
pub struct LockProtocol {
    // Client state.
    pub(super) local_locks: LocalLocks,
    pub(super) pending: BTreeMap<Token, Pending>,
    /// An index of `pending` by owner and inode.
    pub(super) by_owner: BTreeSet<(LocalOwner, u64, Token)>,
    /// The number of operations in flight through the registrar.
    pub(super) routed: BTreeMap<u64, u32>,
    pub(super) lease: Lease,
    pub(super) revocations: Revocations,

    // Manager state.
    pub(super) tables: BTreeMap<u64, ManagedTable>,
    /// The inodes of cached empty tables, keyed by the `idle_clock` value at which they became empty.
    pub(super) idle: BTreeMap<u64, u64>,
    pub(super) idle_clock: u64,
    /// The new manager of each table that this node has transferred, until the registrar acknowledges.
    pub(super) forwarding: BTreeMap<u64, MemberNo>,
    /// Operations that arrived ahead of their table.
    pub(super) early_ops: BTreeMap<u64, Vec<DeferredOp>>,

    // Registrar state.
    /// The manager of each table that has migrated away from this node.
    pub(super) managers: BTreeMap<u64, MemberNo>,
    /// Set from an epoch change until all members have reported.
    pub(super) recovery: Option<Box<Recovery>>,
    pub(super) suspensions: BTreeMap<u64, Suspension>,

    pub(super) detector: Detector,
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
        self.send_reports(cx);
    }

    fn on_input(&mut self, cx: &mut Context, input: Input) {
        match input {
            Input::Set { inode, request, token } => self.set(cx, inode, request, token),
            Input::Test { inode, request, token } => self.test(cx, inode, request, token),
            Input::Interrupt { token } => self.interrupt(cx, token),
            Input::ReleaseOwner { inode, owner, token } => self.release_owner(cx, inode, owner, token),
            Input::Recall { inode } => self.recall(cx, inode),
            Input::Lease { is_valid } => self.on_lease(cx, is_valid),
            Input::Revoke { inode } => self.revoke(cx, inode),
            Input::Resume { inode } => self.resume(cx, inode),
        }
    }

    fn on_message(&mut self, cx: &mut Context, from: MemberNo, body: Body) {
        match body {
            Body::Request { inode, op } => self.on_request(cx, from, inode, op),
            Body::Forward { inode, requester, op } => self.on_forward(cx, from, inode, requester, op),
            Body::Reply { token, result } => self.on_reply(cx, from, token, result),
            Body::Transfer { inode, snapshot, granted } => {
                self.on_transfer(cx, from, inode, &snapshot, granted)
            }
            Body::Transferred { inode, to } => self.on_transferred(cx, from, inode, to),
            Body::TransferAck { inode } => self.on_transfer_ack(cx, from, inode),
            Body::DeadlockCheck(check) => self.on_deadlock_check(cx, check),
            Body::QueryWaits { search, owner, only } => self.on_query_waits(cx, search, owner, only),
            Body::WaitCount { search, requests } => self.on_wait_count(cx, search, requests),
            Body::Edges { search, edges, last } => self.on_edges(cx, search, edges, last),
            Body::Abort { search, token } => self.on_abort(cx, search, token),
            Body::Resolved { search } => self.on_resolved(cx, search),
            Body::Report { held, last } => self.on_report(cx, from, held, last),
            Body::Suspend { inode } => self.on_suspend(from, inode),
            Body::Resume { inode } => self.on_resume(cx, from, inode),
        }
    }

    fn on_new_epoch(&mut self, cx: &mut Context) {
        self.start_recovery(cx);
    }

    fn accepts_stale_messages(cx: &Context) -> bool {
        mutant!(cx, AcceptOldEpoch)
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
