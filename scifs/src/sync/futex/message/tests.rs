//! Round-trip, golden, validation and fuzz tests of the wire format.

use scios::rpc::codec::decode;

use super::*;
use crate::peers::{Epoch, MemberNo};
use crate::sync::common::testing::{
    assert_round_trips, assert_survives_corruption, checksum, encode, rejects,
};
use crate::sync::futex::{BarrierName, FutexProtocol, FutexWord};

fn examples() -> Vec<Body> {
    let barrier = Key::Barrier(BarrierName::new(1000, "phase").unwrap());
    let word = Key::Word(FutexWord { inode: 5, offset: 64 });
    let token = Token(9);
    let waiter = WaiterId { node: MemberNo(3), token };
    let other = WaiterId { node: MemberNo(4), token: Token(1) };
    let round = Round { epoch: Epoch(2), number: 7 };
    let ticket = Ticket { epoch: Epoch(1), number: 8 };
    let participant = Some(Participant { id: Token(3), last_round: Some(round) });
    let report = |key, parties, ticket: Option<Ticket>| {
        let asleep = ticket.is_some();
        let cancelled = ticket.is_none();
        WaiterReport { key, token, parties, participant, ticket, asleep, cancelled }
    };
    let parties =
        vec![Party { waiter, participant: Some(Token(3)) }, Party { waiter: other, participant: None }];
    let released =
        ReleaseReport { key: barrier, round, leader: other, parties: parties.clone(), broken: true };
    let mut all = vec![
        Body::Enqueued { token, ticket },
        Body::SleepAck { token },
        Body::Dequeued { token, reason: None },
        Body::Wake { tokens: vec![token, Token(10)], cause: WakeCause::Notified, ack: Some(6) },
        Body::Wake { tokens: vec![token], cause: WakeCause::Spurious, ack: None },
        Body::Release {
            key: barrier,
            round,
            leader: other,
            parties,
            broken: false,
            plants_tree: true,
            ack: Some(6),
            last: true,
        },
        Body::Ack { decision: 6 },
        Body::NotifyReply { token, woken: 2, acked: false },
        Body::NotifyAcked { token },
        Body::ReleaseAcked { key: barrier, round },
        Body::Report { waiting: vec![report(word, 0, Some(ticket))], released: vec![released], last: true },
        Body::Report { waiting: vec![report(barrier, 4, None)], released: Vec::new(), last: false },
        Body::Peers { key: barrier, participants: vec![waiter, other] },
        Body::Departed { key: barrier, participant: waiter, died: true, ack: 6 },
        Body::DepartAcked { participant: token },
    ];
    let ops = [
        (barrier, QueueOp::Enqueue { token, parties: 4, participant }),
        (barrier, QueueOp::Depart { participant: token, died: false }),
        (word, QueueOp::Sleep { token }),
        (word, QueueOp::Dequeue { token }),
        (word, QueueOp::Notify { token, count: 1, retry: true }),
    ];
    all.extend(ops.map(|(key, op)| Body::Request { key, op }));
    let errors = [
        WaitError::ValueChanged,
        WaitError::TimedOut,
        WaitError::Interrupted,
        WaitError::Unreadable,
        WaitError::InvalidParties,
        WaitError::TooManyWaiters,
        WaitError::PartyDied,
    ];
    all.extend(errors.map(|reason| Body::Dequeued { token, reason: Some(reason) }));
    all.push(Body::Request { key: word, op: QueueOp::Sync { token } });
    let tree_ops = [
        TreeOp::Arrived,
        TreeOp::Released,
        TreeOp::Report { passed: 5 },
        TreeOp::Dissolve { passed: 5, ack: 6 },
        TreeOp::Forget,
        TreeOp::Gathered,
        TreeOp::Proceed,
    ];
    all.extend(tree_ops.map(|op| Body::Tree { key: barrier, round, op }));
    all.push(Body::Held { waiter: report(barrier, 4, None) });
    all
}

#[test]
fn messages_round_trip() {
    assert_round_trips(examples());
}

/// Any change to these bytes requires a new `PROTOCOL_VERSION`.
#[test]
fn wire_format_is_stable() {
    let key = Key::Word(FutexWord { inode: 5, offset: 64 });
    let op = QueueOp::Notify { token: Token(9), count: 2, retry: false };
    assert_eq!(encode(Body::Request { key, op }), [11, 0, 0, 5, 64, 3, 9, 2, 0]);
    assert_eq!(checksum(examples()), 0x30e3_dbd5_30e0_6576);
}

#[test]
fn empty_and_overlong_barrier_names_are_rejected() {
    for (len, valid) in [(0, false), (1, true), (64, true), (65, false)] {
        let dequeue = [&[11, 0, 1, 7, len][..], &vec![b'x'; len.into()], &[2, 9]].concat();
        assert_eq!(decode::<Message>(&dequeue).is_ok(), valid, "{len} bytes");
    }
}

#[test]
fn list_lengths_are_bounded() {
    let wake = |len| Body::Wake { tokens: vec![Token(9); len], cause: WakeCause::Notified, ack: None };
    assert!(!rejects(wake(LIST_ITEMS_MAX)));
    assert!(rejects(wake(LIST_ITEMS_MAX + 1)));
}

#[test]
fn corrupt_messages_cause_no_panic() {
    assert_survives_corruption::<FutexProtocol>(5, examples());
}
