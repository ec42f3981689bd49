//! The client's part in breaking barriers: tracks local participants and the peers that each depends on.
//!
//! A participant is one process's use of one barrier. Its ID is that of its first arrival. A participant
//! whose peer dies is itself reported as dead, so a break spreads to the whole group, and the process
//! continues under a new ID that the break cannot affect again.

use std::collections::{BTreeMap, BTreeSet};

use super::client::Requests;
use super::ids::{BarrierName, Group, Key, Participant, Party, RoundId, Token, WaiterId};
use super::input::WaitError;
use super::limits::BARRIERS_PER_PROCESS_MAX;
use super::message::QueueOp;
use super::pending::Phase;
use super::protocol::Context;
use crate::peers::MemberNo;
use crate::procedure::mutant;

#[derive(Debug, Default)]
pub(super) struct Participants {
    /// The barriers of each local process.
    local: BTreeMap<u64, BTreeMap<Key, Local>>,
    /// The members of the groups that local participants were last in, or are queued with.
    peers: BTreeMap<Group, BTreeSet<WaiterId>>,
    /// Local participants whose departure may not have reached all nodes.
    departures: BTreeMap<Token, Departure>,
}

#[derive(Debug)]
struct Local {
    /// `None` once the barrier is broken.
    participant: Option<Participant>,
    /// The process's arrivals in its last round. After a break, the number of calls that must still fail.
    calls: usize,
    last_arrival: Token,
}

#[derive(Debug)]
struct Departure {
    key: Key,
    died: bool,
    /// The `Leave` request that waits for the ack.
    request: Option<Token>,
}

impl Participants {
    pub(super) fn is_empty(&self) -> bool {
        self.local.is_empty() && self.peers.is_empty() && self.departures.is_empty()
    }

    fn get_mut(&mut self, process: u64, key: Key) -> Option<&mut Local> {
        self.local.get_mut(&process)?.get_mut(&key)
    }

    pub(super) fn add_queued_peers(&mut self, key: Key, peers: Vec<WaiterId>) {
        self.peers.entry(Group::queued(key)).or_default().extend(peers);
    }

    /// Removes a participant from a round, and forgets the round unless a local participant remains in it.
    fn remove_peer(&mut self, me: MemberNo, group: Group, peer: WaiterId) {
        let Some(peers) = self.peers.get_mut(&group) else { return };
        peers.remove(&peer);
        let first_local = peers.range(WaiterId { node: me, token: Token(0) }..).next();
        if group.round.is_some() && first_local.is_none_or(|first| first.node != me) {
            self.peers.remove(&group);
        }
    }

    /// Returns the participant for an arrival of `process`, or fails if it has yet to learn of a break.
    pub(super) fn participate(
        &mut self,
        cx: &mut Context,
        requests: &Requests,
        process: u64,
        key: Key,
        token: Token,
    ) -> Result<Participant, WaitError> {
        match self.get_mut(process, key) {
            Some(Local { participant: Some(participant), last_arrival, .. }) => {
                *last_arrival = token;
                return Ok(*participant);
            }
            Some(Local { calls: calls @ 1.., .. }) => {
                *calls -= 1;
                return Err(WaitError::PartyDied);
            }
            Some(_) => {}
            None => self.leave_oldest_barrier(cx, requests, process),
        }
        let participant = Participant { id: token, last_round: None };
        let local = Local { participant: Some(participant), calls: 0, last_arrival: token };
        self.local.entry(process).or_default().insert(key, local);
        Ok(participant)
    }

    fn leave_oldest_barrier(&mut self, cx: &mut Context, requests: &Requests, process: u64) {
        let Some(barriers) = self.local.get(&process) else { return };
        if barriers.len() < BARRIERS_PER_PROCESS_MAX {
            return;
        }
        let idle = barriers.iter().filter(|(key, _)| requests.arrivals(process, **key).is_empty());
        if let Some((&key, _)) = idle.min_by_key(|(_, local)| local.last_arrival) {
            self.remove_participant(cx, process, Departure { key, died: false, request: None });
        }
    }

