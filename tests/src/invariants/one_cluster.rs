//! The running nodes never belong to two clusters, and a cluster that is not running admits nobody.

use std::collections::{BTreeMap, BTreeSet};

use scios::cluster::ClusterPhase;

use super::{Event, Invariant};
use crate::cluster::World;

#[derive(Debug, Default)]
pub(super) struct OneCluster {
    /// The newest member of each cluster when it ended.
    ended: BTreeMap<u64, u32>,
}

impl Invariant for OneCluster {
    fn name(&self) -> &'static str {
        "one_cluster"
    }

    fn check(&mut self, world: &World, event: &Event<'_>) -> Result<(), String> {
        // Every admission leads to a view.
        let Event::View { view, .. } = event else { return Ok(()) };
        if view.phase == ClusterPhase::Ended
            && view.newest() > *self.ended.entry(view.cluster).or_insert(view.newest())
        {
            return Err(format!("a node has joined a cluster that had ended\n{}", world.describe()));
        }
        let live = world.nodes.iter().filter(|node| node.is_live());
        let clusters: BTreeSet<u64> =
            live.map(|node| node.cluster.view().cluster).filter(|id| *id != 0).collect();
        if clusters.len() > 1 {
            return Err(format!("there are {} clusters\n{}", clusters.len(), world.describe()));
        }
        Ok(())
    }
}
