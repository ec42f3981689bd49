//! A member holds no lease from the moment any node applies its removal, so its resources can be reassigned.

use std::collections::BTreeMap;
use std::sync::Arc;

use scios::NodeId;
use scios::cluster::View;

use super::{Event, Invariant};
use crate::cluster::World;

#[derive(Debug, Default)]
pub(super) struct LeaseEndsBeforeDeath {
    newest: Option<Arc<View>>,
    /// Maps each removed member to the node that first applied the removal.
    removed: BTreeMap<NodeId, NodeId>,
}

impl Invariant for LeaseEndsBeforeDeath {
    fn name(&self) -> &'static str {
        "lease_ends_before_death"
    }

    fn check(&mut self, world: &World, event: &Event<'_>) -> Result<(), String> {
        if let Event::View { node, view } = event
            && self.newest.as_ref().is_none_or(|newest| newest.epoch < view.epoch)
        {
            let before = self.newest.replace(Arc::clone(view));
            let before = before.iter().flat_map(|newest| newest.members());
            self.removed.extend(before.filter(|m| !view.contains(m.id)).map(|m| (m.id, *node)));
        }
        for node in world.nodes.iter().filter(|n| n.has_lease()) {
            if let Some(witness) = self.removed.get(&node.id) {
                return Err(format!(
                    "{} still holds a lease after {witness} applied its removal\n{}",
                    node.id,
                    world.describe()
                ));
            }
        }
        Ok(())
    }
}