    /// Forgets the other participants in a queue once it has no local waiter.
    pub(super) fn on_arrival_failed(&mut self, requests: &Requests, key: Key) {
        if self.peers.contains_key(&Group::queued(key)) && requests.queued(key).next().is_none() {
            self.peers.remove(&Group::queued(key));
        }
    }

    /// Makes a round the last one of the local participants that are about to pass it.
    pub(super) fn record_round(&mut self, cx: &Context, requests: &Requests, id: RoundId, parties: &[Party]) {
        let me = cx.me();
        let RoundId { key, round } = id;
        self.peers.remove(&Group::queued(key));
        for party in parties.iter().filter(|party| party.waiter.node == me) {
            self.postpone_break(cx, requests, party.waiter.token);
            let Some(pending) = requests.get(party.waiter.token) else { continue };
            let Some(local) = pending.process.and_then(|process| self.get_mut(process, key)) else {
                continue;
            };
            let Some(participant) = &mut local.participant else { continue };
            if party.participant != Some(participant.id) {
                continue;
            }
            let peer = WaiterId { node: me, token: participant.id };
            let previous = participant.last_round.replace(round);
            if previous == Some(round) {
                // Another thread of the same process is in this round too.
                local.calls += 1;
                continue;
            }
            local.calls = 1;
            self.remove_peer(me, Group { key, round: previous }, peer);
            let peers = || parties.iter().filter_map(Party::participant_id).collect();
            self.peers.entry(Group::of(id)).or_insert_with(peers);
        }
    }

    /// Makes the next call report a break, if the release of this arrival has won the race against it.
    pub(super) fn postpone_break(&mut self, cx: &Context, requests: &Requests, token: Token) {
        if let Some(pending) = requests.get(token)
            && pending.phase == (Phase::Dequeuing { reason: WaitError::PartyDied })
            && let Some(process) = pending.process
            && let Some(local) = self.get_mut(process, pending.key)
            && local.participant.is_none()
            && !mutant!(cx, ForgetBreakOnRelease)
        {
            local.calls += 1;
        }
    }

    /// Removes a process from the barriers at which it is not waiting. Completes once all nodes know.
    pub(super) fn leave(&mut self, cx: &mut Context, requests: &Requests, process: u64, token: Token) {
        for key in self.barriers_of(process) {
            if requests.arrivals(process, key).is_empty() {
                self.remove_participant(cx, process, Departure { key, died: false, request: Some(token) });
            }
        }
        self.complete_leave(cx, token);
    }

    fn complete_leave(&self, cx: &mut Context, token: Token) {
        if self.departures.values().all(|departure| departure.request != Some(token)) {
            cx.complete(token, Ok(0));
        }
    }

    /// Fails a `Leave` request, if `token` is one. Its departures continue.
    pub(super) fn cancel_leave(&mut self, cx: &mut Context, token: Token, reason: WaitError) {
        let mut is_leave = false;
        for departure in self.departures.values_mut() {
            if departure.request == Some(token) {
                departure.request = None;
                is_leave = true;
            }
        }
        if is_leave {
            cx.complete(token, Err(reason));
        }
    }

    pub(super) fn on_process_died(&mut self, cx: &mut Context, requests: &mut Requests, process: u64) {
        for key in self.barriers_of(process) {
            self.break_participant(cx, requests, process, key);
        }
        self.local.remove(&process);
    }

    fn barriers_of(&self, process: u64) -> Vec<Key> {
        self.local.get(&process).into_iter().flat_map(BTreeMap::keys).copied().collect()
    }

    fn remove_participant(&mut self, cx: &mut Context, process: u64, departure: Departure) {
        let Some(barriers) = self.local.get_mut(&process) else { return };
        let Some(local) = barriers.remove(&departure.key) else { return };
        // The participant of a broken barrier has already departed.
        if let Some(participant) = local.participant {
            self.depart(cx, participant.id, departure);
        }
    }

    fn depart(&mut self, cx: &mut Context, participant: Token, departure: Departure) {
        cx.submit(departure.key, QueueOp::Depart { participant, died: departure.died });
        self.departures.insert(participant, departure);
    }

