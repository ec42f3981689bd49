//! Failure injection for the simulator: crashes, expulsions, graceful leaves, joins that reuse a member
//! number, broken connections, and delivery of the resulting views.

use std::cmp::Reverse;

use scifs::coherence::{Epoch, MemberNo};
use scifs::peers::limits::ANCHORS_MAX;

use super::membership::Removal;
use super::sim::{Action, Node, Sim};
use super::violation::Violation;

impl Sim {
    pub(super) fn plan_failures(&mut self) {
        let nodes = self.nodes.len();
        let failures = if self.random.percent(80) { self.random.between(1, 6) } else { 0 };
        // Without crashes, every page must be available again in the end.
        self.allows_crashes = self.random.percent(50);
        self.keeps_a_replica = self.replication.is_enabled() && self.random.percent(75);
        for _ in 0..failures {
            let node = self.random.between(0, nodes as u64) as usize;
            self.plan_failure(node, self.workload.busy_ns);
        }
        for _ in 0..self.random.between(0, 10) {
            let node = self.random.between(0, nodes as u64);
            let after = self.random.between(1_000, self.workload.busy_ns);
            self.schedule(after, node as usize, 0, Action::Evict);
        }
        let background = (0..self.workload.background_actions).map(|_| Action::Background);
        for action in background.chain((0..self.workload.spills).map(|_| Action::Spill)) {
            let node = self.random.below(nodes as u64);
            let after = self.random.below(self.workload.busy_ns);
            self.schedule(after, node as usize, 0, action);
        }
    }

    fn plan_failure(&mut self, node: usize, within_ns: u64) {
        let after = self.random.between(1_000, within_ns);
        let other = self.random.below(self.nodes.len() as u64) as usize;
        let crash = if self.allows_crashes { Action::Crash } else { Action::Expel };
        let action = match self.random.between(0, 100) {
            0..20 => Action::Leave,
            20..60 => crash,
            60..85 => Action::Expel,
            _ if other == node => crash,
            _ => Action::Break { other },
        };
        self.schedule(after, node, 0, action);
    }

    /// Sometimes schedules the failure of one end of a link that carries a diff message.
    pub(super) fn aim_failure(&mut self, ends: [MemberNo; 2]) {
        if self.workload.aimed_failures > 0 && self.random.percent(10) {
            self.workload.aimed_failures -= 1;
            let node = self.random.pick(&ends).0 as usize;
            self.plan_failure(node, 60_000);
        }
    }

