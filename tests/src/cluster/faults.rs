//! Seeded fault injection: partitions, crashes, restarts, pauses, clock drift, joins and leaves, interleaved
//! with commands.
//!
//! A majority of the voters is never crashed. That needs a forced recovery, which has its own tests.

use std::time::Duration;

use scios::NodeId;
use scios::verbs::Fabric;

use super::world::Failure;
use super::{SimNode, World};
use crate::invariants::Event;

/// The parameters of one run.
#[derive(Clone, Debug)]
pub struct FaultPlan {
    pub nodes: usize,
    /// How long faults are injected.
    pub fault_duration: Duration,
    /// The mean time between faults.
    pub fault_interval: Duration,
    /// The maximum number of hosts, including those added during the run.
    pub nodes_max: usize,
}

/// An event that the state of the cluster must allow, so that drawing it does not ensure it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Mark {
    Crash,
    Expulsion,
    Leave,
    Commit,
}

impl Mark {
    pub(super) const ALL: [Self; 4] = [Self::Crash, Self::Expulsion, Self::Leave, Self::Commit];
}

// Generous liveness bounds, in multiples of the failure timeout.
const FORMATION_TIMEOUTS: u32 = 15;
const RECOVERY_TIMEOUTS: u32 = 20;

impl World {
    /// Forms a cluster, injects faults, heals them all and checks that the cluster converges.
    pub fn simulate(&mut self, plan: &FaultPlan) -> Result<(), Failure> {
        let failure = self.setup.timing.failure;
        for _ in 0..plan.nodes {
            self.add();
        }
        if !self.run(failure * FORMATION_TIMEOUTS, |world| world.is_converged() && world.has_all_voters())? {
            return Err(self.failed("forms", "the nodes did not form a cluster"));
        }
        let end = self.net.now() + plan.fault_duration;
        while self.net.now() < end {
            self.fault(plan);
            let pause = self.rng.between(0, 2 * plan.fault_interval.as_micros() as u64);
            self.run(Duration::from_micros(pause), |_| false)?;
            self.restart_ended();
        }
        self.trace(|| "healing all faults".into());
        self.heal();
        let deadline = self.net.now() + failure * RECOVERY_TIMEOUTS;
        while self.net.now() < deadline && !self.is_converged() {
            self.step()?;
            self.restart_ended();
        }
        if !self.is_converged() {
            return Err(self.failed("converges_after_heal", "the live nodes did not agree on a view in time"));
        }
        // Let every outstanding command complete or time out.
        self.run(COMMAND_TIMEOUT * 2, |_| false)?;
        if self.calls().iter().any(|call| matches!(call.ended, Some((_, Ok(_))))) {
            self.reached.insert(Mark::Commit);
        }
        self.check(&Event::End)
    }

    pub(super) fn failed(&self, invariant: &'static str, what: &str) -> Failure {
        Failure { invariant, at: self.net.now(), what: format!("{what}:\n{}", self.describe()) }
    }

    fn fault(&mut self, plan: &FaultPlan) {
        match self.rng.between(0, 100) {
            0..16 => self.partition(),
            16..26 => self.partition_one_way(),
            26..42 => self.net.heal(),
            42..54 => self.crash_one(),
            54..62 => self.restart_crashed(),
            62..70 => self.pause_one(),
            70..78 => self.resume_one(),
            78..82 => self.drift_clock(),
            82..85 => self.leave_one(),
            85 => self.pin_connection(),
            86 => self.inject_message_loss(),
            87..90 if self.nodes.len() < plan.nodes_max => {
                self.add();
            }
            _ => self.command(),
        }
    }

    fn heal(&mut self) {
        self.net.heal();
        for host in 0..self.nodes.len() {
            if self.nodes[host].paused {
                self.resume(host);
            }
            if self.nodes[host].crashed {
                self.restart(host);
            }
        }
    }

    /// Partitions the nodes into two random groups.
    pub(super) fn partition(&mut self) {
        let sides = self.rng.next_u64();
        let ids = |side: u64| -> Vec<NodeId> {
            let here = self.nodes.iter().enumerate().filter(|(i, _)| (sides >> (i % 64)) & 1 == side);
            here.map(|(_, n)| n.id).collect()
        };
        let some = ids(0);
        let others = ids(1);
        self.trace(|| format!("partition between {some:?} and {others:?}"));
        self.net.partition(&some, &others);
    }

    pub(super) fn partition_one_way(&mut self) {
        let from = self.pick();
        let to = self.pick();
        let from = self.nodes[from].id;
        let to = self.nodes[to].id;
        self.trace(|| format!("one-way partition from {from} to {to}"));
        self.net.partition_one_way(&[from], &[to]);
    }

