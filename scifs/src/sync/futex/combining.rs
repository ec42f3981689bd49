//! Barrier rounds that bypass the wait queue. While the same group keeps meeting, its nodes combine their
//! arrivals in a tree whose root is the queue owner. Anything else that happens at the barrier reaches the
//! owner, which dissolves the tree and moves the arrivals back to the queue.

use std::collections::BTreeMap;

use super::client::Requests;
use super::ids::{Key, Party, Round, RoundId, Token};
use super::limits::TREES_MAX;
use super::message::{Body, TreeOp};
use super::participants::Participants;
use super::pending::Pending;
use super::protocol::Context;
use super::tree::{Branch, BranchState};
use crate::peers::{Epoch, MemberNo};
use crate::procedure::mutant;
use crate::sync::common::Violation;

/// The trees that this node is part of, by the round that planted them.
#[derive(Debug, Default)]
pub(super) struct Trees {
    branches: BTreeMap<RoundId, Branch>,
    /// The total number of parents and children in `branches`.
    links: usize,
}

/// The owner's announcement that a tree has ended after `passed` rounds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Dissolution {
    pub(super) owner: MemberNo,
    pub(super) passed: u64,
    pub(super) ack: u64,
}

impl Trees {
    fn insert(&mut self, id: RoundId, branch: Branch) {
        self.remove(id);
        self.links += branch.position.neighbours().count();
        self.branches.insert(id, branch);
    }

