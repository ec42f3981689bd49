//! Both sides of the join protocol: the joining node, and the member that proposes its admission. See
//! `FOUNDING.md`.

use std::time::Duration;

use super::census::{Census, Verdict};
use crate::cluster::api::{Config, JoinError, Termination};
use crate::cluster::context::Context;
use crate::cluster::discovery::{Address, Affiliation, Answer, Inquiry, Obstacle};
use crate::cluster::message::{Contact, JoinReply, JoinRequest, Payload, RecoveryPlan, RetryReason};
use crate::cluster::raft::RaftNode;
use crate::cluster::replication::{Origin, Proposals};
use crate::cluster::state::{ClusterPhase, Command, Rejection, State, View};
use crate::cluster::status::Quorum;
use crate::verbs::ConnectError;
use crate::{Nanos, NodeId};

/// How long a node looks for a member, unless the failure timeout is longer. Once a member has answered, the
/// join timeout applies, which allows for an election and the removal of a previous incarnation.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(10);

/// A change of this node's lifecycle phase. It affects several components, so the engine carries it out.
#[derive(Debug)]
pub(crate) enum Transition {
    Bootstrap { cluster: u64 },
    Join { cluster: u64, number: u32, contacts: Vec<Contact> },
    Recover(RecoveryPlan),
    End(Termination),
}

impl From<JoinError> for Transition {
    fn from(error: JoinError) -> Self {
        Self::End(Termination::JoinFailed(error))
    }
}

/// The state of a node that has not been admitted yet.
#[derive(Debug)]
pub(crate) struct Joiner {
    census: Census,
    /// The ID of the cluster that this node would found. Present once the node has started.
    new_cluster: Option<u64>,
    /// The only cluster that this node asks for admission, so that it cannot become a member of two.
    target: Option<u64>,
    /// Why that cluster has not admitted the node yet.
    last_retry: Option<RetryReason>,
    next_poll: Nanos,
    /// The round of the census in the last poll.
    polled_round: u64,
    /// Counts the join requests, which go to the members in turn.
    requests: usize,
    /// When the node started, or last had a reason to keep looking for a member.
    searching_since: Nanos,
}

impl Joiner {
    pub(super) fn new(config: &Config) -> Self {
        Self {
            census: Census::new(config),
            new_cluster: None,
            target: None,
            last_retry: None,
            next_poll: Nanos::ZERO,
            polled_round: 0,
            requests: 0,
            searching_since: Nanos::ZERO,
        }
    }

    /// Starts the search. A node that has nobody to ask founds `cluster` at once.
    pub(super) fn start(&mut self, cx: &Context, cluster: u64) -> Option<Transition> {
        self.new_cluster = Some(cluster);
        self.searching_since = cx.now();
        self.found_if_due(cx)
    }

    /// Returns the addresses of the nodes that this node needs a connection to.
    pub(super) fn addresses_to_dial(&self, cx: &Context) -> Vec<String> {
        let mut addresses: Vec<_> = self.census.unanswered().iter().map(|s| s.address.text.clone()).collect();
        // A name that resolves to several machines may also stand for others than this one.
        let aliases = listed(cx).iter().filter(|address| address.is_same(&cx.config().address));
        if !self.census.is_candidate() {
            addresses.extend(aliases.map(|address| address.text.clone()));
        }
        addresses
    }

    pub(crate) fn on_connected(&self, cx: &mut Context, peer: NodeId) {
        cx.send(peer, Payload::Inquiry(self.census.inquiry(cx)));
    }

    pub(crate) fn on_disconnected(&mut self, cx: &mut Context, peer: NodeId) {
        self.census.on_disconnected(peer);
        self.choose_target(cx);
    }

    pub(crate) fn on_inquiry(&mut self, inquiry: &Inquiry) -> Affiliation {
        let free = self.census.on_inquiry(inquiry);
        if self.target.is_some() { Affiliation::Closed(Obstacle::Joining) } else { free }
    }

    pub(crate) fn on_answer(&mut self, cx: &mut Context, from: NodeId, answer: Answer) -> Option<Transition> {
        if let Affiliation::Open { cluster } = answer.affiliation
            && self.census.open_members().any(|(peer, other)| peer != from && other != cluster)
        {
            tracing::warn!(
                "{} is in another cluster than a node that answered earlier; unless scifs recover is \
                 running, two clusters exist, and one of them must be shut down",
                answer.address
            );
        }
        self.census.on_answer(from, answer);
        self.choose_target(cx);
        self.found_if_due(cx)
    }

    /// Keeps to the chosen cluster while any of its members is open, and otherwise chooses again.
    fn choose_target(&mut self, cx: &mut Context) {
        if !self.census.open_members().any(|(_, cluster)| Some(cluster) == self.target) {
            self.target = self.census.open_members().next().map(|(_, cluster)| cluster);
            self.last_retry = None;
            self.request_admission(cx);
        }
    }

