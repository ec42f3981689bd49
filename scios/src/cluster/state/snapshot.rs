//! Serialization and validation of snapshots of the replicated state.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Absent, ClusterPhase, Member, Outcome, Predecessor, Session, State, StateMachine, View};
use crate::limits::{
    ABSENT_MAX, MEMBERS_MAX, PROPOSALS_IN_FLIGHT_MAX, RECOVERIES_REMEMBERED_MAX, REMOVED_REMEMBERED_MAX,
    SNAPSHOT_BYTES_MAX, VOTERS_MAX,
};
use crate::rpc::codec::{self, Bounded, BoundedBytes, DecodeError, EncodeError};
use crate::{Epoch, NodeId};

#[derive(Serialize, Deserialize)]
struct Snapshot<'a> {
    cluster: u64,
    epoch: Epoch,
    departures: u64,
    handed_over: Option<u32>,
    voters_max: u8,
    next_number: u32,
    #[serde(with = "Bounded::<MEMBERS_MAX>")]
    members: Vec<Member>,
    #[serde(with = "Bounded::<ABSENT_MAX>")]
    absent: Vec<Absent>,
    #[serde(with = "Bounded::<REMOVED_REMEMBERED_MAX>")]
    removed: Vec<NodeId>,
    #[serde(with = "Bounded::<MEMBERS_MAX>")]
    sessions: Vec<SessionRecord>,
    #[serde(with = "Bounded::<RECOVERIES_REMEMBERED_MAX>")]
    predecessors: Vec<Predecessor>,
    phase: ClusterPhase,
    #[serde(with = "BoundedBytes::<SNAPSHOT_BYTES_MAX>")]
    machine: &'a [u8],
}

#[derive(Serialize, Deserialize)]
struct SessionRecord {
    proposer: NodeId,
    low_watermark: u64,
    #[serde(with = "Bounded::<PROPOSALS_IN_FLIGHT_MAX>")]
    outcomes: Vec<(u64, Outcome)>,
}

impl State {
    /// Encodes this state together with the state machine's.
    pub(crate) fn snapshot(&self, machine: &impl StateMachine) -> Result<Vec<u8>, EncodeError> {
        let sessions = self.sessions.iter().map(|(proposer, session)| SessionRecord {
            proposer: *proposer,
            low_watermark: session.low_watermark,
            outcomes: session.outcomes.clone().into_iter().collect(),
        });
        codec::to_bytes(&Snapshot {
            cluster: self.view.cluster,
            epoch: self.view.epoch,
            departures: self.view.departures,
            handed_over: self.view.handed_over,
            voters_max: self.view.voters_max,
            next_number: self.next_number,
            members: self.view.members().cloned().collect(),
            absent: self.view.absent.clone(),
            removed: self.removed.clone().into(),
            sessions: sessions.collect(),
            predecessors: self.view.predecessors.clone(),
            phase: self.view.phase,
            machine: &machine.snapshot(),
        })
    }

    /// Decodes and validates a snapshot. Returns the state and the state machine's still encoded part.
    pub(crate) fn decode(bytes: &[u8]) -> Result<(Self, &[u8]), DecodeError> {
        let snapshot: Snapshot<'_> = codec::from_bytes(bytes)?;
        let Snapshot { cluster, epoch, departures, handed_over, voters_max, next_number, .. } = snapshot;
        if !matches!(voters_max, 1 | 3 | 5) || usize::from(voters_max) > VOTERS_MAX {
            return Err(DecodeError::Invalid { what: "number of voters", value: u64::from(voters_max) });
        }
        let mut view = View::new(cluster, voters_max);
        view.epoch = epoch;
        view.departures = departures;
        view.handed_over = handed_over;
        view.absent = snapshot.absent;
        view.predecessors = snapshot.predecessors;
        view.phase = snapshot.phase;
        for member in snapshot.members {
            if member.number >= next_number {
                return Err(DecodeError::Invalid { what: "member number", value: u64::from(member.number) });
            }
            if member.joined > departures {
                return Err(DecodeError::Invalid { what: "departure count at join", value: member.joined });
            }
            view.insert(member);
        }
        let session = |SessionRecord { proposer, low_watermark, outcomes }| {
            (proposer, Session { low_watermark, outcomes: outcomes.into_iter().collect() })
        };
        let sessions = snapshot.sessions.into_iter().map(session).collect();
        let state = Self { view: Arc::new(view), next_number, removed: snapshot.removed.into(), sessions };
        Ok((state, snapshot.machine))
    }
}
