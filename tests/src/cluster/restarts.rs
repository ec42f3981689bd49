//! Founding, joining and stopping: machines that share one list boot, crash and shut down in random order,
//! while the network is partitioned.

use std::time::Duration;

use scios::cluster::{Address, ClusterPhase, DataVersion, Discovery, Termination};
use scios::verbs::Fabric;
use scios::verbs::sim::SimConfig;

use super::{Failure, Rng, Setup, World};
use crate::invariants::across_clusters;

const FAULTS: usize = 60;

/// A generous bound for starting or stopping all nodes, in failure timeouts.
const SETTLE_TIMEOUTS: u32 = 20;

/// The parameters that are the same for every seed.
#[derive(Clone, Copy, Debug)]
pub struct Restarts {
    /// The number of machines in the list.
    pub listed: usize,
    /// Further machines with the same list. Only nodes with disks can remember them.
    pub unlisted: usize,
    pub has_disks: bool,
    /// Declares every listed machine dead, which takes silence for absence. The invariant must notice.
    pub ignores_silence: bool,
}

/// What a machine keeps across restarts.
#[derive(Clone, Debug, Default)]
struct Disk {
    remembered: Vec<Address>,
    data: DataVersion,
}

struct Run {
    plan: Restarts,
    world: World,
    disks: Vec<Disk>,
    /// The IDs of the clusters so far, oldest first.
    clusters: Vec<u64>,
}

impl Restarts {
    /// Runs the simulation for one seed. The seed determines the whole run.
    pub fn simulate(&self, seed: u64) -> Result<(), Failure> {
        let mut rng = Rng::new(seed);
        let config = SimConfig {
            delay_min_us: 10,
            delay_max_us: [200, 20_000, 100_000][rng.between(0, 3) as usize],
            drift_ppm_max: 100_000,
            skew_ms_max: 10_000,
            crash_resets: rng.one_in(2),
            tick_ms: 25,
            ..SimConfig::default()
        };
        let mut world = World::new(seed, config, Setup::default());
        world.invariants = across_clusters();
        let hosts = self.listed + self.unlisted;
        for host in 0..hosts {
            // This only creates the machine.
            let id = world.add_named(&format!("node-{}", host + 1), vec!["nowhere:1".into()]);
            world.crash(id);
        }
        let mut run = Run { plan: *self, world, disks: vec![Disk::default(); hosts], clusters: Vec::new() };
        run.boot_all()?;
        for _ in 0..FAULTS {
            run.fault();
            let pause = Duration::from_millis(run.world.rng.between(0, 1_500));
            run.run(pause, |_| false)?;
        }
        run.world.net.heal();
        for host in 0..hosts {
            run.crash(host);
        }
        run.boot_all()?;
        run.shut_down()
    }
}

impl Run {
    fn fault(&mut self) {
        let host = self.world.pick();
        match self.world.rng.between(0, 100) {
            0..15 => self.world.partition(),
            15..20 => self.world.partition_one_way(),
            20..40 => self.world.net.heal(),
            40..50 => self.crash(host),
            50..58 => {
                self.crash(host);
                self.boot(host);
            }
            58..64 => {
                for host in 0..self.disks.len() {
                    self.crash(host);
                }
            }
            64..72 if self.world.nodes[host].is_live() => {
                let phases = [ClusterPhase::Stopping, ClusterPhase::Running, ClusterPhase::Ended];
                let phase = phases[self.world.rng.between(0, 3) as usize];
                let cluster = &self.world.nodes[host].cluster;
                cluster.set_phase(phase, cluster.view().newest());
            }
            _ => {
                for host in 0..self.disks.len() {
                    if self.world.nodes[host].crashed && !self.world.rng.one_in(3) {
                        self.boot(host);
                    }
                }
            }
        }
    }

