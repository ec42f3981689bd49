//! Golden encodings of messages, log entries and snapshots, and decoding of malformed input.

use raft::eraftpb::{self, MessageType};

use super::*;
use crate::cluster::discovery::{Address, DataVersion, Obstacle, Rank, SavePoint, Seed, SeedKind};
use crate::cluster::raft::Change;
use crate::cluster::state::{Cause, ClusterPhase, Command, Entry, NullStateMachine, State};
use crate::rpc::codec::{decode, to_bytes};

fn id(raw: u64) -> NodeId {
    NodeId::new(raw).unwrap()
}

fn encode(payload: Payload) -> Vec<u8> {
    let mut writer = Writer::new();
    ClusterMessage { cluster: 9, payload }.encode(&mut writer);
    writer.finish().unwrap().to_vec()
}

fn join(name: &str, address: &str) -> Payload {
    Payload::Join(JoinRequest {
        name: name.into(),
        address: address.into(),
        memory: 4,
        lanes: 3,
        is_client: true,
        failure_ms: 300,
    })
}

fn raft_append() -> Payload {
    let mut m = eraftpb::Message::default();
    m.set_msg_type(MessageType::MsgAppend);
    m.term = 3;
    m.log_term = 2;
    m.index = 7;
    m.commit = 6;
    m.entries.push(eraftpb::Entry { term: 3, index: 8, data: vec![0xaa, 0xbb].into(), ..Default::default() });
    Payload::Raft(Box::new(m))
}

fn raft_snapshot() -> Payload {
    let mut m = eraftpb::Message::default();
    m.set_msg_type(MessageType::MsgSnapshot);
    m.mut_snapshot().data = vec![0xaa].into();
    let meta = m.mut_snapshot().mut_metadata();
    meta.index = 7;
    meta.term = 3;
    let conf = meta.mut_conf_state();
    [conf.voters, conf.learners, conf.voters_outgoing, conf.learners_next] = [4, 5, 6, 8].map(|id| vec![id]);
    Payload::Raft(Box::new(m))
}

