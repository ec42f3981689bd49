//! Both sides of the join protocol: the joining node, and the member that proposes its admission.

use std::collections::BTreeSet;
use std::time::Duration;

use super::dialer::Dialer;
use crate::cluster::api::{JoinError, Termination};
use crate::cluster::context::Context;
use crate::cluster::message::{Contact, JoinReply, JoinRequest, Payload, RecoveryPlan, RetryReason};
use crate::cluster::raft::RaftNode;
use crate::cluster::replication::{Origin, Proposals};
use crate::cluster::state::{Command, Rejection, State};
use crate::verbs::ConnectError;
use crate::{Nanos, NodeId};

/// Bounds how long the first seed looks for an existing cluster before it creates one.
const BOOTSTRAP_DELAY_MAX: Duration = Duration::from_secs(4);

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
#[derive(Debug, Default)]
pub(crate) struct Joiner {
    next_request: Nanos,
    /// Shown to the user if joining times out.
    last_error: Option<String>,
    /// Seed addresses that failed permanently, for example because of a wrong secret or version.
    failed_seeds: BTreeSet<String>,
    /// When to bootstrap, and with which cluster ID. Cancelled by any evidence of an existing cluster.
    bootstrap: Option<(Nanos, u64)>,
    /// When the search for a member began. Cleared by any evidence of an existing cluster.
    searching_since: Option<Nanos>,
}

impl Joiner {
    pub(super) fn start(&mut self, cx: &Context, cluster: u64) {
        self.searching_since = Some(cx.now());
        let delay = BOOTSTRAP_DELAY_MAX.min(cx.timing().failure * 2);
        self.bootstrap = cx.config().may_bootstrap.then_some((cx.now() + delay, cluster));
    }

    pub(crate) fn send_request(&self, cx: &mut Context, to: NodeId) {
        let config = cx.config();
        let (name, address) = (config.name.clone(), config.address.clone());
        let request = JoinRequest { name, address, memory: config.memory, failure_ms: failure_ms(cx) };
        cx.send(to, Payload::Join(request));
    }

    /// Bootstraps, retries or times out, whichever is due.
    pub(super) fn tick(
        &mut self,
        cx: &mut Context,
        dialer: &mut Dialer,
        deadline: Nanos,
    ) -> Option<Transition> {
        if let Some((at, cluster)) = self.bootstrap
            && cx.now() >= at
        {
            return Some(Transition::Bootstrap { cluster });
        }
        if cx.now() >= self.next_request {
            self.next_request = cx.now() + cx.timing().renew;
            if let Some(peer) = dialer.next_peer(cx) {
                self.send_request(cx, peer);
            }
        }
        let no_response = || format!("no response from {}", cx.config().join.join(", "));
        let search_timeout = SEARCH_TIMEOUT.max(cx.timing().failure);
        let not_found = self.searching_since.is_some_and(|start| cx.now() >= start + search_timeout);
        let waited = if not_found { search_timeout } else { cx.config().join_timeout };
        (not_found || cx.now() >= deadline)
            .then(|| timed_out(waited, self.last_error.take().unwrap_or_else(no_response)))
    }

    /// Records a connection error. Joining fails once every seed has failed permanently.
    pub(crate) fn on_connect_failed(
        &mut self,
        cx: &Context,
        address: String,
        error: ConnectError,
    ) -> Option<Transition> {
        self.last_error = Some(error.to_string());
        let transient = matches!(
            error,
            ConnectError::Unreachable { .. } | ConnectError::HungUp { .. } | ConnectError::Timeout { .. }
        );
        if !transient {
            self.failed_seeds.insert(address);
        }
        let all_failed = cx.config().join.iter().all(|seed| self.failed_seeds.contains(seed));
        all_failed.then(|| JoinError::Connect(error).into())
    }

    pub(crate) fn on_reply(
        &mut self,
        cx: &Context,
        from: NodeId,
        cluster: u64,
        reply: JoinReply,
    ) -> Option<Transition> {
        match reply {
            JoinReply::Accepted { .. } if cluster == 0 => {
                tracing::warn!(peer = %from, "ignored a join reply without a cluster ID");
                None
            }
            JoinReply::Accepted { number, contacts } => Some(Transition::Join { cluster, number, contacts }),
            // The name's holder listened on this node's address, so it is dead and will be removed.
            JoinReply::Rejected(Rejection::NameTaken { address, .. }) if address == cx.config().address => {
                self.retry_later(RetryReason::PreviousIncarnation);
                None
            }
            JoinReply::Retry(reason) => {
                self.retry_later(reason);
                None
            }
            JoinReply::Rejected(reason) => Some(JoinError::Rejected(reason).into()),
            JoinReply::OtherCluster => Some(JoinError::OtherCluster.into()),
        }
    }

    fn retry_later(&mut self, reason: RetryReason) {
        self.last_error = Some(reason.to_string());
        if reason != RetryReason::NotMember {
            (self.bootstrap, self.searching_since) = (None, None);
        }
    }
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
    let Some(raft) = raft.filter(|_| view.contains(cx.id())) else {
        return cx.send(from, Payload::JoinReply(JoinReply::Retry(RetryReason::NotMember)));
    };
    let reply = if cluster != 0 && cluster != view.cluster {
        JoinReply::OtherCluster
    } else if let Some(member) = view.member(from) {
        JoinReply::accepted(member.number, raft, view)
    } else if state.was_removed(from) {
        JoinReply::Rejected(Rejection::NotMember)
    } else if request.failure_ms != failure_ms(cx) {
        let (cluster_ms, own_ms) = (failure_ms(cx), request.failure_ms);
        JoinReply::Rejected(Rejection::TimeoutMismatch { cluster_ms, own_ms })
    } else if proposals.is_pending(Origin::Join(from)) {
        // Without an answer, the node could conclude that there is no cluster and create another.
        JoinReply::Retry(RetryReason::NoQuorum)
    } else {
        let JoinRequest { name, address, memory, .. } = request;
        let command = Command::Add { id: from, name, address, memory };
        return proposals.submit_once(cx, Origin::Join(from), command);
    };
    cx.send(from, Payload::JoinReply(reply));
}

fn failure_ms(cx: &Context) -> u64 {
    cx.timing().failure.as_millis() as u64
}