    pub(super) fn on_depart_acked(&mut self, cx: &mut Context, participant: Token) {
        let Some(departure) = self.departures.remove(&participant) else { return };
        if let Some(token) = departure.request {
            self.complete_leave(cx, token);
        }
    }

    /// Handles the departure of any participant. The ack follows the requests that a break causes.
    pub(super) fn on_departed(
        &mut self,
        cx: &mut Context,
        requests: &mut Requests,
        key: Key,
        peer: WaiterId,
        died: bool,
    ) {
        let groups = self.peers.range(Group::queued(key)..).take_while(|(group, _)| group.key == key);
        let groups: Vec<_> =
            groups.filter(|(_, peers)| peers.contains(&peer)).map(|(group, _)| *group).collect();
        for group in groups {
            if died {
                self.break_round(cx, requests, group);
            } else if !mutant!(cx, IgnoreLeave) {
                self.remove_peer(cx.me(), group, peer);
            }
        }
    }

    /// Resends the unacknowledged departures, and breaks the rounds that had participants on a failed node.
    pub(super) fn on_new_epoch(&mut self, cx: &mut Context, requests: &mut Requests) {
        for (&participant, &Departure { key, died, .. }) in &self.departures {
            cx.submit(key, QueueOp::Depart { participant, died });
        }
        if mutant!(cx, IgnoreFailedNodes) {
            return;
        }
        let members: BTreeSet<_> = cx.members().collect();
        let is_dead = |peer: &WaiterId| !members.contains(&peer.node);
        let broken = self.peers.iter().filter(|(_, peers)| peers.iter().any(is_dead));
        let broken: Vec<_> = broken.map(|(group, _)| *group).collect();
        for group in broken {
            self.break_round(cx, requests, group);
        }
    }

    /// Breaks the barrier for the local parties of a past round, or of the one that they are queued for.
    pub(super) fn break_round(&mut self, cx: &mut Context, requests: &mut Requests, group: Group) {
        let Group { key, round } = group;
        self.peers.remove(&group);
        if round.is_none() {
            for (token, process) in requests.queued(key).collect::<Vec<_>>() {
                match process {
                    Some(process) => self.break_participant(cx, requests, process, key),
                    None => requests.cancel(cx, token, WaitError::PartyDied),
                }
            }
            return;
        }
        let last_round = |barriers: &BTreeMap<Key, Local>| barriers.get(&key)?.participant?.last_round;
        let processes = self.local.iter().filter(|(_, barriers)| last_round(barriers) == round);
        for process in processes.map(|(process, _)| *process).collect::<Vec<_>>() {
            self.break_participant(cx, requests, process, key);
        }
    }

    /// Fails a process's current and next arrivals, one per thread, and reports its participant as dead.
    fn break_participant(&mut self, cx: &mut Context, requests: &mut Requests, process: u64, key: Key) {
        let mut arrivals = requests.arrivals(process, key);
        let Some(local) = self.get_mut(process, key) else { return };
        let Some(participant) = local.participant.take() else { return };
        let threads = local.calls.max(arrivals.len());
        arrivals.retain(|token| requests.get(*token).is_some_and(|pending| !pending.is_dequeuing()));
        // The threads whose arrivals do not fail below must fail in their next call.
        local.calls = threads - arrivals.len();
        for token in arrivals {
            requests.cancel(cx, token, WaitError::PartyDied);
        }
        self.depart(cx, participant.id, Departure { key, died: true, request: None });
    }

    /// Returns a process and a barrier for each thread that is expected at that barrier but is not waiting.
    pub(super) fn expected_arrivals(&self, requests: &Requests) -> Vec<(u64, BarrierName)> {
        let mut expected = Vec::new();
        for (&process, barriers) in &self.local {
            for (&key, local) in barriers {
                let Key::Barrier(name) = key else { continue };
                let threads = local.calls.saturating_sub(requests.arrivals(process, key).len());
                expected.extend(std::iter::repeat_n((process, name), threads));
            }
        }
        expected
    }
}
