//! Tests of the epoch check.

use std::time::Duration;

use super::pair::{A, B, EPOCH_BOUND, Event, PLAIN, Pair, done, failed};
use crate::Epoch;
use crate::limits::{RPC_HELD_MESSAGES_MAX, RPC_HELD_MS_MAX};
use crate::rpc::error::CallError;
use crate::rpc::frame::ErrorCode;
use crate::rpc::session::{CallSpec, Received, Session};

#[test]
fn stale_epoch_bound_request_is_rejected_unexecuted() {
    let mut pair = Pair::new();
    pair.sides[B].session.set_epoch(Epoch(5));
    pair.call(A, &EPOCH_BOUND, b"question", 7);
    pair.run();
    assert_eq!(pair.take_events(B), []);
    let error = CallError::StaleEpoch { peer_epoch: Epoch(5), may_have_run: false };
    assert_eq!(pair.take_events(A), failed(7, error));
}

#[test]
fn unbound_message_is_delivered_in_any_epoch() {
    for (local_epoch, peer_epoch) in [(1, 5), (5, 1)] {
        let mut pair = Pair::new();
        pair.sides[A].session.set_epoch(Epoch(local_epoch));
        pair.sides[B].session.set_epoch(Epoch(peer_epoch));
        pair.call(A, &PLAIN, b"question", 7);
        pair.run();
        let id = pair.take_request(B);
        pair.reply(B, id, false, b"answer");
        pair.run();
        assert_eq!(pair.take_events(A), done(7, b"answer"));
    }
}

#[test]
fn future_epoch_messages_are_deferred_in_order() {
    let mut pair = Pair::new();
    pair.sides[A].session.set_epoch(Epoch(2));
    pair.one_way(A, true, b"1").unwrap();
    pair.call(A, &EPOCH_BOUND, b"2", 7);
    pair.one_way(A, true, b"3").unwrap();
    pair.one_way(A, false, b"plain").unwrap();
    pair.run();
    let one_way =
        |epoch_bound, payload: &[u8]| Event::OneWay { epoch: Epoch(2), epoch_bound, payload: payload.into() };
    assert_eq!(pair.take_events(B), [one_way(false, b"plain")]);
    pair.sides[B].session.set_epoch(Epoch(2));
    pair.advance(Duration::from_millis(10));
    let seen = pair.take_events(B);
    let [first, Event::Request { payload, .. }, third] = &seen[..] else { panic!("{seen:?}") };
    assert_eq!((first, &payload[..], third), (&one_way(true, b"1"), &b"2"[..], &one_way(true, b"3")));
}

#[test]
fn deferred_message_is_rejected_if_its_epoch_is_skipped() {
    let mut pair = Pair::new();
    pair.sides[A].session.set_epoch(Epoch(2));
    pair.call(A, &EPOCH_BOUND, b"question", 7);
    pair.one_way(A, true, b"news").unwrap();
    pair.run();
    pair.sides[B].session.set_epoch(Epoch(3));
    pair.advance(Duration::from_millis(10));
    pair.run();
    assert_eq!(pair.take_events(B), []);
    let peer_epoch = Epoch(3);
    let refused = Event::OneWayRefused { code: ErrorCode::StaleEpoch, peer_epoch };
    let error = CallError::StaleEpoch { peer_epoch, may_have_run: false };
    assert_eq!(pair.take_events(A), [failed(7, error), vec![refused]].concat());
}

#[test]
fn request_is_retransmitted_until_the_peer_reaches_its_epoch() {
    let mut pair = Pair::new();
    pair.sides[A].session.set_epoch(Epoch(2));
    let spec = CallSpec { deadline: Duration::from_secs(60), ..EPOCH_BOUND };
    pair.call(A, &spec, b"question", 7);
    pair.run();
    for _ in 0..5 {
        pair.advance(Duration::from_millis(RPC_HELD_MS_MAX));
        pair.run();
    }
    assert_eq!(pair.take_events(A), []);
    assert_eq!(pair.take_events(B), []);
    // The retransmission must carry the original epoch, not the caller's current one.
    pair.sides[A].session.set_epoch(Epoch(3));
    pair.sides[B].session.set_epoch(Epoch(2));
    pair.advance(Duration::from_millis(100));
    pair.run();
    pair.advance(Duration::from_millis(100));
    let seen = pair.take_events(B);
    let [Event::Request { epoch: Epoch(2), .. }] = seen[..] else { panic!("{seen:?}") };
}

