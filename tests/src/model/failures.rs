//! Failure injection for the simulator: crashes, graceful leaves, joins that reuse a member number, broken
//! connections, and delivery of the resulting views.

use std::cmp::Reverse;

use scifs::coherence::{Epoch, Member, MemberNo, View};

use super::sim::{Action, Node, Sim};
use super::violation::Violation;

impl Sim {
    pub(super) fn plan_failures(&mut self) {
        let nodes = self.nodes.len();
        let failures = if self.random.percent(60) { self.random.between(1, 4) } else { 0 };
        for _ in 0..failures {
            let node = self.random.between(0, nodes as u64) as usize;
            let after = self.random.between(1_000, 800_000);
            let other = self.random.between(0, nodes as u64) as usize;
            let action = match self.random.between(0, 100) {
                0..35 => Action::Leave,
                35..80 => Action::Crash,
                _ if other == node => Action::Crash,
                _ => Action::Break { other },
            };
            self.schedule(after, node, 0, action);
        }
        for _ in 0..self.random.between(0, 10) {
            let (node, after) = (self.random.between(0, nodes as u64), self.random.between(1_000, 800_000));
            self.schedule(after, node as usize, 0, Action::Evict);
        }
    }

    /// Starts a graceful leave and schedules polling for its completion.
    pub(super) fn leave(&mut self, node: usize) -> Result<(), Violation> {
        let stays = self.nodes[node].host.as_ref().is_some_and(|host| !host.is_leaving());
        if !stays || !self.has_other_survivor(node) {
            return Ok(());
        }
        self.schedule(20_000, node, self.nodes[node].incarnation, Action::PollLeave);
        self.hand_over(node)
    }

    /// Hands over to a random live node, which may itself be about to leave or crash.
    fn hand_over(&mut self, node: usize) -> Result<(), Violation> {
        let others: Vec<_> =
            (0..self.nodes.len()).filter(|n| *n != node && self.nodes[*n].host.is_some()).collect();
        let successor = MemberNo(*self.random.pick(&others) as u32);
        self.leave_to(node, successor)
    }

    /// Polls a leaving node and schedules its removal if the handover is complete. Otherwise retries or,
    /// rarely, gives up and crashes the node.
    pub(super) fn poll_leave(&mut self, node: usize) -> Result<(), Violation> {
        let Some(host) = &self.nodes[node].host else { return Ok(()) };
        let epoch = self.views[self.views.len() - 1].epoch;
        let ready = host.engine.has_handed_over() && host.engine.epoch() == epoch;
        if !ready {
            let incarnation = self.nodes[node].incarnation;
            if self.random.percent(1) {
                self.schedule(20_000, node, incarnation, Action::Crash);
                return Ok(());
            }
            self.schedule(20_000, node, incarnation, Action::PollLeave);
            // The successor may have declined the offer or crashed.
            return if self.random.percent(20) { self.hand_over(node) } else { Ok(()) };
        }
        // The membership change commits after a delay.
        let (incarnation, after) = (self.nodes[node].incarnation, self.random.between(1_000, 200_000));
        self.schedule(after, node, incarnation, Action::CommitLeave { epoch: epoch.0 });
        Ok(())
    }

    /// Removes a node that completed its handover in `epoch`, or retries if the epoch has changed since.
    pub(super) fn commit_leave(&mut self, node: usize, epoch: u64) {
        if self.views[self.views.len() - 1].epoch != Epoch(epoch) {
            self.schedule(20_000, node, self.nodes[node].incarnation, Action::PollLeave);
            return;
        }
        self.summary.departures += 1;
        self.remove_node(node, Some(MemberNo(node as u32)));
    }

    fn has_other_survivor(&self, node: usize) -> bool {
        let stays = |n: &Node| n.host.as_ref().is_some_and(|host| !host.is_leaving());
        self.nodes.iter().enumerate().any(|(no, n)| no != node && stays(n))
    }

    /// Crashes a node. Some of its in-flight messages are still delivered.
    pub(super) fn crash(&mut self, node: usize) {
        if self.nodes[node].host.is_none() || !self.has_other_survivor(node) {
            return;
        }
        self.summary.deaths += 1;
        self.remove_node(node, None);
    }

    fn remove_node(&mut self, node: usize, handed_over: Option<MemberNo>) {
        self.drop_packets(node, None);
        self.nodes[node].host = None;
        self.nodes[node].incarnation += 1;
        let mut view = self.newest_view();
        view.members.retain(|m| m.no.0 as usize != node);
        view.handed_over = handed_over;
        self.new_epoch(view);
        if self.random.percent(60) {
            let after = self.random.between(1_000, 500_000);
            let incarnation = self.nodes[node].incarnation;
            self.schedule(after, node, incarnation, Action::Join);
        }
    }

    /// Starts an empty node that reuses a member number.
    pub(super) fn join(&mut self, node: usize) {
        if self.nodes[node].host.is_some() {
            return;
        }
        let mut view = self.newest_view();
        view.members.push(Member { no: MemberNo(node as u32), joined: view.epoch });
        view.members.sort_by_key(|m| m.no);
        self.announce(view);
        self.nodes[node].view_at = self.now;
        self.start(node);
    }

    /// Breaks the connection between two live nodes, dropping some messages, and starts a new epoch.
    pub(super) fn break_connection(&mut self, node: usize, other: usize) {
        if self.nodes[node].host.is_none() || self.nodes[other].host.is_none() {
            return;
        }
        self.summary.breaks += 1;
        self.drop_packets(node, Some(other));
        self.drop_packets(other, Some(node));
        let mut view = self.newest_view();
        view.handed_over = None;
        let until = Epoch(view.epoch.0 + 1);
        let (a, b) = (MemberNo(node as u32), MemberNo(other as u32));
        self.broken.insert((a, b), until);
        self.broken.insert((b, a), until);
        self.new_epoch(view);
    }

    /// Drops the in-flight messages that would arrive after a cutoff chosen at random for each link.
    fn drop_packets(&mut self, from: usize, to: Option<usize>) {
        let from = MemberNo(from as u32);
        let cutoffs: Vec<_> = self.nodes.iter().map(|_| self.random.between(0, 100_000)).collect();
        let now = self.now;
        for Reverse((time, _, at, _, action)) in &self.queue {
            if let Action::Deliver { from: (sender, _), packet } = action
                && *sender == from
                && to.is_none_or(|to| to == *at)
                && *time > now + cutoffs[*at]
            {
                self.packets[*packet] = None;
            }
        }
    }

    pub(super) fn recovered(&self) -> bool {
        let alive = || self.nodes.iter().filter(|n| n.host.is_some());
        alive().all(|n| n.view_at < self.now)
            && alive().filter_map(|n| n.host.as_ref()).all(|s| s.engine.is_fully_recovered())
    }

    fn newest_view(&self) -> View {
        self.views[self.views.len() - 1].clone()
    }

    fn new_epoch(&mut self, mut view: View) {
        view.epoch.0 += 1;
        self.announce(view);
    }

    /// Schedules a view for delivery to every live node, in order and with a random delay.
    fn announce(&mut self, view: View) {
        self.views.push(view);
        let view = self.views.len() - 1;
        for node in 0..self.nodes.len() {
            if self.nodes[node].host.is_none() {
                continue;
            }
            let arrives = (self.now + self.random.between(1_000, 200_000)).max(self.nodes[node].view_at + 1);
            self.nodes[node].view_at = arrives;
            let incarnation = self.nodes[node].incarnation;
            self.schedule(arrives - self.now, node, incarnation, Action::View { view });
        }
    }
}
