//! Commands are linearizable: one that is proposed after another has completed is applied after it.

use super::{Event, Invariant};
use crate::cluster::World;

#[derive(Debug)]
pub(super) struct Linearizable;

impl Invariant for Linearizable {
    fn name(&self) -> &'static str {
        "linearizable"
    }

    fn check(&mut self, world: &World, event: &Event<'_>) -> Result<(), String> {
        if !matches!(event, Event::End) {
            return Ok(());
        }
        let calls = world.calls();
        let completed = calls.iter().filter_map(|c| {
            let (ended, position) =
                c.ended.as_ref().and_then(|(at, result)| Some((*at, *result.as_ref().ok()?)))?;
            Some((c.called, ended, position, c.command))
        });
        let completed: Vec<_> = completed.collect();
        for (_, ended, position, command) in &completed {
            for (called, _, later_position, later) in &completed {
                if ended < called && later_position <= position {
                    return Err(format!(
                        "command {later} was proposed after {command} completed, but has position \
                         {later_position}, which is not after {position}"
                    ));
                }
            }
        }
        Ok(())
    }
}