    /// Starts a graceful leave and schedules polling for its completion.
    pub(super) fn leave(&mut self, node: usize) -> Result<(), Violation> {
        let Some(host) = self.nodes[node].host.as_ref().filter(|host| !host.is_leaving()) else {
            return Ok(());
        };
        if self.nodes[node].is_joining || !self.has_other_survivor(node) {
            return Ok(());
        }
        if !self.replication.may_leave(host) {
            if self.random.percent(95) {
                self.schedule(200_000, node, 0, Action::Leave);
            }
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
        self.with(node, |host, cx| host.leave(cx, successor))
    }

    /// Polls a leaving node and schedules its removal if the handover is complete. Otherwise retries or,
    /// rarely, gives up and crashes the node.
    pub(super) fn poll_leave(&mut self, node: usize) -> Result<(), Violation> {
        let Some(host) = &self.nodes[node].host else { return Ok(()) };
        let epoch = self.membership.newest().epoch;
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
        let incarnation = self.nodes[node].incarnation;
        let after = self.random.between(1_000, 200_000);
        self.schedule(after, node, incarnation, Action::CommitLeave { epoch: epoch.0 });
        Ok(())
    }

    /// Removes a node that completed its handover in `epoch`, or retries if the epoch has changed since.
    pub(super) fn commit_leave(&mut self, node: usize, epoch: u64) {
        if self.membership.newest().epoch != Epoch(epoch) {
            self.schedule(20_000, node, self.nodes[node].incarnation, Action::PollLeave);
            return;
        }
        self.summary.departures += 1;
        self.remove_node(node, Removal::Graceful);
    }

    fn has_other_survivor(&self, node: usize) -> bool {
        let stays = |n: &Node| n.host.as_ref().is_some_and(|host| !host.is_leaving());
        self.nodes.iter().enumerate().any(|(no, n)| no != node && stays(n))
    }

    /// Crashes or expels a node. Some of its in-flight messages are still delivered.
    pub(super) fn fail(&mut self, node: usize, removal: Removal) -> Result<(), Violation> {
        let is_spared = self.keeps_a_replica && self.replication.copies().eq([MemberNo(node as u32)]);
        let may_fail = self.has_other_survivor(node) && !is_spared;
        let Some(host) = self.nodes[node].host.take_if(|_| may_fail) else { return Ok(()) };
        if removal == Removal::Expulsion {
            self.summary.expulsions += 1;
            self.nodes[node].expelled = Some(host.expel(&mut self.oracle, &mut self.replication)?);
        } else {
            self.summary.deaths += 1;
        }
        self.remove_node(node, removal);
        Ok(())
    }

    fn remove_node(&mut self, node: usize, removal: Removal) {
        self.drop_packets(node, None);
        self.nodes[node].host = None;
        self.nodes[node].incarnation += 1;
        self.anchors.retain(|anchor| *anchor != node);
        self.membership.remove(node, removal);
        let no = MemberNo(node as u32);
        let epoch = self.membership.newest().epoch;
        if removal != Removal::Graceful {
            let since = *self.first_failure.get_or_insert(epoch);
            if self.anchors.is_empty() {
                self.replication.unwitnessed_since.get_or_insert(since);
            }
        }
        self.replication.remove(&mut self.oracle, no, removal, epoch);
        self.oracle.remove(no, removal, epoch);
        self.announce();
        if removal == Removal::Expulsion || self.random.percent(60) {
            let after = self.random.between(1_000, 500_000);
            let incarnation = self.nodes[node].incarnation;
            self.schedule(after, node, incarnation, Action::Join);
        }
    }

    /// Starts a node that reuses a member number. It has its memory if it was expelled.
    pub(super) fn join(&mut self, node: usize) {
        if self.nodes[node].host.is_some() {
            return;
        }
        self.membership.join(node);
        self.replication.join(MemberNo(node as u32), false);
        self.announce();
        self.nodes[node].view_at = self.now;
        self.nodes[node].is_joining = true;
        self.start(node);
        self.schedule(20_000, node, self.nodes[node].incarnation, Action::PollReady);
    }

    pub(super) fn poll_ready(&mut self, node: usize) {
        if self.nodes[node].host.as_ref().is_some_and(|host| host.engine.is_ready_to_return()) {
            self.nodes[node].is_joining = false;
            self.membership.set_ready(node);
            self.announce();
        } else {
            self.schedule(20_000, node, self.nodes[node].incarnation, Action::PollReady);
        }
    }

    /// Breaks the connection between two live nodes, dropping some messages, and starts a new epoch.
    pub(super) fn break_connection(&mut self, node: usize, other: usize) {
        if self.nodes[node].host.is_none() || self.nodes[other].host.is_none() {
            return;
        }
        self.summary.breaks += 1;
        self.drop_packets(node, Some(other));
        self.drop_packets(other, Some(node));
        let until = self.membership.newest().epoch.next();
        let a = MemberNo(node as u32);
        let b = MemberNo(other as u32);
        self.broken.insert((a, b), until);
        self.broken.insert((b, a), until);
        self.membership.bump_epoch();
        self.announce();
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
        alive().all(|n| n.view_at <= self.now && !n.is_joining)
            && alive()
                .filter_map(|n| n.host.as_ref())
                .all(|s| s.engine.epoch() == self.membership.newest().epoch && !s.engine.recovering())
    }

    pub(super) fn update_anchors(&mut self) {
        if self.recovered() {
            self.first_failure = None;
            let mut members = self.membership.newest().members.clone();
            members.sort_by_key(|m| (m.joined, m.no));
            members.truncate(ANCHORS_MAX.min(members.len() / 2 + 1));
            self.anchors = members.iter().map(|m| m.no.0 as usize).collect();
        }
    }

    /// Schedules the newest view for delivery to every live node, in order and with a random delay.
    fn announce(&mut self) {
        let view = self.membership.views.len() - 1;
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
