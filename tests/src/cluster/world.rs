//! The simulated world: the network, the nodes, and the step loop that checks invariants.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use scios::cluster::{Address, Discovery, Standing};
use scios::verbs::Fabric;
use scios::verbs::sim::{SimConfig, SimNet};
use scios::{Nanos, NodeId};

use super::faults::Mark;
use super::node::lock;
use super::{Call, InstalledView, Journal, Rng, Setup, SimNode};
use crate::invariants::{Event, Invariant, all};

/// An invariant violation.
#[derive(Clone, Debug)]
pub struct Failure {
    pub invariant: &'static str,
    pub at: Nanos,
    pub what: String,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "invariant `{}` violated at {}: {}", self.invariant, self.at, self.what)
    }
}

/// The complete state of one simulation run.
pub struct World {
    pub net: SimNet,
    pub setup: Setup,
    pub journal: Journal,
    pub rng: Rng,
    /// The latest incarnation on each host.
    pub nodes: Vec<SimNode>,
    /// Running nodes of a cluster that a forced recovery replaces. The invariants do not cover them.
    pub diverged: Vec<SimNode>,
    pub next_command: u64,
    pub last_crash: Option<Nanos>,
    pub invariants: Vec<Box<dyn Invariant>>,
    /// The rare events that this run has had.
    pub(super) reached: BTreeSet<Mark>,
    verbose: bool,
}

impl World {
    pub fn new(seed: u64, config: SimConfig, setup: Setup) -> Self {
        Self {
            net: SimNet::new(seed, config),
            setup,
            journal: Journal::default(),
            rng: Rng::new(seed ^ 0x5c1f5),
            nodes: Vec::new(),
            diverged: Vec::new(),
            next_command: 1,
            last_crash: None,
            invariants: all(),
            reached: BTreeSet::new(),
            verbose: std::env::var_os("SCIFS_VERBOSE").is_some(),
        }
    }

    fn fresh_id(&mut self) -> NodeId {
        loop {
            if let Some(id) = NodeId::new(self.rng.next_u64()) {
                return id;
            }
        }
    }

    /// Starts a node on a new host. The first bootstraps; later ones use all other hosts as seeds.
    pub fn add(&mut self) -> NodeId {
        self.add_named(&format!("node-{}", self.nodes.len() + 1), self.addresses_except(None))
    }

    /// Starts a node with the given name and seeds. Without seeds, it bootstraps a cluster.
    pub fn add_named(&mut self, name: &str, join: Vec<String>) -> NodeId {
        let id = self.fresh_id();
        let fabric = self.net.add_node(SimNode::fabric_config(id, &self.setup));
        let name = name.to_owned();
        let random = self.rng.next_u64();
        let node = SimNode::start(fabric, name, listing(&join), &self.setup, &self.journal, random);
        self.trace(|| format!("{id} starts as {}", node.name));
        self.nodes.push(node);
        id
    }

    /// Restarts the node on a host, with a new ID but the same name and address.
    pub fn restart(&mut self, host: usize) {
        self.restart_with(host, listing(&self.addresses_except(Some(host))));
    }

    pub fn restart_with(&mut self, host: usize, discovery: Discovery) {
        let id = self.fresh_id();
        let old = self.nodes[host].id;
        let name = self.nodes[host].name.clone();
        self.nodes[host].stop();
        let fabric = self.net.restart(old, SimNode::fabric_config(id, &self.setup));
        let random = self.rng.next_u64();
        self.trace(|| format!("{old} ({name}) restarts as {id}"));
        self.nodes[host] = SimNode::start(fabric, name, discovery, &self.setup, &self.journal, random);
    }

    fn addresses_except(&self, host: Option<usize>) -> Vec<String> {
        let others = self.nodes.iter().enumerate().filter(|(i, n)| Some(*i) != host && !n.leaving);
        others.map(|(_, n)| n.fabric.address()).collect()
    }

    /// Prints a trace line if `SCIFS_VERBOSE` is set.
    pub fn trace(&self, what: impl FnOnce() -> String) {
        if self.verbose {
            eprintln!("[{}] {}", self.net.now(), what());
        }
    }

