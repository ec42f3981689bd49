//! Forced recovery from a lost quorum. See "Forced recovery" in `LEASES.md`.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::join::Transition;
use crate::cluster::api::{Effect, RecoveryState, Termination};
use crate::cluster::context::Context;
use crate::cluster::lease::MemberLease;
use crate::cluster::message::{Contact, Payload, RecoveryMessage, RecoveryPlan};
use crate::cluster::raft::{LogPosition, RaftNode};
use crate::cluster::state::View;
use crate::limits::{DIALS_PER_TICK_MAX, MEMBERS_MAX, RECOVERIES_REMEMBERED_MAX};
use crate::{Nanos, NodeId};

/// The minimum time that survivors get to connect and answer.
const SEARCH_TIME_MIN: Duration = Duration::from_secs(1);

/// The initiator's search for survivors.
#[derive(Debug)]
struct Search {
    /// The ID of the recovered cluster, or `None` for a dry run.
    cluster: Option<u64>,
    started_at: Nanos,
    /// When a survivor was last known to hold a lease, or else `started_at`.
    lease_seen_at: Nanos,
    replies: BTreeMap<NodeId, Reply>,
}

/// A survivor's latest reply to a probe.
#[derive(Debug)]
struct Reply {
    received_at: Nanos,
    position: LogPosition,
    applied: u64,
    address: String,
}

#[derive(Debug, Default)]
pub(crate) struct Recovery {
    search: Option<Search>,
    state: RecoveryState,
    next_round: Nanos,
    /// The recoveries that this node survived, each with the cluster ID that it replaced.
    history: VecDeque<(u64, RecoveryPlan)>,
    /// The addresses of excluded members, which may still be running the old cluster.
    excluded: VecDeque<String>,
    /// The survivors of the recovery that excluded this node.
    successors: Vec<Contact>,
}

impl Recovery {
    pub(crate) fn state(&self) -> &RecoveryState {
        &self.state
    }

    pub(crate) fn successors(&self) -> impl Iterator<Item = &String> {
        self.successors.iter().map(|contact| &contact.address)
    }

    pub(crate) fn start(&mut self, now: Nanos, cluster: Option<u64>) {
        // A dry run must not cancel a recovery in progress.
        let cluster = cluster.or(self.search.as_ref().and_then(|search| search.cluster));
        self.search = Some(Search { cluster, started_at: now, lease_seen_at: now, replies: BTreeMap::new() });
        self.state = RecoveryState::Searching;
        self.next_round = now;
    }

    pub(crate) fn tick(
        &mut self,
        cx: &mut Context,
        raft: &RaftNode,
        view: &View,
        lease: &MemberLease,
    ) -> Option<Transition> {
        if cx.now() >= self.next_round {
            self.next_round = cx.now() + cx.timing().renew;
            self.dial_excluded(cx, view);
            if self.search.is_some() {
                broadcast(cx, &RecoveryMessage::Probe);
            }
        }
        self.search.as_ref()?;
        let own_reply = reply(cx, raft, lease);
        self.on_message(cx, raft, view, lease, cx.id(), own_reply);
        let (leader, plan) = self.finish_search(cx, raft, view)?;
        if leader == cx.id() {
            return Some(Transition::Recover(plan));
        }
        cx.send(leader, Payload::Recovery(RecoveryMessage::Lead(plan)));
        None
    }

    /// Ends the search once its outcome is known. Returns the plan to carry out, if any, and its leader.
    fn finish_search(
        &mut self,
        cx: &Context,
        raft: &RaftNode,
        view: &View,
    ) -> Option<(NodeId, RecoveryPlan)> {
        let now = cx.now();
        let failure = cx.timing().failure;
        let search_time = SEARCH_TIME_MIN.max(failure / 4);
        let search = self.search.as_mut()?;
        search.replies.retain(|_, reply| now.since(reply.received_at) <= search_time);
        let lease_was_renewed = search.lease_seen_at > search.started_at + failure;
        if lease_was_renewed || raft.is_quorum(search.replies.keys().copied()) {
            self.search = None;
            self.state = RecoveryState::HasQuorum;
            return None;
        }
        let Search { cluster, mut replies, .. } =
            self.search.take_if(|search| now >= search.lease_seen_at + search_time)?;
        // A client must not lead, and nobody can follow a leader whose log is older than its own.
        let is_client = |id: &NodeId| view.member(*id).is_some_and(|member| member.is_client);
        let contributors = replies.iter().filter(|(id, _)| !is_client(id));
        let (position, leader) = contributors.map(|(id, reply)| (reply.position, *id)).max()?;
        replies.retain(|_, reply| reply.position <= position);
        let names = |survived| {
            view.members()
                .filter(|m| replies.contains_key(&m.id) == survived)
                .map(|m| m.name.clone())
                .collect()
        };
        self.state = RecoveryState::Planned { survivors: names(true), missing: names(false) };

        let committed = replies.values().map(|reply| reply.applied).max()?;
        let survivors =
            replies.into_iter().map(|(id, reply)| Contact { id, address: reply.address }).collect();
        Some((leader, RecoveryPlan { cluster: cluster?, position, committed, survivors }))
    }

