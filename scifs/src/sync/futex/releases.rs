//! The client's part in releasing a barrier round. It keeps a record of the round until all nodes have
//! received it, so that recovery can repeat the release if the queue owner crashes halfway.

use std::collections::BTreeMap;

use super::client::Requests;
use super::delivery::ReleasedRound;
use super::ids::{Group, Party, RoundId};
use super::limits::PARTIES_MAX;
use super::participants::Participants;
use super::protocol::Context;
use crate::peers::MemberNo;
use crate::sync::common::Violation;

#[derive(Debug, Default)]
pub(super) struct Releases {
    /// Rounds that were released locally but may not have reached all other nodes.
    released: BTreeMap<RoundId, ReleasedRound>,
    /// The parties received so far for each multi-part `Release`.
    partial: BTreeMap<RoundId, Vec<Party>>,
}

impl Releases {
    pub(super) fn is_empty(&self) -> bool {
        self.released.is_empty() && self.partial.is_empty()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (RoundId, &ReleasedRound)> {
        self.released.iter().map(|(id, released)| (*id, released))
    }

    /// Collects one part of a `Release`. Returns all parties of the round after the last part.
    pub(super) fn assemble(
        &mut self,
        cx: &mut Context,
        from: MemberNo,
        id: RoundId,
        parties: Vec<Party>,
        last: bool,
    ) -> Option<Vec<Party>> {
        let received = self.partial.entry(id).or_default();
        received.extend(parties);
        if received.len() > PARTIES_MAX as usize {
            self.partial.remove(&id);
            cx.report_violation(from, Violation::Oversized);
            return None;
        }
        if last { self.partial.remove(&id) } else { None }
    }

    /// Releases the local parties of a round. Idempotent, because recovery may repeat a release.
    pub(super) fn release(
        &mut self,
        cx: &mut Context,
        requests: &mut Requests,
        participants: &mut Participants,
        id: RoundId,
        released: ReleasedRound,
    ) {
        let ReleasedRound { leader, parties, broken } = released;
        let me = cx.me();
        participants.record_round(cx, requests, id, &parties);
        for waiter in parties.iter().map(|party| party.waiter).filter(|waiter| waiter.node == me) {
            requests.finish(cx, waiter.token, Ok(u32::from(waiter == leader)));
        }
        if broken {
            participants.break_round(cx, requests, Group::of(id));
        }
        if parties.iter().any(|party| party.waiter.node != me) {
            self.released.insert(id, ReleasedRound { leader, parties, broken });
        }
    }

    /// Forgets a round that all nodes have received.
    pub(super) fn forget(&mut self, id: RoundId) {
        self.released.remove(&id);
    }

    pub(super) fn on_new_epoch(&mut self, cx: &Context) {
        self.partial.clear();
        self.remove_dead_parties(cx);
    }

    /// Removes the parties on dead nodes from the recorded releases, because a new node may reuse a dead
    /// node's member number.
    fn remove_dead_parties(&mut self, cx: &Context) {
        let me = cx.me();
        for released in self.released.values_mut() {
            let is_dead = |party: &mut Party| cx.members().all(|member| member != party.waiter.node);
            for party in released.parties.extract_if(.., is_dead) {
                if party.participant.is_some() {
                    released.broken = true;
                }
            }
        }
        // The record exists only for the sake of parties on other nodes.
        self.released.retain(|_, released| released.parties.iter().any(|party| party.waiter.node != me));
    }
}
