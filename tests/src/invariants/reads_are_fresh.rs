//! A node that allows local reads has applied every command that any other node has applied.

use super::{Event, Invariant};
use crate::cluster::{SimNode, World};

#[derive(Debug)]
pub(super) struct ReadsAreFresh;

impl Invariant for ReadsAreFresh {
    fn name(&self) -> &'static str {
        "reads_are_fresh"
    }

    fn check(&mut self, world: &World, _event: &Event<'_>) -> Result<(), String> {
        let commands = |node: &SimNode| node.cluster.machine(|machine| machine.commands().len());
        let newest = world.nodes.iter().filter(|n| !n.crashed).map(commands).max().unwrap_or(0);
        for reader in world.nodes.iter().filter(|n| !n.crashed && n.cluster.is_up_to_date()) {
            let applied = commands(reader);
            if applied < newest {
                return Err(format!(
                    "{} allows reads after {applied} commands, but another node has applied {newest}\n{}",
                    reader.id,
                    world.describe()
                ));
            }
        }
        Ok(())
    }
}