    pub(crate) fn on_message(
        &mut self,
        cx: &mut Context,
        raft: &RaftNode,
        view: &View,
        lease: &MemberLease,
        from: NodeId,
        message: RecoveryMessage,
    ) -> Option<Transition> {
        match message {
            RecoveryMessage::Probe if view.contains(cx.id()) => {
                cx.send(from, Payload::Recovery(reply(cx, raft, lease)));
            }
            RecoveryMessage::ProbeReply { position, applied, has_lease, address } => {
                let search = self.search.as_mut().filter(|search| search.replies.len() < MEMBERS_MAX)?;
                search.replies.insert(from, Reply { received_at: cx.now(), position, applied, address });
                if has_lease {
                    search.lease_seen_at = cx.now();
                }
            }
            // A lease or a changed log means that the old cluster has come back since the probe.
            RecoveryMessage::Lead(plan) if plan.position == raft.position() && !lease.is_valid(cx.now()) => {
                return Some(Transition::Recover(plan));
            }
            RecoveryMessage::Recovered(plan)
                if plan.includes(cx.id()) && raft.position() <= plan.position =>
            {
                self.adopt(cx, view, plan);
            }
            RecoveryMessage::Recovered(plan) => {
                self.successors.clone_from(&plan.survivors);
                // The old cluster may have gained members that the survivors do not know.
                broadcast(cx, &RecoveryMessage::Recovered(plan));
                let why = format!(
                    "{from} reports that scifs recover re-formed the cluster without this node; it must \
                     discard its data and rejoin as a new node"
                );
                return Some(Transition::End(Termination::Expelled { why }));
            }
            RecoveryMessage::Probe | RecoveryMessage::Lead(_) => {}
        }
        None
    }

    /// Announces the recovery and switches to its cluster ID, which shuts out the old cluster's messages.
    pub(crate) fn adopt(&mut self, cx: &mut Context, view: &View, plan: RecoveryPlan) {
        let (survivors, missing): (Vec<_>, Vec<_>) = view.members().partition(|m| plan.includes(m.id));
        self.excluded.extend(missing.iter().map(|member| member.address.clone()));
        self.excluded.truncate(MEMBERS_MAX);
        let [survivors, missing]: [Vec<_>; 2] =
            [survivors, missing].map(|members| members.iter().map(|m| m.name.clone()).collect());
        tracing::warn!("scifs recover is re-forming the cluster without {}", missing.join(", "));
        self.search = None;
        self.state = RecoveryState::Planned { survivors, missing };
        broadcast(cx, &RecoveryMessage::Recovered(plan.clone()));
        let replaced = cx.cluster();
        cx.set_cluster(plan.cluster);
        if self.history.len() == RECOVERIES_REMEMBERED_MAX {
            self.history.pop_front();
        }
        self.history.push_back((replaced, plan));
    }

    /// Announces past recoveries to a peer, which ignores them unless it belongs to a replaced cluster.
    pub(crate) fn announce(&self, cx: &mut Context, to: NodeId) {
        for (replaced, plan) in &self.history {
            cx.send_as(*replaced, to, Payload::Recovery(RecoveryMessage::Recovered(plan.clone())));
        }
    }

    /// Dials excluded members until they rejoin. They may have expelled the survivors and stopped dialing.
    fn dial_excluded(&mut self, cx: &mut Context, view: &View) {
        let rejoined =
            |address: &String| view.members().any(|m| m.address == *address && cx.is_connected(m.id));
        if view.cluster == cx.cluster() {
            self.excluded.retain(|address| !rejoined(address));
        }
        let count = self.excluded.len().min(DIALS_PER_TICK_MAX);
        for address in self.excluded.iter().take(count).cloned() {
            cx.emit(Effect::Connect { address });
        }
        self.excluded.rotate_left(count);
    }
}

fn reply(cx: &Context, raft: &RaftNode, lease: &MemberLease) -> RecoveryMessage {
    let address = cx.config().address.text.clone();
    RecoveryMessage::ProbeReply {
        position: raft.position(),
        applied: raft.applied(),
        has_lease: lease.is_valid(cx.now()),
        address,
    }
}

fn broadcast(cx: &mut Context, message: &RecoveryMessage) {
    for peer in cx.connected().clone() {
        cx.send(peer, Payload::Recovery(message.clone()));
    }
}
