//! Tests of a single node's state machine, without a network or simulator.

use std::time::{Duration, Instant};

use super::*;
use crate::cluster::api::ProposeError;
use crate::cluster::discovery::{Address, Affiliation, Discovery};
use crate::cluster::message::{Cursor, JoinReply, JoinRequest, RenewRequest, RetryReason};
use crate::cluster::state::{Entry, NullStateMachine, Rejection};
use crate::cluster::timing::Timing;

fn id(raw: u64) -> NodeId {
    NodeId::new(raw).unwrap()
}

/// Returns a serving single-node cluster and the current time.
fn leader() -> (Cluster<NullStateMachine>, Nanos) {
    leader_of(NullStateMachine)
}

fn leader_of<M: StateMachine>(machine: M) -> (Cluster<M>, Nanos) {
    let mut cluster = Cluster::new(Config::new(id(1), "first", "h:1"), machine);
    let mut now = Nanos(1);
    cluster.handle(now, Input::Start { cluster: 77 });
    for _ in 0..10 {
        now = now + Duration::from_millis(30);
        cluster.handle(now, Input::Tick);
    }
    assert_eq!(cluster.standing(now), Standing::Serving);
    (cluster, now)
}

fn join(cluster: &mut Cluster<NullStateMachine>, now: Nanos, from: u64, cluster_id: u64) -> Vec<Effect> {
    cluster.handle(now, Input::Up { peer: id(from) });
    request_join(cluster, now, from, cluster_id, Timing::default())
}

fn request_join(
    cluster: &mut Cluster<NullStateMachine>,
    now: Nanos,
    from: u64,
    cluster_id: u64,
    timing: Timing,
) -> Vec<Effect> {
    let name = format!("node-{from}");
    let address = format!("h:{from}");
    let failure_ms = timing.failure.as_millis() as u64;
    let payload =
        Payload::Join(JoinRequest { name, address, memory: 1, lanes: 0, is_client: false, failure_ms });
    cluster.handle(
        now,
        Input::Message { from: id(from), message: ClusterMessage { cluster: cluster_id, payload } },
    )
}

/// Such a node's lease could outlast the failure timeout of the other members.
#[test]
fn node_with_a_different_failure_timeout_is_rejected() {
    let (mut cluster, now) = leader();
    cluster.handle(now, Input::Up { peer: id(2) });
    let sent = sent_payloads(request_join(&mut cluster, now, 2, 77, Timing::new(Duration::from_secs(60))));
    let rejected = Rejection::TimeoutMismatch { cluster_ms: 2_000, own_ms: 60_000 };
    assert_eq!(sent, [Payload::JoinReply(JoinReply::Rejected(rejected))]);
    assert_eq!(cluster.view().len(), 1);
}

fn sent_payloads(effects: Vec<Effect>) -> Vec<Payload> {
    let payload = |e| match e {
        Effect::Send { message, .. } => Some(message.payload),
        _ => None,
    };
    effects.into_iter().filter_map(payload).collect()
}

#[test]
fn request_to_join_another_cluster_is_not_granted() {
    let (mut cluster, now) = leader();
    let sent = sent_payloads(join(&mut cluster, now, 2, 78));
    assert_eq!(sent, [Payload::JoinReply(JoinReply::Retry(RetryReason::NotMember))]);
    assert_eq!(cluster.view().len(), 1);
}

#[test]
fn joining_is_idempotent() {
    let (mut cluster, now) = leader();
    for _ in 0..3 {
        let sent = sent_payloads(join(&mut cluster, now, 2, 77));
        let accepted = |t: &Payload| matches!(t, Payload::JoinReply(JoinReply::Accepted { number: 2, .. }));
        assert!(sent.iter().any(accepted), "{sent:?}");
    }
    assert_eq!(cluster.view().len(), 2);
}

/// The endpoint runs before `Start`. Accepting a second admission would reset a log that was already acked.
#[test]
fn node_admitted_before_start_joins_only_once() {
    let discovery = Discovery { listed: vec![Address::new("h:1")], ..Discovery::default() };
    let config = Config { discovery, ..Config::new(id(2), "second", "h:2") };
    let mut cluster = Cluster::new(config, NullStateMachine);
    let payload = Payload::JoinReply(JoinReply::Accepted { number: 2, contacts: Vec::new() });
    let accepted = |at| {
        let message = ClusterMessage { cluster: 77, payload: payload.clone() };
        (Nanos(at), Input::Message { from: id(1), message })
    };
    let begin = (Nanos(4), Input::Start { cluster: 5 });
    let answer =
        Answer { round: 0, address: Address::new("h:1"), affiliation: Affiliation::Open { cluster: 77 } };
    let message = ClusterMessage { cluster: 77, payload: Payload::Answer(answer) };
    let inputs = [
        (Nanos(1), Input::Tick),
        (Nanos(2), Input::Up { peer: id(1) }),
        (Nanos(2), Input::Message { from: id(1), message }),
        accepted(3),
        begin,
        accepted(5),
    ];
    let effects: Vec<Effect> =
        inputs.into_iter().flat_map(|(now, input)| cluster.handle(now, input)).collect();
    let joined = effects.iter().filter(|effect| matches!(effect, Effect::Joined { .. }));
    assert_eq!(joined.count(), 1, "{effects:?}");
}

#[test]
fn foreign_messages_and_forged_proposals_are_ignored() {
    let (mut cluster, now) = leader();
    join(&mut cluster, now, 2, 77);
    let forged = Entry {
        proposer: id(1),
        sequence: 1,
        low_watermark: 1,
        command: Command::Leave { handed_over_at: None },
    }
    .encode()
    .unwrap();
    let payload = Payload::Propose { entry: forged };
    for name in [77, 78] {
        let message = ClusterMessage { cluster: name, payload: payload.clone() };
        cluster.handle(now, Input::Message { from: id(2), message });
    }
    assert!(cluster.view().members().all(|m| !m.leaving));
}