    pub(super) fn remove(&mut self, id: RoundId) {
        if let Some(branch) = self.branches.remove(&id) {
            self.links -= branch.position.neighbours().count();
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (RoundId, &Branch)> {
        self.branches.iter().map(|(id, branch)| (*id, branch))
    }

    pub(super) fn links(&self) -> usize {
        self.links
    }

    /// Returns the tree of a barrier that has not been stopped. There is at most one.
    fn live(&mut self, key: Key) -> Option<(RoundId, &mut Branch)> {
        let first = RoundId { key, round: Round { epoch: Epoch(0), number: 0 } };
        let mut of_barrier = self.branches.range_mut(first..).take_while(|(id, _)| id.key == key);
        let (id, branch) = of_barrier.find(|(_, branch)| branch.state != BranchState::Stopped)?;
        Some((*id, branch))
    }

    /// Stops the live tree of a barrier and returns it, if there is one.
    pub(super) fn stop(&mut self, key: Key) -> Option<(RoundId, &Branch)> {
        let (id, branch) = self.live(key)?;
        branch.state = BranchState::Stopped;
        Some((id, branch))
    }

    pub(super) fn stop_all(&mut self, cx: &mut Context) {
        for branch in self.branches.values_mut() {
            branch.state = BranchState::Stopped;
            branch.gathering.end_locally(cx);
        }
    }

    /// Returns whether a tree is in the middle of being dissolved, or holds an arrival.
    pub(super) fn is_busy(&self) -> bool {
        self.branches.values().any(|branch| branch.state != BranchState::Running || !branch.held().is_empty())
    }

    /// Returns the barrier with the oldest tree, if this node cannot be the root of another one.
    pub(super) fn surplus(&self) -> Option<Key> {
        let roots = || self.iter().filter(|(_, branch)| branch.is_running_root()).map(|(id, _)| id);
        if roots().count() < TREES_MAX {
            return None;
        }
        roots().min_by_key(|id| id.round).map(|id| id.key)
    }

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
        self.insert(id, branch);
    }

    /// Starts a branch once all nodes have received the release that planted its tree.
    pub(super) fn start_branch(
        &mut self,
        cx: &mut Context,
        requests: &mut Requests,
        participants: &mut Participants,
        id: RoundId,
    ) {
        if let Some(branch) = self.branches.get_mut(&id)
            && branch.state == BranchState::Planted
        {
            branch.state = BranchState::Running;
            self.advance(cx, requests, participants, id);
        }
    }

    /// Keeps a party waiting until no other is still working. Only a tree knows which parties to expect.
    pub(super) fn gather(&mut self, cx: &mut Context, key: Key, token: Token) {
        let Some((id, branch)) = self.live(key) else { return cx.complete(token, Ok(0)) };
        let is_expected = branch.state == BranchState::Running && branch.has_working_party();
        branch.gathering.add_party(token);
        if !is_expected {
            branch.gathering.end(cx, id);
        } else if branch.is_gathered() {
            branch.gathering.report(cx, id, branch.position.parent);
        }
    }

    /// Ends the gathering that a request is part of, if there is one.
    pub(super) fn cancel_gathering(&mut self, cx: &mut Context, token: Token) {
        for (id, branch) in &mut self.branches {
            if branch.gathering.parties().contains(&token) {
                branch.gathering.end(cx, *id);
            }
        }
    }

    /// Passes an arrival to the barrier's tree. Returns false if it must go to the owner instead.
    pub(super) fn combine(
        &mut self,
        cx: &mut Context,
        requests: &mut Requests,
        participants: &mut Participants,
        pending: Pending,
        token: Token,
    ) -> bool {
        let Some((id, branch)) = self.live(pending.key) else { return false };
        if !branch.hold(token, pending.parties, pending.participant.map(|participant| participant.id)) {
            return false;
        }
        requests.hold(pending, token);
        self.advance(cx, requests, participants, id);
        true
    }

    /// Reports a subtree that has become complete to the parent. At the root, that ends the round.
    fn advance(
        &mut self,
        cx: &mut Context,
        requests: &mut Requests,
        participants: &mut Participants,
        id: RoundId,
    ) {
        let Some(branch) = self.branches.get_mut(&id) else { return };
        if branch.state != BranchState::Running || !branch.is_gathered() {
            return;
        }
        if !branch.is_complete() {
            return branch.gathering.report(cx, id, branch.position.parent);
        }
        // A party that is still gathering now is not one of this round.
        branch.gathering.end_locally(cx);
        match branch.position.parent {
            Some(parent) => cx.send_in_tree(parent, id, TreeOp::Arrived),
            None => self.release_subtree(cx, requests, participants, id),
        }
    }

    fn release_subtree(
        &mut self,
        cx: &mut Context,
        requests: &mut Requests,
        participants: &mut Participants,
        id: RoundId,
    ) {
        let Some(branch) = self.branches.get_mut(&id) else { return };
        for child in &branch.position.children {
            cx.send_in_tree(*child, id, TreeOp::Released);
        }
        self.release_held(cx, requests, participants, id);
    }

    fn release_held(
        &mut self,
        cx: &mut Context,
        requests: &mut Requests,
        participants: &mut Participants,
        id: RoundId,
    ) {
        let Some(branch) = self.branches.get_mut(&id) else { return };
        branch.passed += 1;
        let held = branch.take_held();
        let leader = if branch.has_leader { held.last().copied() } else { None };
        for token in held {
            participants.postpone_break(cx, requests, token);
            requests.finish(cx, token, Ok(u32::from(leader == Some(token))));
        }
    }

    pub(super) fn on_neighbour(
        &mut self,
        cx: &mut Context,
        requests: &mut Requests,
        participants: &mut Participants,
        from: MemberNo,
        id: RoundId,
        op: TreeOp,
    ) {
        // The owner's `Dissolve` and `Forget` can overtake a neighbour's message, and supersede it.
        let Some(branch) = self.branches.get_mut(&id) else { return };
        if branch.state == BranchState::Stopped {
            return;
        }
        match op {
            TreeOp::Arrived if branch.add_child(from) => self.advance(cx, requests, participants, id),
            TreeOp::Released if branch.position.parent == Some(from) && branch.is_complete() => {
                self.release_subtree(cx, requests, participants, id);
            }
            TreeOp::Gathered if branch.position.children.contains(&from) && !branch.has_arrived(from) => {
                branch.gathering.add_child(from);
                self.advance(cx, requests, participants, id);
            }
            TreeOp::Proceed if branch.position.parent == Some(from) => branch.gathering.end(cx, id),
            _ => cx.report_violation(from, Violation::InvalidRequest),
        }
    }

    pub(super) fn on_dissolve(
        &mut self,
        cx: &mut Context,
        requests: &mut Requests,
        participants: &mut Participants,
        id: RoundId,
        dissolution: Dissolution,
    ) {
        let Dissolution { owner, passed, ack } = dissolution;
        let Some(branch) = self.branches.get_mut(&id) else {
            return cx.report_violation(owner, Violation::InvalidRequest);
        };
        branch.state = BranchState::Stopped;
        branch.gathering.end_locally(cx);
        // The last round's `Released` is still on its way down, or was lost with its epoch.
        if branch.passed < passed && !mutant!(cx, DissolveWithoutRelease) {
            self.release_held(cx, requests, participants, id);
        }
        for token in self.branches.get_mut(&id).map(Branch::take_held).unwrap_or_default() {
            if let Some(waiter) = requests.stop_holding(token) {
                cx.send(owner, Body::Held { waiter });
            }
        }
        if mutant!(cx, ForgetTreeEarly) {
            self.remove(id);
        }
        cx.send(owner, Body::Ack { decision: ack });
    }
}

impl Context {
    pub(super) fn send_in_tree(&mut self, to: MemberNo, id: RoundId, op: TreeOp) {
        self.send(to, Body::Tree { key: id.key, round: id.round, op });
    }
}