    pub(super) fn pick(&mut self) -> usize {
        self.rng.between(0, self.nodes.len() as u64) as usize
    }

    fn crash_one(&mut self) {
        let host = self.pick();
        if self.nodes[host].crashed || !self.can_lose(host) {
            return;
        }
        self.crash(self.nodes[host].id);
        self.reached.insert(Mark::Crash);
        if self.rng.one_in(3) {
            self.restart(host);
        }
    }

    /// Returns whether every live node's configuration keeps a quorum without this node. Conservatively false
    /// while the voters are changing or there is no leader.
    fn can_lose(&self, host: usize) -> bool {
        let left =
            |id: &NodeId| self.nodes.iter().enumerate().any(|(i, n)| n.id == *id && i != host && n.is_live());
        let quorum = |voters: &[NodeId]| voters.iter().filter(|id| left(id)).count() > voters.len() / 2;
        let leader = |n: &&SimNode| n.is_live() && n.cluster.with(|c| c.has_leader_lease(n.fabric.now()));
        self.nodes.iter().any(|n| leader(&n))
            && self.nodes.iter().filter(|n| n.is_live()).all(|n| {
                let status = n.cluster.status();
                let known = status.voters.is_empty() || quorum(&status.voters);
                known && status.voters_outgoing.is_empty() && !status.voters_changing
            })
            && self.last_crash.is_none_or(|at| self.net.now() > at + CRASH_INTERVAL_MIN)
    }

    fn restart_crashed(&mut self) {
        if let Some(host) = self.nodes.iter().position(|n| n.crashed) {
            self.restart(host);
        }
    }

    /// Restarts expelled nodes, as the supervisor would. Nodes that left voluntarily stay down.
    fn restart_ended(&mut self) {
        for host in 0..self.nodes.len() {
            let node = &self.nodes[host];
            if !node.crashed && !node.leaving && node.end().is_some() {
                self.reached.insert(Mark::Expulsion);
                self.restart(host);
            }
        }
    }

    fn pause_one(&mut self) {
        let host = self.pick();
        if self.nodes[host].crashed {
            return;
        }
        let id = self.nodes[host].id;
        self.trace(|| format!("{id} pauses"));
        self.net.pause(id);
        self.nodes[host].paused = true;
    }

    fn resume_one(&mut self) {
        if let Some(host) = self.nodes.iter().position(|n| n.paused) {
            self.resume(host);
        }
    }

    fn resume(&mut self, host: usize) {
        let id = self.nodes[host].id;
        self.trace(|| format!("{id} resumes"));
        self.net.resume(id);
        self.nodes[host].paused = false;
    }

    /// Sets a node's clock drift to a random value within the tolerated ±10 %.
    fn drift_clock(&mut self) {
        let host = self.pick();
        let ppm = self.rng.between(0, 200_001) as i64 - 100_000;
        self.net.set_drift(self.nodes[host].id, ppm);
    }

    fn leave_one(&mut self) {
        let host = self.pick();
        let staying = self.nodes.iter().filter(|n| n.has_lease() && !n.leaving).count();
        let node = &self.nodes[host];
        if !node.is_live() || node.paused || node.leaving || staying < 4 || !node.cluster.has_lease() {
            return;
        }
        self.trace(|| format!("{} leaves", self.nodes[host].id));
        self.nodes[host].leaving = true;
        self.nodes[host].cluster.leave(None);
        self.reached.insert(Mark::Leave);
    }

    /// Reports a message loss, possibly with a stale departure count.
    fn inject_message_loss(&mut self) {
        let host = self.pick();
        let departures = self.nodes[host].cluster.view().departures;
        let late = self.rng.between(0, 2).min(departures);
        self.nodes[host].cluster.report_message_loss(departures - late);
    }

    /// Makes one member keep a connection to another, as the upper layers do.
    fn pin_connection(&mut self) {
        let from = self.pick();
        let to = self.pick();
        let to = self.nodes[to].id;
        if self.nodes[from].is_live() && !self.nodes[from].paused {
            self.nodes[from].cluster.keep_connected(to);
        }
    }

    fn command(&mut self) {
        let host = self.pick();
        if self.nodes[host].is_live() && !self.nodes[host].paused {
            self.nodes[host].propose(self.next_command, COMMAND_TIMEOUT);
            self.next_command += 1;
        }
    }
}

/// Gives the leader time to notice one crash before the next.
const CRASH_INTERVAL_MIN: Duration = Duration::from_millis(500);

pub(crate) const COMMAND_TIMEOUT: Duration = Duration::from_millis(1500);
