//! The replicated state, which every member computes deterministically from the log.
//!
//! It consists of the membership view, recent command outcomes (to deduplicate retries) and the upper layers'
//! [`StateMachine`].

mod command;
mod machine;
mod snapshot;
mod view;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

pub(super) use self::command::{Cause, Command, ENTRY_BYTES_MAX, Entry};
pub use self::command::{Outcome, Rejection};
pub use self::machine::{NullStateMachine, StateMachine};
pub use self::view::{Absent, ClusterPhase, Member, Predecessor, View};
use crate::limits::{MEMBERS_MAX, PROPOSALS_IN_FLIGHT_MAX, REMOVED_REMEMBERED_MAX, RESULT_BYTES_MAX};
use crate::{Epoch, NodeId};

/// The outcomes of one proposer's recent commands, by sequence number.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Session {
    /// The highest `Entry::low_watermark` seen from the proposer.
    low_watermark: u64,
    outcomes: BTreeMap<u64, Outcome>,
}

/// The replicated state, excluding the upper layers' state machine.
#[derive(Debug)]
pub(super) struct State {
    view: Arc<View>,
    next_number: u32,
    removed: VecDeque<NodeId>,
    sessions: BTreeMap<NodeId, Session>,
}

impl State {
    /// Creates the state of a new cluster whose only member is `founder`.
    pub(super) fn bootstrap(cluster: u64, voters_max: u8, founder: Member) -> Self {
        let mut view = View::new(cluster, voters_max);
        view.epoch = Epoch(1);
        let next_number = founder.number + 1;
        view.insert(founder);
        Self { view: Arc::new(view), next_number, removed: VecDeque::new(), sessions: BTreeMap::new() }
    }

    /// Creates the placeholder that a node uses until it receives its first snapshot.
    pub(super) fn empty(cluster: u64) -> Self {
        Self {
            view: Arc::new(View::new(cluster, 1)),
            next_number: 1,
            removed: VecDeque::new(),
            sessions: BTreeMap::new(),
        }
    }

    pub(super) fn view(&self) -> &Arc<View> {
        &self.view
    }

    /// Returns whether `id` is among the last `REMOVED_REMEMBERED_MAX` removed members.
    pub(super) fn was_removed(&self, id: NodeId) -> bool {
        self.removed.contains(&id)
    }

    /// Returns the cached outcome of an applied command.
    pub(super) fn outcome(&self, proposer: NodeId, sequence: u64) -> Option<&Outcome> {
        self.sessions.get(&proposer)?.outcomes.get(&sequence)
    }

    /// Returns whether a command is below its proposer's watermark, so that it can no longer be applied.
    pub(super) fn is_superseded(&self, proposer: NodeId, sequence: u64) -> bool {
        self.sessions.get(&proposer).is_some_and(|session| session.low_watermark > sequence)
    }

    /// Applies an entry. A duplicate changes nothing and returns the original outcome.
    pub(super) fn apply<M: StateMachine>(&mut self, machine: &mut M, index: u64, entry: Entry) -> Outcome {
        if !self.view.contains(entry.proposer) {
            return Outcome::Rejected(Rejection::NotMember);
        }
        if entry.sequence == 0 {
            return self.execute(machine, index, entry);
        }
        let session = self.sessions.entry(entry.proposer).or_default();
        if entry.low_watermark > session.low_watermark {
            session.low_watermark = entry.low_watermark;
            session.outcomes = session.outcomes.split_off(&entry.low_watermark);
        }
        if let Some(known) = session.outcomes.get(&entry.sequence) {
            return known.clone();
        }
        let end = session.low_watermark.saturating_add(PROPOSALS_IN_FLIGHT_MAX as u64);
        if entry.sequence < session.low_watermark || entry.sequence >= end {
            return Outcome::Rejected(Rejection::Stale);
        }
        let proposer = entry.proposer;
        let sequence = entry.sequence;
        let outcome = self.execute(machine, index, entry);
        if let Some(session) = self.sessions.get_mut(&proposer) {
            session.outcomes.insert(sequence, outcome.clone());
        }
        outcome
    }

