//! Raft configuration changes. They are stored in the entry's context field, so that applying one never
//! parses protobuf from a peer.

use raft::eraftpb::{ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, ConfState};
use serde::{Deserialize, Serialize};

use crate::NodeId;
use crate::rpc::codec::{self, DecodeError, EncodeError};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Change {
    /// Adds a voter or promotes a learner.
    AddVoter(NodeId),
    /// Adds a learner or demotes a voter.
    AddLearner(NodeId),
    Remove(NodeId),
}

impl Change {
    pub(crate) fn affects_voters(self, conf: &ConfState) -> bool {
        match self {
            Self::AddVoter(_) => true,
            Self::AddLearner(id) | Self::Remove(id) => conf.voters.contains(&id.get()),
        }
    }

    fn to_raft(self) -> ConfChangeSingle {
        let (change_type, id) = match self {
            Self::AddVoter(id) => (ConfChangeType::AddNode, id),
            Self::AddLearner(id) => (ConfChangeType::AddLearnerNode, id),
            Self::Remove(id) => (ConfChangeType::RemoveNode, id),
        };
        ConfChangeSingle { change_type, node_id: id.get(), ..ConfChangeSingle::default() }
    }
}

/// Converts changes to raft-rs's form. Anything more than a single learner change enters joint consensus.
pub(super) fn to_raft(changes: &[Change], conf: &ConfState) -> ConfChangeV2 {
    let mut result = ConfChangeV2::default();
    if changes.len() > 1 || changes.iter().any(|change| change.affects_voters(conf)) {
        result.set_transition(ConfChangeTransition::Explicit);
    }
    result.changes = changes.iter().copied().map(Change::to_raft).collect();
    result
}

pub(super) fn encode(changes: &[Change]) -> Result<Vec<u8>, EncodeError> {
    codec::to_bytes(&changes)
}

/// Decodes an entry's context, whose own size limit bounds the list.
pub(super) fn decode(context: &[u8]) -> Result<Vec<Change>, DecodeError> {
    if context.is_empty() { Ok(Vec::new()) } else { codec::from_bytes(context) }
}
