//! The safety and liveness invariants of simulated clusters, one per file.

mod commands_complete;
mod departures_counted;
mod lease_ends_before_death;
mod linearizable;
mod no_livelock;
mod no_split_brain;
mod numbers_unique;
mod one_cluster;
mod one_leader_per_term;
mod one_view_per_epoch;
mod reads_are_fresh;
mod replicas_agree;

use std::fmt::Debug;
use std::sync::Arc;

use scios::NodeId;
use scios::cluster::View;

use crate::cluster::World;

/// The event after which invariants are checked.
#[derive(Debug)]
pub enum Event<'a> {
    /// A node has just installed a view.
    View { node: NodeId, view: &'a Arc<View> },
    /// The simulator processed one event.
    Step,
    /// The run has finished, with all faults healed.
    End,
}

pub trait Invariant: Debug {
    fn name(&self) -> &'static str;

    /// Returns a description of the violation, if there is one.
    fn check(&mut self, world: &World, event: &Event<'_>) -> Result<(), String>;
}

/// Creates the checkers for a run in which one cluster follows another.
pub fn across_clusters() -> Vec<Box<dyn Invariant>> {
    vec![
        Box::new(one_cluster::OneCluster::default()),
        Box::new(one_view_per_epoch::OneViewPerEpoch::default()),
        Box::new(no_split_brain::NoSplitBrain),
    ]
}

/// Creates the checkers for a run with one cluster.
pub fn all() -> Vec<Box<dyn Invariant>> {
    vec![
        Box::new(one_view_per_epoch::OneViewPerEpoch::default()),
        Box::new(one_leader_per_term::OneLeaderPerTerm::default()),
        Box::new(no_split_brain::NoSplitBrain),
        Box::new(lease_ends_before_death::LeaseEndsBeforeDeath::default()),
        Box::new(numbers_unique::NumbersUnique::default()),
        Box::new(departures_counted::DeparturesCounted::default()),
        Box::new(reads_are_fresh::ReadsAreFresh),
        Box::new(replicas_agree::ReplicasAgree),
        Box::new(commands_complete::CommandsComplete),
        Box::new(linearizable::Linearizable),
        Box::new(no_livelock::NoLivelock::default()),
    ]
}