#[test]
fn full_cluster_rejects_joins_and_renews_every_lease() {
    let (mut cluster, mut now) = leader();
    let members = crate::limits::MEMBERS_MAX as u64;
    for n in 2..=members {
        join(&mut cluster, now, n, 77);
    }
    assert_eq!(cluster.view().len(), crate::limits::MEMBERS_MAX);
    let sent = sent_payloads(join(&mut cluster, now, members + 1, 77));
    let full = Payload::JoinReply(JoinReply::Rejected(Rejection::ClusterFull { max: members }));
    assert!(sent.contains(&full), "{sent:?}");

    now = now + Duration::from_millis(30);
    cluster.handle(now, Input::Tick);
    let started = Instant::now();
    let mut granted = 0;
    for n in 2..=members {
        let payload = Payload::Renew(RenewRequest {
            sent_at: Nanos(5),
            free: n,
            load: 0,
            spill: Default::default(),
            cursor: Cursor::default(),
            unreachable: Vec::new(),
        });
        let message = ClusterMessage { cluster: 77, payload };
        let sent = sent_payloads(cluster.handle(now, Input::Message { from: id(n), message }));
        granted += sent.iter().filter(|t| matches!(t, Payload::Granted { .. })).count() as u64;
    }
    let each = started.elapsed() / members as u32;
    println!("{granted} renewals, {each:?} each");
    assert_eq!(granted, members - 1);
}

/// A state machine that must not be serialized once it has applied a command.
struct LargeMachine {
    is_empty: bool,
}

impl StateMachine for LargeMachine {
    fn apply(&mut self, _: u64, _: NodeId, _: &[u8]) -> Vec<u8> {
        self.is_empty = false;
        Vec::new()
    }
    fn snapshot(&self) -> Vec<u8> {
        assert!(self.is_empty, "no member has asked for a snapshot");
        Vec::new()
    }
    fn restore(&mut self, _: &[u8]) -> Result<(), String> {
        Ok(())
    }
}

/// The proposer's thread would take each snapshot, and the allocator would keep that much memory per thread.
#[test]
fn log_stays_bounded_without_snapshots() {
    let (mut cluster, now) = leader_of(LargeMachine { is_empty: true });
    for token in 0..3 * crate::limits::LOG_ENTRIES_MAX as u64 {
        let propose = Input::Propose { token, command: vec![1], timeout: Duration::from_secs(1) };
        let effects = cluster.handle(now, propose);
        let done = |e: &Effect| matches!(e, Effect::Decided { token: t, outcome: Ok(_) } if *t == token);
        assert!(effects.iter().any(done), "{effects:?}");
        assert!(cluster.raft.as_ref().is_some_and(|raft| !raft.needs_compaction()));
    }
}

#[test]
fn duplicate_and_stale_message_loss_reports_count_once() {
    let (mut cluster, now) = leader();
    join(&mut cluster, now, 2, 77);
    let epoch = cluster.view().epoch;
    for _ in 0..3 {
        cluster.handle(now, Input::MessageLoss { departures_seen: 0 });
    }
    assert_eq!((cluster.view().departures, cluster.view().epoch.0), (1, epoch.0 + 1));
    join(&mut cluster, now, 3, 77);
    let joined: Vec<u64> = cluster.view().members().map(|m| m.joined).collect();
    assert_eq!(joined, [0, 0, 1]);
    let effects = cluster.handle(now, Input::MessageLoss { departures_seen: 1 });
    let expected = |e: &Effect| matches!(e, Effect::View(view) if view.departures == 2 && view.len() == 3);
    assert!(effects.iter().any(expected), "{effects:?}");
}

#[test]
fn local_reads_require_a_leader_lease() {
    let fresh = Cluster::new(Config::new(id(1), "first", "h:1"), NullStateMachine);
    assert_eq!(fresh.local_reads_until(), Nanos::ZERO, "not started yet");
    let (mut cluster, now) = leader();
    assert!(cluster.local_reads_until() > now && cluster.applied() > 1 && cluster.leader() == Some(id(1)));
    assert!(cluster.local_reads_until() <= now + cluster.cx.timing().leader_lease);
    cluster.handle(now, Input::Leave { handed_over_at: None });
    assert_eq!((cluster.local_reads_until(), cluster.leader()), (Nanos::ZERO, None), "the node has left");
}

#[test]
fn abandoning_the_membership_ends_it_immediately_and_permanently() {
    let (mut cluster, now) = leader();
    join(&mut cluster, now, 2, 77);
    let effects = cluster.handle(now, Input::Abandon { why: "a view was skipped".into() });
    let expected = |e: &Effect| match e {
        Effect::Ended(Termination::Expelled { why }) => why.contains("a view was skipped"),
        _ => false,
    };
    assert_eq!(effects.iter().filter(|e| expected(e)).count(), 1, "{effects:?}");
    assert!(effects.iter().any(|e| matches!(e, Effect::Lease { until: Nanos::ZERO })));
    assert_eq!((cluster.standing(now), cluster.leader()), (Standing::Expelled, None));
    let effects = cluster.handle(now, Input::Abandon { why: "again".into() });
    assert!(effects.is_empty(), "{effects:?}");
    let late = Input::Propose { token: 6, command: vec![1], timeout: Duration::from_secs(9) };
    let effects = cluster.handle(now, late);
    assert!(
        matches!(&effects[..], [Effect::Decided { token: 6, outcome: Err(ProposeError::NotMember) }]),
        "{effects:?}"
    );
}
