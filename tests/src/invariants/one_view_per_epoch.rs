//! All nodes agree on the view of each epoch, and a node's epoch only increases. Fencing relies on this.

use std::collections::BTreeMap;
use std::sync::Arc;

use scios::cluster::View;
use scios::{Epoch, NodeId};

use super::{Event, Invariant};
use crate::cluster::World;

#[derive(Debug, Default)]
pub(super) struct OneViewPerEpoch {
    /// By cluster ID and epoch: a forced recovery discards views that no survivor has seen.
    views: BTreeMap<(u64, Epoch), Arc<View>>,
    latest: BTreeMap<NodeId, Epoch>,
}

impl Invariant for OneViewPerEpoch {
    fn name(&self) -> &'static str {
        "one_view_per_epoch"
    }

    fn check(&mut self, _world: &World, event: &Event<'_>) -> Result<(), String> {
        let Event::View { node, view } = event else { return Ok(()) };
        let known = self.views.entry((view.cluster, view.epoch)).or_insert_with(|| Arc::clone(view));
        if *known != **view {
            return Err(format!("epoch {} has two views: {known:?} and, at {node}, {view:?}", view.epoch));
        }
        match self.latest.insert(*node, view.epoch) {
            Some(before) if before >= view.epoch => {
                Err(format!("{node} went from epoch {before} to {}", view.epoch))
            }
            _ => Ok(()),
        }
    }
}
