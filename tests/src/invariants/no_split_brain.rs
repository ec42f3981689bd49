//! At most one node holds the leader lease at any time, so only one node grants member leases.

use scios::verbs::Fabric;

use super::{Event, Invariant};
use crate::cluster::World;

#[derive(Debug)]
pub(super) struct NoSplitBrain;

impl Invariant for NoSplitBrain {
    fn name(&self) -> &'static str {
        "no_split_brain"
    }

    fn check(&mut self, world: &World, _event: &Event<'_>) -> Result<(), String> {
        let leads = |n: &&crate::cluster::SimNode| {
            !n.crashed && n.cluster.with(|c| c.leader_term().is_some() && c.has_leader_lease(n.fabric.now()))
        };
        let leaders: Vec<_> = world.nodes.iter().filter(leads).map(|n| n.id).collect();
        if leaders.len() > 1 {
            return Err(format!("{leaders:?} all hold the leader lease\n{}", world.describe()));
        }
        Ok(())
    }
}
