//! The manager role: executes operations on a file's lock table and migrates the table.
//!
//! A manager that holds no lock on the file sends the table along with its next grant. The table thus follows
//! the lock holder: relocking needs no message, and a handoff needs one.

use std::collections::BTreeMap;

use super::ids::{Owner, Token, WaiterId};
use super::in_flight::InFlight;
use super::limits::{IDLE_TABLES_MAX, LIST_ITEMS_MAX};
use super::message::{Body, DeadlockCheck, HeldReport, OpResult, TableOp, TableSnapshot};
use super::protocol::Context;
use super::registrar::Registrar;
use super::table::{Outcome, Table};
use crate::peers::MemberNo;
use crate::procedure::mutant;
use crate::sync::common::{EARLY_MESSAGES_MAX, Violation};

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct ManagedTable {
    table: Table,
    /// The previous manager, until `TransferAck` arrives. Meanwhile the table does not migrate again, and
    /// operations that come directly from the registrar are deferred so that they cannot overtake those still
    /// routed through the previous manager.
    previous_manager: Option<MemberNo>,
    deferred: Vec<ForwardedOp>,
    /// The table's key in `Manager::idle`, if it is listed there.
    idle: Option<u64>,
}

/// An operation that has passed the registrar.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct ForwardedOp {
    pub(super) requester: MemberNo,
    pub(super) op: TableOp,
}

/// The lock tables that this node has, or has just handed on. The keys are inodes unless stated otherwise.
#[derive(Debug, Default)]
pub(super) struct Manager {
    tables: BTreeMap<u64, ManagedTable>,
    /// The inodes of cached empty tables, keyed by the `idle_clock` value at which they became empty.
    idle: BTreeMap<u64, u64>,
    idle_clock: u64,
    /// The new manager of each table that this node has transferred, until the registrar acknowledges.
    forwarding: BTreeMap<u64, MemberNo>,
    /// Operations that arrived ahead of their table.
    early_ops: BTreeMap<u64, Vec<ForwardedOp>>,
}

impl Manager {
    pub(super) fn tables(&self) -> impl Iterator<Item = (u64, &Table)> {
        self.tables.iter().map(|(inode, managed)| (*inode, &managed.table))
    }

    pub(super) fn has_table(&self, inode: u64) -> bool {
        self.tables.contains_key(&inode)
    }

    pub(super) fn is_quiescent(&self) -> bool {
        self.forwarding.is_empty() && self.early_ops.is_empty()
    }

    /// Enters the locks that a node has reported during recovery.
    pub(super) fn restore(&mut self, from: MemberNo, held: Vec<HeldReport>) {
        for HeldReport { inode, owner, pid, range, kind } in held {
            let owner = Owner { node: from, local: owner };
            self.tables.entry(inode).or_default().table.upgrade(owner, pid, range, kind);
        }
    }

    pub(super) fn on_forward(
        &mut self,
        cx: &mut Context,
        in_flight: &mut InFlight,
        registrar: &Registrar,
        from: MemberNo,
        inode: u64,
        forwarded: ForwardedOp,
    ) {
        let ForwardedOp { requester, op } = forwarded;
        if let Some(managed) = self.tables.get_mut(&inode) {
            let must_defer =
                managed.previous_manager.is_some_and(|previous| previous != from) && !mutant!(cx, DontDefer);
            if must_defer {
                managed.deferred.push(ForwardedOp { requester, op });
            } else {
                self.execute(cx, in_flight, requester, inode, op);
            }
        } else if let Some(to) = self.forwarding.get(&inode) {
            if !mutant!(cx, LoseStragglers) {
                cx.send(*to, Body::Forward { inode, requester, op });
            }
        } else if registrar.manager_of(cx, inode) == Some(cx.me()) {
            self.tables.insert(inode, ManagedTable::default());
            self.execute(cx, in_flight, requester, inode, op);
        } else if self.early_ops.len() >= EARLY_MESSAGES_MAX {
            cx.report_violation(from, Violation::UnexpectedTransfer);
        } else {
            self.early_ops.entry(inode).or_default().push(ForwardedOp { requester, op });
        }
    }

