//! The running nodes never belong to two clusters, and a cluster that is not running admits nobody.
//!
//! An unlisted node that was expelled without learning of it does not count. No disk remembers it, so a founder
//! cannot wait for it, and it can never regain a quorum.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use scios::cluster::{ClusterPhase, View};

use super::{Event, Invariant};
use crate::cluster::{SimNode, World};

#[derive(Debug, Default)]
pub(super) struct OneCluster {
    /// The newest member of each cluster when it ended.
    ended: BTreeMap<u64, u32>,
    /// The latest view of each cluster.
    latest: BTreeMap<u64, Arc<View>>,
}

impl OneCluster {
    fn is_forgotten(&self, node: &SimNode) -> bool {
        let latest = self.latest.get(&node.cluster.view().cluster);
        !node.is_listed && latest.is_some_and(|view| view.member(node.id).is_none())
    }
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
        if self.latest.get(&view.cluster).is_none_or(|latest| latest.epoch < view.epoch) {
            self.latest.insert(view.cluster, Arc::clone(view));
        }
        let live = world.nodes.iter().filter(|node| node.is_live() && !self.is_forgotten(node));
        let clusters: BTreeSet<u64> =
            live.map(|node| node.cluster.view().cluster).filter(|id| *id != 0).collect();
        if clusters.len() > 1 {
            return Err(format!("there are {} clusters\n{}", clusters.len(), world.describe()));
        }
        Ok(())
    }
}
