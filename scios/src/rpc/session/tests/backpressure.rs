//! Tests of sending while the fabric's queue is full.

use super::pair::{A, B, Event, IDEMPOTENT, PLAIN, Pair, done, failed};
use crate::limits::{RPC_MESSAGE_BYTES_MAX, RPC_OUTBOX_BYTES_MAX};
use crate::rpc::error::CallError;

#[test]
fn backpressure_preserves_order() {
    let mut pair = Pair::new();
    pair.sides[A].credits = 1;
    for payload in [b"1", b"2", b"3"] {
        pair.one_way(A, false, payload).unwrap();
    }
    pair.run();
    assert_eq!(pair.take_events(B).len(), 1);
    pair.set_credits(A, 1);
    pair.one_way(A, false, b"4").unwrap();
    pair.set_credits(A, usize::MAX);
    pair.run();
    let payloads: Vec<_> = pair
        .take_events(B)
        .into_iter()
        .map(|seen| match seen {
            Event::OneWay { payload, .. } => payload,
            other => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(payloads, [b"2", b"3", b"4"]);
}

#[test]
fn full_send_queue_rejects_messages() {
    let mut pair = Pair::new();
    pair.sides[A].credits = 0;
    let long = vec![0; RPC_MESSAGE_BYTES_MAX];
    let fits = RPC_OUTBOX_BYTES_MAX / (RPC_MESSAGE_BYTES_MAX + 1024);
    for token in 0..fits {
        pair.call(A, &PLAIN, &long, token as u32);
    }
    assert_eq!(pair.take_events(A), []);
    pair.call(A, &PLAIN, &long, 99);
    assert_eq!(pair.take_events(A), failed(99, CallError::Full));
    assert_eq!(pair.one_way(A, false, &long), Err(CallError::Full));
    pair.set_credits(A, usize::MAX);
    pair.run();
    assert_eq!(pair.take_events(B).len(), fits);
}

#[test]
fn reply_that_cannot_be_queued_fails_the_call() {
    let mut pair = Pair::new();
    let long = vec![0; RPC_MESSAGE_BYTES_MAX];
    for token in 0..5 {
        pair.call(A, &PLAIN, b"", token);
    }
    pair.run();
    pair.sides[B].credits = 0;
    for seen in pair.take_events(B) {
        let Event::Request { id, .. } = seen else { panic!() };
        pair.reply(B, id, false, &long);
    }
    pair.set_credits(B, usize::MAX);
    pair.run();
    let seen = pair.take_events(A);
    let is_lost = |seen: &&Event| matches!(seen, Event::Done { result: Err(CallError::ReplyLost(_)), .. });
    assert_eq!((seen.len(), seen.iter().filter(is_lost).count()), (5, 2));
}

#[test]
fn queued_call_is_reported_as_not_executed() {
    let mut pair = Pair::new();
    pair.sides[A].credits = 0;
    pair.call(A, &PLAIN, b"", 7);
    pair.disconnect();
    assert_eq!(pair.take_events(A), failed(7, CallError::PeerLost { may_have_run: false }));
}

#[test]
fn queued_idempotent_call_is_sent_after_reconnect() {
    let mut pair = Pair::new();
    pair.sides[A].credits = 0;
    pair.call(A, &IDEMPOTENT, b"question", 7);
    pair.disconnect();
    pair.sides[A].credits = usize::MAX;
    pair.connect();
    pair.run();
    let id = pair.take_request(B);
    pair.reply(B, id, false, b"answer");
    pair.run();
    assert_eq!(pair.take_events(A), done(7, b"answer"));
}