    /// Executes an operation on a local table.
    pub(super) fn execute(
        &mut self,
        cx: &mut Context,
        in_flight: &mut InFlight,
        requester: MemberNo,
        inode: u64,
        op: TableOp,
    ) {
        if requester == cx.me()
            && let Some(token) = op.reply_token()
        {
            in_flight.remove(token);
        }
        let Some(ManagedTable { table, .. }) = self.tables.get_mut(&inode) else { return };
        let waiter_of = |token| WaiterId { node: requester, token };
        let owner_of = |local| Owner { node: requester, local };
        // `finish_op` announces the grants, because the table may migrate with them.
        let mut grants = Vec::new();
        match op {
            TableOp::Acquire(acquire) => {
                let token = acquire.token;
                match table.acquire(requester, acquire, mutant!(cx, Overtake)) {
                    Outcome::Granted => {
                        grants.push(waiter_of(token));
                        grants.extend(table.rescan_for(owner_of(acquire.owner)));
                    }
                    Outcome::Failed(reason) => {
                        cx.send(requester, Body::Reply { token, result: OpResult::Failed(reason) });
                    }
                    Outcome::Queued => {
                        if acquire.deadlock_check && !mutant!(cx, SkipDeadlockCheck) {
                            let check = DeadlockCheck { waiter: waiter_of(token), owner: acquire.owner };
                            cx.send(cx.detector_node(), Body::DeadlockCheck(check));
                        }
                    }
                }
            }
            TableOp::Downgrade { owner, range, to, token } => {
                grants = table.downgrade(owner_of(owner), range, to);
                cx.send(requester, Body::Reply { token, result: OpResult::Done });
            }
            TableOp::Cancel { .. } if mutant!(cx, IgnoreCancel) => {}
            TableOp::Cancel { token } => {
                // A request that is no longer queued has already had its reply.
                if let Some(unblocked) = table.cancel(waiter_of(token)) {
                    grants = unblocked;
                    cx.send(requester, Body::Reply { token, result: OpResult::Cancelled });
                }
            }
            TableOp::Test { owner, range, kind, token } => {
                let conflict = table.test(owner_of(owner), range, kind);
                cx.send(requester, Body::Reply { token, result: OpResult::Tested(conflict) });
            }
            TableOp::Sync { token } => cx.send(requester, Body::Reply { token, result: OpResult::Done }),
            TableOp::Bypass { search, waiter } => {
                grants = table.bypass(waiter);
                cx.send(cx.detector_node(), Body::Resolved { search });
            }
            TableOp::Edges { search, token } => return self.send_edges(cx, inode, search, waiter_of(token)),
        }
        self.finish_op(cx, inode, &grants);
    }

    fn send_edges(&mut self, cx: &mut Context, inode: u64, search: u64, waiter: WaiterId) {
        let Some(ManagedTable { table, .. }) = self.tables.get(&inode) else { return };
        let mut edges = table.edges(inode, waiter);
        loop {
            let rest = edges.split_off(edges.len().min(LIST_ITEMS_MAX));
            let last = rest.is_empty();
            cx.send(cx.detector_node(), Body::Edges { search, edges, last });
            if last {
                return self.finish_op(cx, inode, &[]);
            }
            edges = rest;
        }
    }

    /// Announces `grants`, then migrates, caches or drops the table as appropriate.
    fn finish_op(&mut self, cx: &mut Context, inode: u64, grants: &[WaiterId]) {
        let skip_ack = mutant!(cx, TransferBeforeAck);
        let Some(managed) = self.tables.get(&inode) else { return };
        let movable = !managed.table.holds(cx.me())
            && (managed.previous_manager.is_none() || skip_ack)
            && managed.table.is_transferable();
        if movable
            && let Some(first) = grants.first()
            && !cx.is_client(first.node)
        {
            return self.transfer_table(cx, inode, first.node, grants);
        }
        for WaiterId { node, token } in grants {
            cx.send(*node, Body::Reply { token: *token, result: OpResult::Granted });
        }
        self.update_idle(cx, inode);
    }

    fn transfer_table(&mut self, cx: &mut Context, inode: u64, to: MemberNo, grants: &[WaiterId]) {
        let Some(managed) = self.tables.remove(&inode) else { return };
        if let Some(position) = managed.idle {
            self.idle.remove(&position);
        }
        let mut snapshot = managed.table.snapshot();
        apply_mutations(cx, &mut snapshot, to);
        self.forwarding.insert(inode, to);
        // The new manager's own grants travel with the table.
        let granted = grants.iter().filter(|grant| grant.node == to).map(|grant| grant.token).collect();
        cx.send(to, Body::Transfer { inode, snapshot, granted });
        for WaiterId { node, token } in grants.iter().filter(|grant| grant.node != to) {
            cx.send(*node, Body::Reply { token: *token, result: OpResult::Granted });
        }
        cx.send(cx.registrar(inode), Body::Transferred { inode, to });
        for ForwardedOp { requester, op } in managed.deferred {
            cx.send(to, Body::Forward { inode, requester, op });
        }
    }