/// Returns an example of each payload with its encoding.
fn examples() -> Vec<(Payload, &'static [u8])> {
    let sent_at = Nanos(5);
    let cursor = Cursor { term: 1, version: 2 };
    let spill = SpillStatus { used_bytes: 3, free_bytes: 4 };
    let announcements = vec![Announcement { member: id(5), free: 6, load: 7, spill }];
    let contact = Contact { id: id(5), address: "h".into() };
    let accepted = JoinReply::Accepted { number: 2, contacts: vec![contact.clone()] };
    let position = LogPosition { term: 3, index: 4 };
    let plan = RecoveryPlan { cluster: 2, position, committed: 2, survivors: vec![contact.clone()] };
    let probe_reply =
        RecoveryMessage::ProbeReply { position, applied: 2, has_lease: true, address: "h".into() };
    let renew = RenewRequest { sent_at, free: 6, load: 7, spill, cursor, unreachable: vec![id(8)] };
    let saved = Some(SavePoint { cluster: 4, index: 5, is_final: true });
    let inquiry = Inquiry { round: 2, candidate: Some(Address::new("h")), former_cluster: Some(3), saved };
    let answer = |affiliation| Payload::Answer(Answer { round: 2, address: Address::new("h"), affiliation });
    let rank = Some(Rank { data: DataVersion { generation: 3, index: 4 }, is_first: true });
    let address = Address { text: "i".into(), resolved: vec!["10.0.0.1:7".parse().unwrap()] };
    let free = Affiliation::Free { rank, seeds: vec![Seed { address, kind: SeedKind::Dead }] };
    vec![
        (Payload::Inquiry(inquiry), &[17, 2, 1, 1, b'h', 0, 1, 3, 1, 4, 5, 1]),
        (answer(free), &[18, 2, 1, b'h', 0, 0, 1, 3, 4, 1, 1, 1, b'i', 1, 0, 10, 0, 0, 1, 7, 2]),
        (answer(Affiliation::Open { cluster: 9 }), &[18, 2, 1, b'h', 0, 1, 9]),
        (answer(Affiliation::Closed(Obstacle::Stopping)), &[18, 2, 1, b'h', 0, 2, 2]),
        (join("a", "h"), &[0, 1, b'a', 1, b'h', 4, 3, 1, 0xac, 2]),
        (Payload::JoinReply(accepted), &[1, 0, 2, 1, 5, 1, b'h']),
        (Payload::JoinReply(JoinReply::Retry(RetryReason::Busy)), &[1, 1, 2]),
        (Payload::JoinReply(JoinReply::Rejected(Rejection::Stale)), &[1, 2, 4]),
        (Payload::Propose { entry: vec![1, 2] }, &[2, 2, 1, 2]),
        (Payload::Renew(renew), &[3, 5, 6, 7, 3, 4, 1, 2, 1, 8]),
        (Payload::Granted(LeaseGrant { sent_at, cursor, announcements }), &[4, 5, 1, 2, 1, 5, 6, 7, 3, 4]),
        (Payload::NotLeader { leader: Some(contact) }, &[5, 1, 5, 1, b'h']),
        (Payload::Expelled { epoch: Epoch(4) }, &[6, 4]),
        (raft_append(), &[7, 0, 3, 2, 7, 6, 0, 0, 0, 0, 1, 0, 3, 8, 2, 0xaa, 0xbb, 0, 0]),
        (raft_snapshot(), &[7, 4, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 7, 3, 1, 4, 1, 5, 1, 6, 1, 8, 0, 1, 0xaa]),
        (Payload::Confirm { term: 3, sent_at }, &[8, 3, 5]),
        (Payload::ConfirmAck { term: 3, sent_at }, &[9, 3, 5]),
        (Payload::SnapshotChunk { offset: 3, bytes: vec![1] }, &[10, 3, 1, 1]),
        (Payload::SnapshotAck { bytes: 4 }, &[11, 4]),
        (Payload::ReadLeaseRequest { sent_at }, &[12, 5]),
        (Payload::ReadLeaseGrant { sent_at, index: 6, duration_ns: 7 }, &[13, 5, 6, 7]),
        (Payload::ReadLeaseRevoke, &[14]),
        (Payload::ReadLeaseRevokeAck, &[15]),
        (Payload::Recovery(RecoveryMessage::Probe), &[16, 0]),
        (Payload::Recovery(probe_reply), &[16, 1, 3, 4, 2, 1, 1, b'h']),
        (Payload::Recovery(RecoveryMessage::Lead(plan.clone())), &[16, 2, 2, 3, 4, 2, 1, 5, 1, b'h']),
        (Payload::Recovery(RecoveryMessage::Recovered(plan)), &[16, 3, 2, 3, 4, 2, 1, 5, 1, b'h']),
    ]
}

/// Asserts that every truncation of `valid` is rejected and that corrupting a byte never panics.
fn corrupt(valid: &[u8], decodes: impl Fn(&[u8]) -> bool) {
    for offset in 0..valid.len() {
        assert!(!decodes(&valid[..offset]));
        for value in [0, 1, 0x7f, 0x80, 0xff] {
            let mut corrupted = valid.to_vec();
            corrupted[offset] = value;
            decodes(&corrupted);
        }
    }
}

#[test]
fn messages_match_their_golden_bytes_and_round_trip() {
    for (payload, golden) in examples() {
        let bytes = encode(payload.clone());
        assert_eq!(bytes, [&[9], golden].concat(), "{payload:?}");
        assert_eq!(decode::<ClusterMessage>(&bytes).unwrap().payload, payload);
    }
}

#[test]
fn truncated_messages_are_rejected_and_corrupted_ones_never_panic() {
    for (payload, _) in examples() {
        corrupt(&encode(payload), |bytes| decode::<ClusterMessage>(bytes).is_ok());
    }
}

