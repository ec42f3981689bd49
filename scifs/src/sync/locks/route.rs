//! Routes operations to a file's lock table in FIFO order: requester → registrar → manager.
//!
//! A node that manages the table executes its own operations directly, unless that could overtake one of its
//! earlier operations on the file.

use super::ids::Token;
use super::manager::DeferredOp;
use super::message::{Body, TableOp};
use super::protocol::{Context, LockProtocol};
use crate::peers::MemberNo;
use crate::sync::common::{Violation, mutant};

impl LockProtocol {
    pub(super) fn submit(&mut self, cx: &mut Context, inode: u64, op: TableOp) {
        if self.can_execute_locally(cx, inode) {
            self.execute(cx, cx.me(), inode, op);
        } else {
            cx.send(cx.registrar(inode), Body::Request { inode, op });
        }
    }

    fn can_execute_locally(&self, cx: &Context, inode: u64) -> bool {
        // Tables are incomplete during recovery.
        let rebuilt = self.recovery.is_none() || mutant!(cx, UseHalfRebuilt);
        self.tables.contains_key(&inode)
            && rebuilt
            && !self.suspensions.contains_key(&inode)
            && (!self.routed.contains_key(&inode) || mutant!(cx, ReorderLocalOps))
    }

    /// Submits an operation that expects a reply, and counts it as in flight if it goes through the
    /// registrar.
    pub(super) fn submit_tracked(&mut self, cx: &mut Context, token: Token, op: TableOp) {
        let Some(pending) = self.pending.get_mut(&token) else { return };
        let inode = pending.inode;
        if !self.can_execute_locally(cx, inode) {
            if let Some(pending) = self.pending.get_mut(&token) {
                pending.routed = true;
            }
            *self.routed.entry(inode).or_default() += 1;
        }
        self.submit(cx, inode, op);
    }

    /// Stops counting an operation as in flight, because it was answered or has reached a local table.
    pub(super) fn mark_delivered(&mut self, token: Token) {
        let Some(pending) = self.pending.get_mut(&token) else { return };
        if !pending.routed {
            return;
        }
        pending.routed = false;
        if let Some(count) = self.routed.get_mut(&pending.inode) {
            *count -= 1;
            if *count == 0 {
                self.routed.remove(&pending.inode);
            }
        }
    }

    pub(super) fn on_request(&mut self, cx: &mut Context, from: MemberNo, inode: u64, op: TableOp) {
        if cx.registrar(inode) != cx.me() {
            return cx.report_violation(from, Violation::Misrouted);
        }
        if let Some(recovery) = &mut self.recovery {
            return recovery.defer(from, inode, op);
        }
        if let Some(suspension) = self.suspensions.get_mut(&inode) {
            return suspension.ops.push(DeferredOp { requester: from, op });
        }
        let manager = self.managers.get(&inode).copied().unwrap_or(cx.me());
        cx.send(manager, Body::Forward { inode, requester: from, op });
    }

    pub(super) fn on_transferred(&mut self, cx: &mut Context, from: MemberNo, inode: u64, to: MemberNo) {
        if cx.registrar(inode) != cx.me() || self.managers.get(&inode).copied().unwrap_or(cx.me()) != from {
            return cx.report_violation(from, Violation::UnexpectedTransfer);
        }
        if to == cx.me() {
            self.managers.remove(&inode);
        } else {
            self.managers.insert(inode, to);
        }
        cx.send(from, Body::TransferAck { inode });
    }
}
