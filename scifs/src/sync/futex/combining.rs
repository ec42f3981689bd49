//! Barrier rounds that bypass the wait queue. While the same group keeps meeting, its nodes combine their
//! arrivals in a tree whose root is the queue owner. Anything else that happens at the barrier reaches the
//! owner, which dissolves the tree and moves the arrivals back to the queue.

use std::collections::BTreeSet;

use super::ids::{Key, Party, RoundId, Token};
use super::message::{Body, TreeOp, WaiterReport};
use super::pending::Pending;
use super::protocol::{Context, FutexProtocol};
use super::tree::{Branch, BranchState};
use crate::peers::MemberNo;
use crate::sync::common::{Violation, mutant};

impl FutexProtocol {
    /// Joins the tree for the parties of the round `id`.
    pub(super) fn plant(
        &mut self,
        cx: &mut Context,
        id: RoundId,
        root: MemberNo,
        leader: MemberNo,
        parties: &[Party],
    ) {
        let Some(mut branch) = Branch::new(cx.me(), root, leader, parties) else {
            return cx.report_violation(root, Violation::Misrouted);
        };
        // A message to a member that is not in the local view yet would be lost. The next local arrival then
        // goes to the owner, which dissolves the tree. The owner itself has heard from all these nodes.
        let is_known = |node| cx.members().any(|member| member == node);
        if root != cx.me() && !branch.position.neighbours().all(is_known) {
            branch.state = BranchState::Stopped;
        } else if mutant!(cx, ArriveBeforePlanted) {
            branch.state = BranchState::Running;
        }
        self.trees.insert(id, branch);
    }

    /// Starts a branch once all nodes have received the release that planted its tree.
    pub(super) fn start_branch(&mut self, cx: &mut Context, id: RoundId) {
        if let Some(branch) = self.trees.get_mut(id)
            && branch.state == BranchState::Planted
        {
            branch.state = BranchState::Running;
            self.advance(cx, id);
        }
    }

    /// Passes an arrival to the barrier's tree. Returns false if it must go to the owner instead.
    pub(super) fn combine(&mut self, cx: &mut Context, pending: Pending, token: Token) -> bool {
        let Some((id, branch)) = self.trees.live(pending.key) else { return false };
        if !branch.hold(token, pending.parties, pending.participant.map(|participant| participant.id)) {
            return false;
        }
        self.pending.insert(token, Pending { is_held: true, ..pending });
        self.advance(cx, id);
        true
    }

    /// Reports a subtree that has become complete to the parent. At the root, that ends the round.
    fn advance(&mut self, cx: &mut Context, id: RoundId) {
        let Some(branch) = self.trees.get_mut(id) else { return };
        if branch.state != BranchState::Running || !branch.is_complete() {
            return;
        }
        match branch.position.parent {
            Some(parent) => cx.send_in_tree(parent, id, TreeOp::Arrived),
            None => self.release_subtree(cx, id),
        }
    }

    fn release_subtree(&mut self, cx: &mut Context, id: RoundId) {
        let Some(branch) = self.trees.get_mut(id) else { return };
        for child in &branch.position.children {
            cx.send_in_tree(*child, id, TreeOp::Released);
        }
        self.release_held(cx, id);
    }

    fn release_held(&mut self, cx: &mut Context, id: RoundId) {
        let Some(branch) = self.trees.get_mut(id) else { return };
        branch.passed += 1;
        let held = branch.take_held();
        let leader = if branch.has_leader { held.last().copied() } else { None };
        for token in held {
            self.postpone_break(cx, token);
            self.finish(cx, token, Ok(u32::from(leader == Some(token))));
        }
    }

    pub(super) fn on_tree_message(&mut self, cx: &mut Context, from: MemberNo, id: RoundId, op: TreeOp) {
        match op {
            TreeOp::Arrived | TreeOp::Released => self.on_neighbour(cx, from, id, op),
            TreeOp::Report { passed } => self.on_tree_report(cx, from, id, passed),
            TreeOp::Dissolve { passed, ack } => self.on_dissolve(cx, from, id, passed, ack),
            TreeOp::Forget => self.trees.remove(id),
        }
    }

    fn on_neighbour(&mut self, cx: &mut Context, from: MemberNo, id: RoundId, op: TreeOp) {
        // The owner's `Dissolve` and `Forget` can overtake a neighbour's message, and supersede it.
        let Some(branch) = self.trees.get_mut(id) else { return };
        if branch.state == BranchState::Stopped {
            return;
        }
        match op {
            TreeOp::Arrived if branch.add_child(from) => self.advance(cx, id),
            TreeOp::Released if branch.position.parent == Some(from) && branch.is_complete() => {
                self.release_subtree(cx, id);
            }
            _ => cx.report_violation(from, Violation::InvalidRequest),
        }
    }

    /// Dissolves the tree of a barrier that this node owns, if it has one.
    pub(super) fn dissolve_tree_of(&mut self, cx: &mut Context, key: Key) {
        let Some((id, root)) = self.trees.live(key) else { return };
        root.state = BranchState::Stopped;
        let passed = root.passed;
        let nodes = root.position.nodes.clone();
        self.dissolve(cx, id, passed, nodes);
    }

    /// Tells the nodes of a tree that it has ended after `passed` rounds. Until all have returned the
    /// arrivals that they hold, later ones must wait.
    pub(super) fn dissolve(&mut self, cx: &mut Context, id: RoundId, passed: u64, nodes: BTreeSet<MemberNo>) {
        self.defer_arrivals(id.key);
        let ack = self.await_dissolution(id, nodes.clone());
        for node in nodes {
            cx.send_in_tree(node, id, TreeOp::Dissolve { passed, ack });
        }
    }

    fn on_dissolve(&mut self, cx: &mut Context, owner: MemberNo, id: RoundId, passed: u64, ack: u64) {
        let Some(branch) = self.trees.get_mut(id) else {
            return cx.report_violation(owner, Violation::InvalidRequest);
        };
        branch.state = BranchState::Stopped;
        // The last round's `Released` is still on its way down, or was lost with its epoch.
        if branch.passed < passed && !mutant!(cx, DissolveWithoutRelease) {
            self.release_held(cx, id);
        }
        for token in self.trees.get_mut(id).map(Branch::take_held).unwrap_or_default() {
            if let Some(pending) = self.pending.get_mut(&token) {
                pending.is_held = false;
                cx.send(owner, Body::Held { waiter: pending.report(token) });
            }
        }
        if mutant!(cx, ForgetTreeEarly) {
            self.trees.remove(id);
        }
        cx.send(owner, Body::Ack { decision: ack });
    }

    /// Takes over an arrival from a tree that is being dissolved.
    pub(super) fn on_held(&mut self, cx: &mut Context, from: MemberNo, waiter: WaiterReport) {
        if waiter.cancelled {
            return cx.send(from, Body::Dequeued { token: waiter.token, reason: None });
        }
        match self.pauses.get_mut(&waiter.key) {
            // It precedes the arrival that has ended the tree, so its party count is the one that applies.
            Some(pause) => pause.deferred.push_front((from, waiter)),
            None => cx.report_violation(from, Violation::UnsolicitedReply),
        }
    }
}

impl Context {
    pub(super) fn send_in_tree(&mut self, to: MemberNo, id: RoundId, op: TreeOp) {
        self.send(to, Body::Tree { key: id.key, round: id.round, op });
    }
}