    fn execute<M: StateMachine>(&mut self, machine: &mut M, index: u64, entry: Entry) -> Outcome {
        let outcome = match entry.command {
            Command::Machine(command) => {
                let result = machine.apply(index, entry.proposer, &command);
                return if result.len() <= RESULT_BYTES_MAX {
                    Outcome::Value(result)
                } else {
                    Outcome::Rejected(Rejection::ResultTooLong {
                        bytes: result.len() as u64,
                        max: RESULT_BYTES_MAX as u64,
                    })
                };
            }
            Command::Add { id, name, address, memory, lanes, is_client } => {
                match self.add(id, name, address, memory, lanes, is_client) {
                    Ok(number) => Outcome::Added(number),
                    Err(known) => return known,
                }
            }
            Command::Leave { handed_over_at } => {
                match Arc::make_mut(&mut self.view).member_mut(entry.proposer) {
                    // Reports can be reordered. `None` gives up on the handover, and is final.
                    Some(member)
                        if !member.leaving
                            || member
                                .handed_over_at
                                .is_some_and(|old| handed_over_at.is_none_or(|new| new > old)) =>
                    {
                        member.leaving = true;
                        member.handed_over_at = handed_over_at;
                        Outcome::Changed
                    }
                    _ => return Outcome::Changed,
                }
            }
            Command::Remove { id, cause: Cause::Left } if !self.view.may_leave(id) => {
                return Outcome::Changed;
            }
            Command::Remove { id, .. } => {
                let view = Arc::make_mut(&mut self.view);
                let Some(member) = view.remove(id) else { return Outcome::Changed };
                // A valid handover counts even if the member was declared dead before it finished leaving.
                let handover_valid = member.handed_over_at == Some(view.departures);
                view.handed_over = handover_valid.then_some(member.number);
                view.departures += 1;
                if !handover_valid {
                    view.record_absence(member);
                    // The member must be able to return with its data, and may have been the one to stop.
                    if view.phase == ClusterPhase::Stopping {
                        view.phase = ClusterPhase::Running;
                    }
                }
                self.forget(id);
                Outcome::Changed
            }
            Command::Recover { cluster, committed } => {
                Arc::make_mut(&mut self.view).recover(cluster, committed);
                machine.recovered();
                Outcome::Changed
            }
            Command::Ready { first } => {
                let view = Arc::make_mut(&mut self.view);
                if !view.set_ready(entry.proposer, first) {
                    return Outcome::Changed;
                }
                view.departures += 1;
                view.handed_over = None;
                Outcome::Changed
            }
            Command::Describe { memory, is_persistent } => {
                match Arc::make_mut(&mut self.view).member_mut(entry.proposer) {
                    Some(member) if (member.memory, member.is_persistent) != (memory, is_persistent) => {
                        (member.memory, member.is_persistent) = (memory, is_persistent)
                    }
                    _ => return Outcome::Changed,
                }
                Outcome::Changed
            }
            Command::SetPhase { phase, newest } => {
                let overlooks_member = phase != ClusterPhase::Running && self.view.newest() > newest;
                if self.view.phase == phase || self.view.phase == ClusterPhase::Ended || overlooks_member {
                    return Outcome::Changed;
                }
                Arc::make_mut(&mut self.view).phase = phase;
                Outcome::Changed
            }
            Command::MessageLoss { departures_seen } => {
                if departures_seen != self.view.departures {
                    return Outcome::Changed;
                }
                let view = Arc::make_mut(&mut self.view);
                view.departures += 1;
                view.handed_over = None;
                Outcome::Changed
            }
        };
        let view = Arc::make_mut(&mut self.view);
        view.epoch = Epoch(view.epoch.0 + 1);
        machine.members_changed(index, view);
        outcome
    }

    /// Adds a member and returns its number. `Err` carries the outcome if the view is unchanged.
    fn add(
        &mut self,
        id: NodeId,
        name: String,
        address: String,
        memory: u64,
        lanes: u8,
        is_client: bool,
    ) -> Result<u32, Outcome> {
        if let Some(known) = self.view.member(id) {
            return Err(Outcome::Added(known.number));
        }
        if self.was_removed(id) {
            return Err(Outcome::Rejected(Rejection::NotMember));
        }
        if self.view.phase != ClusterPhase::Running {
            return Err(Outcome::Rejected(Rejection::Stopping));
        }
        if let Some(other) = self.view.member_by_name(&name) {
            let address = other.address.clone();
            return Err(Outcome::Rejected(Rejection::NameTaken { name, address }));
        }
        if self.view.len() >= MEMBERS_MAX {
            return Err(Outcome::Rejected(Rejection::ClusterFull { max: MEMBERS_MAX as u64 }));
        }
        let number = self.next_number;
        self.next_number += 1;
        let view = Arc::make_mut(&mut self.view);
        let joined = view.departures;
        // This holds until the member describes itself, in case it fails again before that.
        let is_persistent = view.record_replacement(&name, &address);
        view.insert(Member {
            id,
            number,
            name,
            address,
            memory,
            leaving: false,
            handed_over_at: None,
            joined,
            ready: false,
            is_persistent,
            lanes,
            is_client,
        });
        Ok(number)
    }

    fn forget(&mut self, id: NodeId) {
        self.sessions.remove(&id);
        if self.removed.len() == REMOVED_REMEMBERED_MAX {
            self.removed.pop_front();
        }
        self.removed.push_back(id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admit(state: &mut State) -> NodeId {
        let id = NodeId::random().unwrap();
        state.add(id, "n1".into(), "n1:7000".into(), 0, 0, false).unwrap();
        id
    }

    fn execute(state: &mut State, proposer: NodeId, command: Command) {
        state.execute(&mut NullStateMachine, 1, Entry { proposer, sequence: 0, low_watermark: 0, command });
    }

    fn awaits_a_persistent_member(state: &State) -> bool {
        state.view().awaited().any(|absent| absent.is_persistent)
    }

    #[test]
    fn a_persistent_member_is_awaited_until_its_successor_has_described_itself() {
        let mut state = State::empty(1);
        let first = admit(&mut state);
        execute(&mut state, first, Command::Describe { memory: 0, is_persistent: true });
        execute(&mut state, first, Command::Remove { id: first, cause: Cause::Dead });
        assert!(awaits_a_persistent_member(&state));

        let second = admit(&mut state);
        assert_eq!(state.view().awaited().count(), 0);
        execute(&mut state, second, Command::Remove { id: second, cause: Cause::Dead });
        assert!(awaits_a_persistent_member(&state));

        let third = admit(&mut state);
        execute(&mut state, third, Command::Describe { memory: 0, is_persistent: false });
        execute(&mut state, third, Command::Remove { id: third, cause: Cause::Dead });
        assert!(!awaits_a_persistent_member(&state));
    }
}