    fn request_admission(&mut self, cx: &mut Context) {
        let Some(target) = self.target else { return };
        let members: Vec<_> = self.census.open_members().filter(|(_, cluster)| *cluster == target).collect();
        let (member, _) = members[self.requests % members.len()];
        self.requests += 1;
        let config = cx.config();
        let request = JoinRequest {
            name: config.name.clone(),
            address: config.address.text.clone(),
            memory: config.memory,
            lanes: config.lanes,
            is_client: config.is_client,
            failure_ms: failure_ms(cx),
        };
        cx.send_as(target, member, Payload::Join(request));
    }

    fn found_if_due(&self, cx: &Context) -> Option<Transition> {
        let cluster = self.new_cluster?;
        if !self.census.is_confirmed(cx) || self.census.verdict() != Verdict::Found {
            return None;
        }
        for seed in self.census.unanswered() {
            tracing::warn!("creating a cluster without an answer from {}", seed.address);
        }
        Some(Transition::Bootstrap { cluster })
    }

    /// Founds a cluster, repeats the requests or times out, whichever is due.
    pub(super) fn tick(&mut self, cx: &mut Context, deadline: &mut Nanos) -> Option<Transition> {
        self.new_cluster?;
        if let Some(found) = self.found_if_due(cx) {
            return Some(found);
        }
        let is_due = cx.now() >= self.next_poll;
        if is_due {
            self.next_poll = cx.now() + cx.timing().renew;
            self.request_admission(cx);
        }
        if is_due || self.polled_round != self.census.round() {
            self.polled_round = self.census.round();
            for peer in cx.connected().clone() {
                self.on_connected(cx, peer);
            }
        }
        let is_patient = self.target.is_none() && self.is_patient(cx);
        if is_patient {
            *deadline = cx.now() + cx.config().join_timeout;
        }
        if is_patient || matches!(self.census.verdict(), Verdict::Closed { .. }) {
            self.searching_since = cx.now();
        }
        let search_timeout = SEARCH_TIMEOUT.max(cx.timing().failure);
        if cx.now() >= self.searching_since + search_timeout {
            Some(timed_out(search_timeout, self.describe(cx)))
        } else if cx.now() >= *deadline {
            Some(timed_out(cx.config().join_timeout, self.describe(cx)))
        } else {
            None
        }
    }

    /// Returns whether the node waits for as long as it takes. It does if a cluster is going to be founded,
    /// because machines may boot at any time. A node that merely names a member may have a wrong address.
    fn is_patient(&self, cx: &Context) -> bool {
        let is_listed = listed(cx).iter().any(|address| address.is_same(&cx.config().address));
        self.census.knows_candidate() || (self.census.is_candidate() && (is_listed || listed(cx).is_empty()))
    }

    /// Describes a wait that may be long. The others end soon, with the admission or an error.
    pub(super) fn waiting_for(&self, cx: &Context) -> Option<String> {
        let may_be_long = match self.target {
            Some(_) => self.last_retry.is_some(),
            None => self.is_patient(cx) || matches!(self.census.verdict(), Verdict::Closed { .. }),
        };
        may_be_long.then(|| self.describe(cx))
    }

    /// Says what the node is waiting for, and what the operator can do.
    fn describe(&self, cx: &Context) -> String {
        if self.target.is_some() {
            return self.last_retry.map_or("waiting to be admitted".into(), |reason| reason.to_string());
        }
        match self.census.verdict() {
            Verdict::Closed { member, obstacle } => format!("{member} {obstacle}"),
            Verdict::Silent(addresses) => self.describe_silence(cx, &addresses),
            // Advice to declare it dead would make the operator, or a script, restart this node in vain.
            Verdict::PresumedDead(address) => format!("checking that {address} cannot be reached"),
            Verdict::Found => "creating the cluster".into(),
            Verdict::Outranked(founder) => format!("waiting for {founder} to create the cluster"),
            Verdict::NoCandidate => RetryReason::NotMember.to_string(),
        }
    }

    fn describe_silence(&self, cx: &Context, addresses: &[&Address]) -> String {
        let names: Vec<_> = addresses.iter().map(|address| address.text.as_str()).collect();
        let failures = addresses.iter().filter_map(|address| self.census.failure(address));
        let failure = failures.min_by_key(|failure| is_transient(failure));
        if self.is_patient(cx) {
            let cause = failure.map(|failure| format!(" ({failure})")).unwrap_or_default();
            format!(
                "waiting for {}, where the cluster may still be running{cause}; start or reconnect each, or \
                 restart this node with found_without={} if that machine is dead",
                names.join(", "),
                names[0]
            )
        } else if listed(cx).iter().all(|listed| !addresses.iter().any(|address| address.is_same(listed))) {
            format!("{}, or wait for {}", RetryReason::NotMember, names.join(", "))
        } else {
            failure.map_or_else(|| format!("no response from {}", names.join(", ")), ToString::to_string)
        }
    }

