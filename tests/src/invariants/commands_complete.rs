//! Every proposal eventually completes, with either a result or an error.

use super::{Event, Invariant};
use crate::cluster::World;

#[derive(Debug)]
pub(super) struct CommandsComplete;

impl Invariant for CommandsComplete {
    fn name(&self) -> &'static str {
        "commands_complete"
    }

    fn check(&mut self, world: &World, event: &Event<'_>) -> Result<(), String> {
        if !matches!(event, Event::End) {
            return Ok(());
        }
        // Proposals from crashed nodes are exempt.
        let live = |id| world.nodes.iter().any(|n| n.id == id && !n.crashed);
        match world.calls().iter().find(|c| c.ended.is_none() && live(c.node)) {
            Some(call) => Err(format!("command {} from {} never completed", call.command, call.node)),
            None => Ok(()),
        }
    }
}
