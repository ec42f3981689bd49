//! What all members know about the checkpoints of the nodes with `state=`. Nodes are identified by name,
//! because a node that is expelled and rejoins still has the same disk.

use std::collections::BTreeMap;

use scifs_control::reports::checkpoint::CheckpointHealth;
use scios::cluster::View;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoints {
    /// Set for good once a node has reported. The files must then not end without a final checkpoint.
    are_expected: bool,
    /// Why the latest checkpoint failed, by the name of the node.
    errors: BTreeMap<String, String>,
}

impl Checkpoints {
    pub fn are_expected(&self) -> bool {
        self.are_expected
    }

    /// Returns whether a report would change nothing.
    pub fn has_report(&self, node: &str, error: Option<&String>) -> bool {
        self.are_expected && self.errors.get(node) == error
    }

    pub fn health(&self, view: &View) -> CheckpointHealth {
        let mut errors = self.errors.clone();
        errors.retain(|node, _| view.member_by_name(node).is_some_and(|member| member.is_persistent));
        let state_missing = self.are_expected && !view.members().any(|member| member.is_persistent);
        CheckpointHealth { state_missing, errors }
    }

    pub(super) fn report(&mut self, node: &str, error: Option<&String>) {
        self.are_expected = true;
        match error {
            Some(error) => self.errors.insert(node.into(), error.clone()),
            None => self.errors.remove(node),
        };
    }

    /// Forgets the errors of the nodes that will not return.
    pub(super) fn on_view(&mut self, view: &View) {
        self.errors.retain(|node, _| {
            view.member_by_name(node).is_some() || view.awaited().any(|absent| absent.name == *node)
        });
    }
}