    /// Steps the world, and does for each node what its daemon and systemd would.
    fn run(&mut self, time: Duration, done: impl Fn(&World) -> bool) -> Result<bool, Failure> {
        let deadline = self.world.net.now() + time;
        while self.world.net.now() < deadline && !done(&self.world) {
            self.world.run(Duration::from_millis(10), |_| false)?;
            let mut may_leave = !self.world.nodes.iter().any(|node| node.is_live() && node.leaving);
            for host in 0..self.disks.len() {
                let node = &mut self.world.nodes[host];
                if node.is_live() && may_leave && node.cluster.view().phase == ClusterPhase::Ended {
                    node.leaving = true;
                    node.cluster.leave(None);
                    may_leave = false;
                }
                if !node.crashed && node.end().is_some() {
                    self.crash(host);
                    self.boot(host);
                }
            }
        }
        Ok(done(&self.world))
    }

    /// Stops a machine, whose disk then has the last view and state that its node saw.
    fn crash(&mut self, host: usize) {
        let node = &self.world.nodes[host];
        if node.crashed {
            return;
        }
        let view = node.cluster.view();
        if self.plan.has_disks && !view.is_empty() {
            if !self.clusters.contains(&view.cluster) {
                self.clusters.push(view.cluster);
            }
            let generation = self.clusters.iter().take_while(|id| **id != view.cluster).count() as u64 + 1;
            let others = view.members().filter(|member| member.id != node.id);
            self.disks[host] = Disk {
                remembered: others.map(|member| Address::new(&member.address)).collect(),
                data: DataVersion { generation, index: view.epoch.0 },
            };
        }
        self.world.crash(node.id);
    }

    fn boot(&mut self, host: usize) {
        let nodes = &self.world.nodes[..self.plan.listed];
        let listed: Vec<_> = nodes.iter().map(|node| Address::new(&node.fabric.address())).collect();
        let dead = if self.plan.ignores_silence { listed.clone() } else { Vec::new() };
        let Disk { remembered, data } = self.disks[host].clone();
        self.world.restart_with(host, Discovery { listed, remembered, dead, data, ..Discovery::default() });
    }

    /// Boots all machines in random order. They must form one cluster, from the newest listed data.
    fn boot_all(&mut self) -> Result<(), Failure> {
        let mut hosts: Vec<_> = (0..self.disks.len()).collect();
        let disks = self.disks.clone();
        while !hosts.is_empty() {
            let host = hosts.swap_remove(self.world.rng.between(0, hosts.len() as u64) as usize);
            self.boot(host);
            let pause =
                Duration::from_millis(self.world.rng.between(0, 2) * self.world.rng.between(0, 15_000));
            self.run(pause, |_| false)?;
        }
        self.settle()?;
        let view = self.world.nodes[0].cluster.view();
        let is_founder =
            |node: &super::SimNode| view.member(node.id).is_some_and(|member| member.number == 1);
        let founder = self.world.nodes.iter().position(is_founder);
        let is_outdated =
            |host: usize| disks[..self.plan.listed].iter().any(|disk| disk.data > disks[host].data);
        if founder.is_none_or(is_outdated) {
            return Err(self.world.failed("newest_data_founds", &format!("the disks are {disks:?}")));
        }
        Ok(())
    }

    fn settle(&mut self) -> Result<(), Failure> {
        let is_running = |world: &World| {
            world.is_converged()
                && world.nodes.iter().all(super::SimNode::is_live)
                && world.nodes[0].cluster.view().phase == ClusterPhase::Running
        };
        if self.run(self.world.setup.timing.failure * SETTLE_TIMEOUTS, is_running)? {
            Ok(())
        } else {
            Err(self.world.failed("forms", "the nodes did not form a cluster"))
        }
    }

    /// Ends the cluster. Each node restarts as soon as it has left, while the others are still members.
    fn shut_down(&mut self) -> Result<(), Failure> {
        let view = self.world.nodes[0].cluster.view();
        self.world.nodes[0].cluster.set_phase(ClusterPhase::Ended, view.newest());
        let has_left = |world: &World| {
            let is_member = |node: &super::SimNode| {
                !matches!(node.end(), Some(Termination::Left { .. }))
                    && node.cluster.view().cluster == view.cluster
            };
            !world.nodes.iter().any(is_member)
        };
        if !self.run(self.world.setup.timing.failure * SETTLE_TIMEOUTS, has_left)? {
            return Err(self.world.failed("ends", "the cluster did not end"));
        }
        self.settle()
    }
}