#[test]
fn deferred_queue_is_bounded() {
    let mut pair = Pair::new();
    pair.sides[A].session.set_epoch(Epoch(2));
    for _ in 0..=RPC_HELD_MESSAGES_MAX {
        pair.one_way(A, true, b"news").unwrap();
    }
    pair.run();
    let refused = Event::OneWayRefused { code: ErrorCode::FutureEpoch, peer_epoch: Epoch(1) };
    assert_eq!(pair.take_events(A), [refused]);
    pair.sides[B].session.set_epoch(Epoch(2));
    pair.advance(Duration::from_millis(10));
    assert_eq!(pair.take_events(B).len(), RPC_HELD_MESSAGES_MAX);
}

#[test]
fn cancelled_deferred_request_is_not_executed() {
    let mut pair = Pair::new();
    pair.sides[A].session.set_epoch(Epoch(2));
    let call = pair.call(A, &EPOCH_BOUND, b"question", 7);
    pair.run();
    pair.cancel(A, call);
    pair.run();
    pair.sides[B].session.set_epoch(Epoch(2));
    pair.advance(Duration::from_millis(10));
    assert_eq!(pair.take_events(B), []);
}

#[test]
fn stale_epoch_bound_reply_fails_the_call() {
    let mut pair = Pair::new();
    pair.call(A, &PLAIN, b"question", 7);
    pair.run();
    let id = pair.take_request(B);
    pair.sides[A].session.set_epoch(Epoch(2));
    pair.reply(B, id, true, b"answer");
    pair.run();
    let error = CallError::StaleEpoch { peer_epoch: Epoch(1), may_have_run: true };
    assert_eq!(pair.take_events(A), failed(7, error));
}

#[test]
fn deferred_reply_does_not_overtake_earlier_messages() {
    let mut pair = Pair::new();
    pair.call(A, &PLAIN, b"question", 7);
    pair.run();
    let id = pair.take_request(B);
    pair.sides[B].session.set_epoch(Epoch(2));
    pair.one_way(B, true, b"news").unwrap();
    pair.reply(B, id, true, b"answer");
    pair.run();
    assert_eq!(pair.take_events(A), []);
    pair.sides[A].session.set_epoch(Epoch(2));
    pair.advance(Duration::from_millis(10));
    let seen = pair.take_events(A);
    assert!(matches!(&seen[..], [Event::OneWay { .. }, Event::Done { token: 7, result: Ok(_) }]), "{seen:?}");
}

#[test]
fn epoch_never_decreases() {
    let mut pair = Pair::new();
    pair.sides[B].session.set_epoch(Epoch(5));
    pair.sides[B].session.set_epoch(Epoch(1));
    pair.one_way(A, true, b"old").unwrap();
    pair.run();
    assert_eq!(pair.take_events(B), []);
}

#[test]
fn messages_received_during_a_drain_keep_their_order() {
    let mut pair = Pair::new();
    pair.sides[A].session.set_epoch(Epoch(2));
    for payload in [b"1", b"2"] {
        pair.one_way(A, true, payload).unwrap();
    }
    pair.run();
    pair.one_way(A, true, b"3").unwrap();
    pair.one_way(A, false, b"plain").unwrap();
    let late: Vec<_> = pair.sides[A].pipe.drain(..).collect();
    let now = pair.now;
    let session = &mut pair.sides[B].session;
    session.set_epoch(Epoch(2));
    assert!(session.start_release());
    assert!(!session.start_release(), "only one thread may drain the queue");
    let mut seen = Vec::new();
    let mut release = |session: &mut Session<u32>| match session.next_released(now) {
        Some(Ok(Received::OneWay(message))) => seen.push(message.payload.to_vec()),
        other => assert!(other.is_none(), "{other:?}"),
    };
    release(session);
    for frame in &late {
        assert_eq!(session.receive(|| now, frame), Ok(Received::Nothing));
    }
    for _ in 0..4 {
        release(session);
    }
    assert_eq!(seen, [&b"1"[..], b"2", b"3", b"plain"]);
    assert!(!session.start_release());
}
