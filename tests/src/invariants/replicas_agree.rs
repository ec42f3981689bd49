//! Replicas are identical at the same log index, and no command is applied twice.

use std::collections::BTreeSet;

use super::{Event, Invariant};
use crate::cluster::World;

#[derive(Debug)]
pub(super) struct ReplicasAgree;

impl Invariant for ReplicasAgree {
    fn name(&self) -> &'static str {
        "replicas_agree"
    }

    fn check(&mut self, world: &World, event: &Event<'_>) -> Result<(), String> {
        if let Some(conflict) = world.journal.histories.conflict() {
            return Err(conflict);
        }
        if !matches!(event, Event::End) {
            return Ok(());
        }
        for node in world.nodes.iter().filter(|n| n.is_live()) {
            let commands = node.cluster.with(|c| c.machine().commands().to_vec());
            let distinct: BTreeSet<_> = commands.iter().collect();
            if distinct.len() != commands.len() {
                return Err(format!("{} applied a command twice: {commands:?}", node.id));
            }
        }
        Ok(())
    }
}