    /// Processes one event and checks all invariants. Returns false if no event was pending.
    pub fn step(&mut self) -> Result<bool, Failure> {
        let moved = self.net.step();
        let views: Vec<InstalledView> = std::mem::take(&mut *lock(&self.journal.views));
        for (node, view) in &views {
            if self.diverged.iter().any(|diverged| diverged.id == *node) {
                continue;
            }
            self.trace(|| {
                let names: Vec<_> = view.members().map(|m| format!("{}#{}", m.name, m.number)).collect();
                format!("{node} sees epoch {}: {}", view.epoch, names.join(" "))
            });
            self.check(&Event::View { node: *node, view })?;
        }
        self.check(&Event::Step)?;
        Ok(moved)
    }

    pub fn check(&mut self, event: &Event<'_>) -> Result<(), Failure> {
        let mut invariants = std::mem::take(&mut self.invariants);
        let broken = invariants.iter_mut().find_map(|i| Some((i.name(), i.check(self, event).err()?)));
        self.invariants = invariants;
        match broken {
            None => Ok(()),
            Some((invariant, what)) => Err(Failure { invariant, at: self.net.now(), what }),
        }
    }

    /// Steps until `done` holds or `time` has elapsed. Returns whether `done` holds.
    pub fn run(&mut self, time: Duration, mut done: impl FnMut(&Self) -> bool) -> Result<bool, Failure> {
        let deadline = self.net.now() + time;
        while self.net.now() < deadline {
            if done(self) {
                return Ok(true);
            }
            if !self.step()? {
                // All nodes are paused or down, so skip to the deadline.
                self.net.run_for(Duration::from_nanos(deadline.0 - self.net.now().0));
            }
        }
        Ok(done(self))
    }

    pub fn node(&self, id: NodeId) -> &SimNode {
        self.nodes.iter().find(|n| n.id == id).expect("unknown node ID")
    }

    /// Returns the node that holds the leader lease.
    pub fn leader(&self) -> Option<NodeId> {
        let leads = |n: &&SimNode| n.is_live() && n.cluster.with(|c| c.has_leader_lease(n.fabric.now()));
        self.nodes.iter().find(leads).map(|n| n.id)
    }

    /// Kills a node, like SIGKILL.
    pub fn crash(&mut self, id: NodeId) {
        self.trace(|| format!("{id} crashes"));
        self.net.crash(id);
        self.last_crash = Some(self.net.now());
        if let Some(node) = self.nodes.iter_mut().find(|n| n.id == id) {
            node.stop();
            node.crashed = true;
            node.paused = false;
        }
    }

    /// Returns all proposals made so far.
    pub fn calls(&self) -> Vec<Call> {
        lock(&self.journal.calls).clone()
    }

    /// Returns whether all live nodes are serving and agree on a view of exactly those nodes.
    pub fn is_converged(&self) -> bool {
        let live: Vec<&SimNode> = self.nodes.iter().filter(|n| n.is_live()).collect();
        let Some(first) = live.first() else { return false };
        let view = first.cluster.view();
        view.len() == live.len()
            && live.iter().all(|n| view.contains(n.id) && n.cluster.has_lease())
            && live.iter().all(|n| n.cluster.view() == view)
            && live.iter().all(|n| n.cluster.with(|c| c.standing(n.fabric.now())) == Standing::Serving)
    }

    /// Returns whether every live node reports that the voter set is settled.
    pub fn has_all_voters(&self) -> bool {
        self.nodes.iter().filter(|n| n.is_live()).all(|n| n.cluster.status().voters_settled)
    }

    /// Formats the status of every node for a failure report.
    pub fn describe(&self) -> String {
        let line = |n: &SimNode| {
            let s = n.cluster.status();
            let what = if n.crashed { "crashed".into() } else { format!("{:?}", s.standing) };
            let format_id = |id: Option<NodeId>| id.map_or_else(|| "none".into(), |id| id.to_string());
            format!(
                "  {} {}: {what}, epoch {}, {} members, term {}, leader {}, voters {:?}/{:?}, \
                 applied {}, {}{}{}\n",
                n.id,
                n.name,
                s.view.epoch,
                s.view.len(),
                s.term,
                format_id(s.leader),
                s.voters,
                s.voters_outgoing,
                s.applied,
                s.quorum,
                if n.paused { ", paused" } else { "" },
                n.end().map_or_else(String::new, |e| format!(", {e:?}")),
            )
        };
        self.nodes.iter().map(line).collect()
    }
}

fn listing(join: &[String]) -> Discovery {
    Discovery { listed: join.iter().map(|address| Address::new(address)).collect(), ..Discovery::default() }
}

impl Drop for World {
    fn drop(&mut self) {
        self.nodes.iter().chain(&self.diverged).for_each(SimNode::stop);
    }
}

impl fmt::Debug for World {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.describe())
    }
}
