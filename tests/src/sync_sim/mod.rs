//! A deterministic discrete-event simulator for the lock, futex and message protocols.
//!
//! It runs the production engines on 2 to 6 nodes with random message delays, crashes, restarts and broken
//! connections, all derived from one seed. A `Workload` supplies the requests and checks the protocol's
//! invariants. Set `SCIFS_VERBOSE` to print every event and effect.

mod cluster;
mod runner;

use std::collections::BTreeMap;

use scifs::peers::MemberNo;
use scifs::sync::common::{self, Effect, Event, Protocol, WaiterId};
use thiserror::Error;

use cluster::Step;
pub(crate) use cluster::{Cluster, Faults};
pub use runner::{assert_mutations_caught, first_violation, run_seeds, sum_seeds};

const STEPS_MAX: u64 = 200_000;

/// The error is a violated invariant, either a common one or one of the workload's.
pub type SimResult<T = ()> = Result<T, Box<dyn std::error::Error>>;

/// Event counts by name, which show what the runs have covered.
#[derive(Debug, Default)]
pub struct Stats(BTreeMap<&'static str, u64>);

impl Stats {
    pub fn get(&self, name: &str) -> u64 {
        self.0.get(name).copied().unwrap_or_default()
    }

    pub(crate) fn add(&mut self, name: &'static str, count: u64) {
        *self.0.entry(name).or_default() += count;
    }
}

/// Violations of the invariants common to all protocols.
#[derive(Debug, Error)]
pub(crate) enum SimError {
    #[error("{1} requests on {0:?} never completed")]
    Stuck(MemberNo, usize),
    #[error("{0:?} still has protocol state after all requests completed")]
    Leak(MemberNo),
    #[error("{0:?} reported a protocol violation by the correct peer {1:?}: {2}")]
    FalseViolation(MemberNo, MemberNo, common::Violation),
    #[error("{0:?} asked to rejoin although it received all views in order")]
    Rejoin(MemberNo),
    #[error("message changed in an encode/decode round trip: {0}")]
    Codec(String),
    #[error("{0:?} completed twice or was never issued")]
    UnknownRequest(WaiterId),
    #[error("no termination after {STEPS_MAX} steps")]
    Livelock,
}

/// The simulated applications and the invariant checks for protocol `P`.
pub(crate) trait Workload<P: Protocol> {
    /// An application step that can be scheduled with [`Cluster::schedule`].
    type Action;

    /// Starts the application threads of a new or restarted node.
    fn on_start(&mut self, cluster: &mut Cluster<P, Self::Action>, node: MemberNo);
    /// Discards the application state of a crashed node.
    fn on_crash(&mut self, node: MemberNo);
    /// Performs a scheduled action and returns the resulting engine input, if any.
    fn on_action(
        &mut self,
        cluster: &mut Cluster<P, Self::Action>,
        node: MemberNo,
        action: Self::Action,
    ) -> Option<P::Input>;
    /// Passes an event to [`Cluster::handle`], with any checks that need to observe that call.
    fn handle(
        &mut self,
        cluster: &mut Cluster<P, Self::Action>,
        node: MemberNo,
        event: Event<P>,
    ) -> SimResult<Vec<Effect<P>>>;
    fn on_complete(
        &mut self,
        cluster: &mut Cluster<P, Self::Action>,
        id: WaiterId,
        result: Result<P::Reply, P::Error>,
    ) -> SimResult;
    fn on_upcall(&mut self, _cluster: &mut Cluster<P, Self::Action>, _id: WaiterId, _upcall: P::Upcall) {}
    /// Checks the invariants that must hold after every step.
    fn after_step(&mut self, _cluster: &Cluster<P, Self::Action>) -> SimResult {
        Ok(())
    }
}

/// One simulation run.
pub(crate) struct Sim<P: Protocol, W: Workload<P>> {
    pub(crate) cluster: Cluster<P, W::Action>,
    pub(crate) workload: W,
}

impl<P: Protocol, W: Workload<P>> Sim<P, W> {
    /// Starts all nodes and schedules the faults.
    pub(crate) fn start(cluster: Cluster<P, W::Action>, workload: W) -> SimResult<Self> {
        let mut sim = Self { cluster, workload };
        for member in sim.cluster.latest_view().members {
            sim.start_node(member.no)?;
        }
        sim.cluster.schedule_faults();
        Ok(sim)
    }

    /// Runs until no steps remain.
    pub(crate) fn run(&mut self) -> SimResult {
        while let Some((node, step)) = self.cluster.next_step() {
            if self.cluster.stats.get("steps") > STEPS_MAX {
                return Err(SimError::Livelock.into());
            }
            match step {
                Step::Deliver(id) => {
                    if let Some(event) = self.cluster.receive(id) {
                        self.handle(node, event)?;
                    }
                }
                Step::View(view) => self.handle(node, Event::View(view))?,
                Step::Action(action) => {
                    if let Some(input) = self.workload.on_action(&mut self.cluster, node, action) {
                        self.handle(node, Event::Local(input))?;
                    }
                }
                Step::Crash => _ = self.crash(node),
                Step::Restart => {
                    if self.cluster.readmit(node) {
                        self.start_node(node)?;
                    }
                }
                Step::Disconnect(peer) => self.cluster.disconnect(node, peer),
                Step::Cancelled => {}
            }
            self.workload.after_step(&self.cluster)?;
        }
        Ok(())
    }

    /// Crashes a node. Returns `false` instead if it is down or fewer than two nodes would remain.
    pub(crate) fn crash(&mut self, node: MemberNo) -> bool {
        let crashed = self.cluster.crash(node);
        if crashed {
            self.workload.on_crash(node);
        }
        crashed
    }

    /// Passes an event to a node's engine and performs the effects.
    pub(crate) fn handle(&mut self, node: MemberNo, event: Event<P>) -> SimResult {
        let effects = self.workload.handle(&mut self.cluster, node, event)?;
        self.perform(node, effects)
    }

    /// Checks that no node has pending requests or leftover state.
    pub(crate) fn check_idle(&self, pending: fn(&P) -> usize, is_clean: fn(&P) -> bool) -> SimResult {
        for (node, engine) in self.cluster.engines() {
            match pending(&engine.protocol) {
                0 if is_clean(&engine.protocol) => {}
                0 => return Err(SimError::Leak(node).into()),
                count => return Err(SimError::Stuck(node, count).into()),
            }
        }
        Ok(())
    }

    fn start_node(&mut self, node: MemberNo) -> SimResult {
        let effects = self.cluster.start_engine(node);
        self.workload.on_start(&mut self.cluster, node);
        self.perform(node, effects)
    }

    fn perform(&mut self, node: MemberNo, effects: Vec<Effect<P>>) -> SimResult {
        let Self { cluster, workload } = self;
        for effect in effects {
            match effect {
                Effect::Send { to, message } => cluster.send(node, to, message)?,
                Effect::Complete { token, result } => {
                    workload.on_complete(cluster, WaiterId { node, token }, result)?
                }
                Effect::Upcall { token, upcall } => {
                    workload.on_upcall(cluster, WaiterId { node, token }, upcall)
                }
                Effect::Violation { peer, violation } => {
                    return Err(SimError::FalseViolation(node, peer, violation).into());
                }
                Effect::Rejoin => return Err(SimError::Rejoin(node).into()),
            }
        }
        Ok(())
    }
}