#[test]
fn control_characters_and_zero_node_ids_are_rejected() {
    for bytes in [encode(join("a\n", "h")), encode(join("a", "h\n")), vec![9, 5, 1, 0, 1, b'h']] {
        assert!(decode::<ClusterMessage>(&bytes).is_err(), "{bytes:?}");
    }
}

#[test]
fn sender_and_receiver_enforce_the_entry_size_limit() {
    for (length, valid) in [(ENTRY_BYTES_MAX, true), (ENTRY_BYTES_MAX + 1, false)] {
        let entry = vec![0u8; length];
        let unchecked = to_bytes(&(9u8, 2u8, &entry)).unwrap();
        assert_eq!(decode::<ClusterMessage>(&unchecked).is_ok(), valid);
        assert_eq!(to_bytes(&Payload::Propose { entry }).is_ok(), valid);
    }
}

#[test]
fn log_entries_match_their_golden_bytes() {
    let add = Command::Add {
        id: id(5),
        name: "a".into(),
        address: "h".into(),
        memory: 6,
        lanes: 7,
        is_client: true,
    };
    for (command, golden) in [
        (add, &[0, 5, 1, b'a', 1, b'h', 6, 7, 1][..]),
        (Command::Leave { handed_over_at: Some(5) }, &[1, 1, 5]),
        (Command::Remove { id: id(5), cause: Cause::Left }, &[2, 5, 1]),
        (Command::Machine(vec![5]), &[3, 1, 5]),
        (Command::MessageLoss { departures_seen: 5 }, &[4, 5]),
        (Command::Recover { cluster: 6, committed: 7 }, &[5, 6, 7]),
        (Command::Ready { first: 7 }, &[6, 7]),
        (Command::Describe { memory: 8, is_persistent: true }, &[7, 8, 1]),
        (Command::SetPhase { phase: ClusterPhase::Ended, newest: 3 }, &[8, 2, 3]),
    ] {
        let entry = Entry { proposer: id(1), sequence: 3, low_watermark: 2, command };
        let bytes = entry.encode().unwrap();
        assert_eq!(bytes, [&[1, 3, 2], golden].concat());
        assert_eq!(Entry::decode(&bytes).unwrap(), entry);
        corrupt(&bytes, |bytes| Entry::decode(bytes).is_ok());
    }
    let changes = vec![Change::AddVoter(id(5)), Change::AddLearner(id(6)), Change::Remove(id(7))];
    assert_eq!(to_bytes(&changes).unwrap(), [3, 0, 5, 1, 6, 2, 7]);
}

#[test]
fn snapshots_round_trip_and_inconsistent_ones_are_rejected() {
    let header = [9, 4, 1, 0, 3, 2];
    let members = [1, 5, 1, 1, b'a', 1, b'h', 6, 0, 0, 0, 1, 0, 4, 0];
    let absent = [1, 8, 1, 1, b'b', 1, b'i', 1, 0, 1];
    let removed = [1, 8];
    let sessions = [1, 5, 1, 1, 1, 2];
    let machine = [0];
    let predecessors_and_phase = [1, 7, 6, 1];
    let golden =
        [&header[..], &members, &absent, &removed, &sessions, &predecessors_and_phase, &machine].concat();
    let (state, _) = State::decode(&golden).unwrap();
    assert!(state.view().contains(id(5)) && state.was_removed(id(8)) && state.outcome(id(5), 1).is_some());
    assert_eq!(state.snapshot(&NullStateMachine).unwrap(), golden);
    corrupt(&golden, |bytes| State::decode(bytes).is_ok());
    for (field, offset) in [("voters_max", 4), ("number", 8), ("joined", 16)] {
        let mut invalid = golden.clone();
        invalid[offset] = 2;
        assert!(matches!(State::decode(&invalid), Err(DecodeError::Invalid { .. })), "{field}");
    }
}