    /// Updates the idle list. The registrar drops an empty table; other nodes cache it to keep relocking
    /// local.
    pub(super) fn update_idle(&mut self, cx: &mut Context, inode: u64) {
        let registrar = cx.registrar(inode) == cx.me();
        let Some(managed) = self.tables.get_mut(&inode) else { return };
        let empty = managed.table.is_empty();
        if empty && registrar && managed.previous_manager.is_none() {
            self.tables.remove(&inode);
        } else if empty && !registrar && managed.idle.is_none() {
            self.idle_clock += 1;
            managed.idle = Some(self.idle_clock);
            self.idle.insert(self.idle_clock, inode);
            self.evict_idle(cx);
        } else if !empty && let Some(position) = managed.idle.take() {
            self.idle.remove(&position);
        }
    }

    fn evict_idle(&mut self, cx: &mut Context) {
        if self.idle.len() > IDLE_TABLES_MAX
            && let Some((_, inode)) = self.idle.pop_first()
        {
            if let Some(managed) = self.tables.get_mut(&inode) {
                managed.idle = None;
            }
            self.recall(cx, inode);
        }
    }

    /// Returns an empty table to its registrar, unless its last transfer is still unacknowledged.
    pub(super) fn recall(&mut self, cx: &mut Context, inode: u64) {
        let registrar = cx.registrar(inode);
        let idle = |managed: &ManagedTable| managed.table.is_empty() && managed.previous_manager.is_none();
        if registrar != cx.me() && self.tables.get(&inode).is_some_and(idle) {
            self.transfer_table(cx, inode, registrar, &[]);
        }
    }

    /// Takes over a table, or returns false if it is unexpected. The caller must pass the grants that came
    /// with it to the client, and then call [`Self::update_idle`].
    pub(super) fn accept_table(
        &mut self,
        cx: &mut Context,
        in_flight: &mut InFlight,
        from: MemberNo,
        inode: u64,
        snapshot: &TableSnapshot,
    ) -> bool {
        if self.tables.contains_key(&inode) || self.forwarding.contains_key(&inode) || from == cx.me() {
            cx.report_violation(from, Violation::UnexpectedTransfer);
            return false;
        }
        let table = Table::from_snapshot(snapshot);
        let local_tokens = table.waiters().filter(|w| w.node == cx.me()).map(|w| w.acquire.token);
        for token in local_tokens {
            in_flight.remove(token);
        }
        let deferred = self.early_ops.remove(&inode).unwrap_or_default();
        self.tables.insert(inode, ManagedTable { table, previous_manager: Some(from), deferred, idle: None });
        true
    }

    pub(super) fn on_transfer_ack(
        &mut self,
        cx: &mut Context,
        in_flight: &mut InFlight,
        registrar: &Registrar,
        from: MemberNo,
        inode: u64,
    ) {
        if let Some(to) = self.forwarding.remove(&inode) {
            return cx.send(to, Body::TransferAck { inode });
        }
        let managed = match self.tables.get_mut(&inode) {
            Some(managed) if managed.previous_manager == Some(from) => managed,
            _ => return cx.report_violation(from, Violation::UnexpectedTransfer),
        };
        managed.previous_manager = None;
        for forwarded in std::mem::take(&mut managed.deferred) {
            // An operation may migrate the table again, in which case the remaining ones are forwarded.
            self.on_forward(cx, in_flight, registrar, cx.me(), inode, forwarded);
        }
        self.finish_op(cx, inode, &[]);
    }
}

fn apply_mutations(cx: &Context, snapshot: &mut TableSnapshot, to: MemberNo) {
    if mutant!(cx, TransferWithoutWaiters) {
        snapshot.waiting.clear();
    }
    if mutant!(cx, TransferWithoutHolders) {
        snapshot.held.retain(|held| held.owner.node == to);
    }
}

impl TableOp {
    /// Returns the token of an operation that gets exactly one reply.
    pub(super) fn reply_token(&self) -> Option<Token> {
        match self {
            Self::Acquire(acquire) => Some(acquire.token),
            Self::Downgrade { token, .. } | Self::Test { token, .. } | Self::Sync { token } => Some(*token),
            Self::Cancel { .. } | Self::Edges { .. } | Self::Bypass { .. } => None,
        }
    }
}
