//! Member numbers never change and are never reused, because scripts and logs refer to them.

use std::collections::BTreeMap;

use scios::NodeId;

use super::{Event, Invariant};
use crate::cluster::World;

#[derive(Debug, Default)]
pub(super) struct NumbersUnique {
    owners: BTreeMap<u32, NodeId>,
    numbers: BTreeMap<NodeId, u32>,
}

impl Invariant for NumbersUnique {
    fn name(&self) -> &'static str {
        "numbers_unique"
    }

    fn check(&mut self, _world: &World, event: &Event<'_>) -> Result<(), String> {
        let Event::View { view, .. } = event else { return Ok(()) };
        for member in view.members() {
            let owner = *self.owners.entry(member.number).or_insert(member.id);
            let number = *self.numbers.entry(member.id).or_insert(member.number);
            if owner != member.id || number != member.number {
                return Err(format!(
                    "number {} belongs to {owner}, but is now used by {} (originally {number})",
                    member.number, member.id
                ));
            }
        }
        Ok(())
    }
}
