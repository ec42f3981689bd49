//! The registrar role: knows which node manages a file's lock table, and forwards operations to it. It defers
//! them during recovery, and while the file is suspended for a revocation.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use super::message::{Body, TableOp};
use super::protocol::Context;
use super::recovery::{DeferredRequest, Recovery};
use crate::peers::MemberNo;
use crate::procedure::mutant;
use crate::sync::common::Violation;

/// The state of the files whose inodes hash to this node.
#[derive(Debug, Default)]
pub(super) struct Registrar {
    /// The manager of each table that has migrated away from this node.
    managers: BTreeMap<u64, MemberNo>,
    /// Set from an epoch change until all members have reported.
    recovery: Option<Box<Recovery>>,
    suspensions: BTreeMap<u64, Suspension>,
}

#[derive(Debug, Default)]
struct Suspension {
    /// The nodes that have yet to send `Resume`.
    awaiting: BTreeSet<MemberNo>,
    deferred: Vec<DeferredRequest>,
}

impl Registrar {
    /// Creates the registrar of a new epoch, which waits for the reports of all members.
    pub(super) fn recovering(cx: &Context) -> Self {
        if mutant!(cx, ServeBeforeReports) {
            return Self::default();
        }
        Self { recovery: Some(Box::new(Recovery::new(cx))), ..Self::default() }
    }

    pub(super) fn is_recovering(&self) -> bool {
        self.recovery.is_some()
    }

    pub(super) fn is_suspended(&self, inode: u64) -> bool {
        self.suspensions.contains_key(&inode)
    }

    pub(super) fn is_quiescent(&self) -> bool {
        self.recovery.is_none() && self.suspensions.is_empty()
    }

    /// Returns the manager of a file, or `None` if this node is not its registrar.
    pub(super) fn manager_of(&self, cx: &Context, inode: u64) -> Option<MemberNo> {
        (cx.registrar(inode) == cx.me()).then(|| self.managers.get(&inode).copied().unwrap_or(cx.me()))
    }

    pub(super) fn on_request(&mut self, cx: &mut Context, from: MemberNo, inode: u64, op: TableOp) {
        let Some(manager) = self.manager_of(cx, inode) else {
            return cx.report_violation(from, Violation::Misrouted);
        };
        if let Some(recovery) = &mut self.recovery {
            return recovery.defer(DeferredRequest { from, inode, op });
        }
        if let Some(suspension) = self.suspensions.get_mut(&inode) {
            return suspension.deferred.push(DeferredRequest { from, inode, op });
        }
        cx.send(manager, Body::Forward { inode, requester: from, op });
    }

    pub(super) fn on_transferred(&mut self, cx: &mut Context, from: MemberNo, inode: u64, to: MemberNo) {
        if self.manager_of(cx, inode) != Some(from) {
            return cx.report_violation(from, Violation::UnexpectedTransfer);
        }
        if to == cx.me() {
            self.managers.remove(&inode);
        } else {
            self.managers.insert(inode, to);
        }
        cx.send(from, Body::TransferAck { inode });
    }

    pub(super) fn on_suspend(&mut self, from: MemberNo, inode: u64) {
        self.suspensions.entry(inode).or_default().awaiting.insert(from);
    }

    pub(super) fn on_resume(&mut self, cx: &mut Context, from: MemberNo, inode: u64) {
        let Entry::Occupied(mut suspension) = self.suspensions.entry(inode) else { return };
        suspension.get_mut().awaiting.remove(&from);
        if suspension.get().awaiting.is_empty() {
            let deferred = suspension.remove().deferred;
            self.serve(cx, deferred);
        }
    }

    /// Notes that a member has reported all its locks, and ends the recovery after the last one.
    pub(super) fn on_reported(&mut self, cx: &mut Context, from: MemberNo) {
        let Some(recovery) = &mut self.recovery else { return };
        if let Some(deferred) = recovery.on_reported(cx, from) {
            self.recovery = None;
            self.serve(cx, deferred);
        }
    }

    fn serve(&mut self, cx: &mut Context, deferred: Vec<DeferredRequest>) {
        for DeferredRequest { from, inode, op } in deferred {
            self.on_request(cx, from, inode, op);
        }
    }
}