    /// Records a connection error. Joining fails once every known member has failed permanently.
    pub(crate) fn on_connect_failed(
        &mut self,
        cx: &Context,
        address: String,
        error: ConnectError,
    ) -> Option<Transition> {
        self.census.on_connect_failed(address, error);
        if listed(cx).is_empty() {
            return None;
        }
        let is_patient = self.is_patient(cx);
        // While machines boot, their names may not resolve yet.
        let is_permanent = |failure: &&ConnectError| match failure {
            ConnectError::Fabric { .. } => !is_patient,
            other => !is_transient(other),
        };
        let mut first = None;
        for address in listed(cx).iter().chain(&cx.config().discovery.remembered) {
            if !(self.census.is_candidate() && address.is_same(&cx.config().address)) {
                first.get_or_insert(self.census.failure(address).filter(is_permanent)?);
            }
        }
        Some(JoinError::Connect(first?.clone()).into())
    }

    pub(crate) fn on_reply(&mut self, cx: &Context, cluster: u64, reply: JoinReply) -> Option<Transition> {
        if self.target != Some(cluster) {
            return None;
        }
        self.last_retry = Some(match reply {
            JoinReply::Accepted { number, contacts } => {
                return Some(Transition::Join { cluster, number, contacts });
            }
            // The name's holder listened on this node's address, so it is dead and will be removed.
            JoinReply::Rejected(Rejection::NameTaken { address, .. })
                if address == cx.config().address.text =>
            {
                RetryReason::PreviousIncarnation
            }
            JoinReply::Rejected(Rejection::Stopping) => RetryReason::Stopping,
            JoinReply::Rejected(reason) => return Some(JoinError::Rejected(reason).into()),
            JoinReply::Retry(reason) => reason,
        });
        None
    }
}

fn listed(cx: &Context) -> &[Address] {
    &cx.config().discovery.listed
}

fn is_transient(error: &ConnectError) -> bool {
    matches!(
        error,
        ConnectError::Refused { .. }
            | ConnectError::Unreachable { .. }
            | ConnectError::HungUp { .. }
            | ConnectError::Timeout { .. }
    )
}

/// Returns what a node that has been admitted answers to an inquiry.
pub(crate) fn member_affiliation(
    cx: &Context,
    view: &View,
    quorum: &Quorum,
    applied: u64,
    from: NodeId,
    inquiry: &Inquiry,
) -> Affiliation {
    let has_missed_checkpoint =
        inquiry.saved.is_some_and(|saved| saved.cluster == view.cluster && saved.index > applied);
    let obstacle = if !view.contains(cx.id()) || view.cluster != cx.cluster() {
        Obstacle::Joining
    } else if inquiry.former_cluster.is_some_and(|former| !view.continues(former)) {
        Obstacle::OtherCluster
    } else if *quorum != Quorum::Reached && has_missed_checkpoint {
        Obstacle::Outdated
    } else if view.phase != ClusterPhase::Running && !view.contains(from) {
        Obstacle::Stopping
    } else if *quorum != Quorum::Reached {
        Obstacle::NoQuorum
    } else {
        return Affiliation::Open { cluster: view.cluster };
    };
    Affiliation::Closed(obstacle)
}

/// Returns whether an inquiry shows that the cluster has ended without this member. Nobody else is left to
/// tell it so, and it would keep the sender from founding the next cluster.
pub(crate) fn has_missed_end(cx: &Context, view: &View, quorum: &Quorum, inquiry: &Inquiry) -> bool {
    let has_ended = inquiry.saved.is_some_and(|saved| saved.cluster == cx.cluster() && saved.is_final);
    // A member that takes part in the end may lag, and has no quorum for a moment when the leader leaves.
    let is_cut_off = matches!(quorum, Quorum::Lost { since, .. } if *since >= cx.timing().failure);
    has_ended && is_cut_off && view.phase != ClusterPhase::Ended
}

pub(super) fn timed_out(waited: Duration, why: String) -> Transition {
    JoinError::TimedOut { waited_ms: waited.as_millis() as u64, why }.into()
}

/// Answers a join request, or proposes the node's admission and answers when that completes.
pub(crate) fn on_join_request(
    cx: &mut Context,
    raft: Option<&RaftNode>,
    state: &State,
    proposals: &mut Proposals,
    from: NodeId,
    cluster: u64,
    request: JoinRequest,
) {
    let view = state.view();
    let raft = match raft {
        Some(raft) if view.contains(cx.id()) && cluster == view.cluster => raft,
        _ => return cx.send(from, Payload::JoinReply(JoinReply::Retry(RetryReason::NotMember))),
    };
    let reply = if let Some(member) = view.member(from) {
        JoinReply::accepted(member.number, raft, view)
    } else if state.was_removed(from) {
        JoinReply::Rejected(Rejection::NotMember)
    } else if request.failure_ms != failure_ms(cx) {
        let cluster_ms = failure_ms(cx);
        let own_ms = request.failure_ms;
        JoinReply::Rejected(Rejection::TimeoutMismatch { cluster_ms, own_ms })
    } else if proposals.is_pending(Origin::Join(from)) {
        JoinReply::Retry(RetryReason::NoQuorum)
    } else {
        let JoinRequest { name, address, memory, lanes, is_client, .. } = request;
        let command = Command::Add { id: from, name, address, memory, lanes, is_client };
        return proposals.submit_once(cx, Origin::Join(from), command);
    };
    cx.send(from, Payload::JoinReply(reply));
}

fn failure_ms(cx: &Context) -> u64 {
    cx.timing().failure.as_millis() as u64
}
