//! Tests of every way in which a call can complete.

use std::time::Duration;

use super::pair::{A, B, Event, IDEMPOTENT, PLAIN, Pair, done, failed};
use crate::limits::{RPC_CALLS_MAX, RPC_KEPT_BYTES_MAX, RPC_MESSAGE_BYTES_MAX, RPC_SERVED_MAX};
use crate::rpc::codec::Writer;
use crate::rpc::error::{CallError, Refusal};
use crate::rpc::frame::{ErrorCode, Flags, FrameType, Header};
use crate::rpc::session::{CallSpec, Received, Session};
use crate::{Epoch, Nanos};

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn call_completes_with_its_reply() {
    let mut pair = Pair::new();
    pair.call(A, &PLAIN, b"question", 7);
    pair.run();
    let id = pair.take_request(B);
    pair.reply(B, id, false, b"answer");
    pair.run();
    assert_eq!(pair.take_events(A), done(7, b"answer"));
    pair.advance(2 * SECOND);
    assert_eq!(pair.take_events(A), []);
    assert_eq!(pair.take_events(B), []);
}

#[test]
fn replies_can_arrive_out_of_order() {
    let mut pair = Pair::new();
    pair.call(A, &PLAIN, b"1", 1);
    pair.call(A, &PLAIN, b"2", 2);
    pair.run();
    let seen = pair.take_events(B);
    let [Event::Request { id: first, .. }, Event::Request { id: second, .. }] = seen[..] else { panic!() };
    pair.reply(B, second, false, b"two");
    pair.reply(B, first, false, b"one");
    pair.run();
    assert_eq!(pair.take_events(A), [done(2, b"two"), done(1, b"one")].concat());
}

#[test]
fn timeout_fails_the_call_and_notifies_the_peer() {
    let mut pair = Pair::new();
    pair.call(A, &PLAIN, b"question", 7);
    pair.run();
    let id = pair.take_request(B);
    pair.advance(Duration::from_millis(999));
    assert_eq!(pair.take_events(A), []);
    // Tick only A, so that B learns of the timeout from the cancel frame rather than its own timer.
    pair.now = pair.now + Duration::from_millis(1);
    let mut out = Vec::new();
    pair.sides[A].session.tick(pair.now, &mut out);
    let timed_out = Err(CallError::TimedOut { may_have_run: true });
    assert_eq!(out, [Received::Completed { token: 7, result: timed_out }]);
    pair.cancel(A, 0);
    pair.run();
    assert_eq!(pair.take_events(B), [Event::Cancelled { id }]);
    assert!(!pair.sides[B].session.is_pending(id));
}

#[test]
fn late_reply_is_ignored() {
    let mut pair = Pair::new();
    pair.call(A, &PLAIN, b"question", 7);
    pair.run();
    let id = pair.take_request(B);
    pair.reply(B, id, false, b"late");
    pair.advance(2 * SECOND);
    assert_eq!(pair.take_events(A), failed(7, CallError::TimedOut { may_have_run: true }));
    pair.run();
    assert_eq!(pair.take_events(A), []);
}

#[test]
fn cancel_completes_immediately_and_notifies_the_peer() {
    let mut pair = Pair::new();
    let call = pair.call(A, &PLAIN, b"question", 7);
    pair.run();
    let id = pair.take_request(B);
    pair.cancel(A, call);
    pair.cancel(A, call);
    assert_eq!(pair.take_events(A), failed(7, CallError::Cancelled { may_have_run: true }));
    pair.run();
    assert_eq!(pair.take_events(B), [Event::Cancelled { id }]);
    pair.reply(B, id, false, b"discarded");
    assert!(pair.sides[B].pipe.is_empty());
}

#[test]
fn connection_loss_fails_non_idempotent_calls() {
    let mut pair = Pair::new();
    pair.call(A, &PLAIN, b"question", 7);
    pair.disconnect();
    assert_eq!(pair.take_events(A), failed(7, CallError::PeerLost { may_have_run: true }));
    pair.call(A, &PLAIN, b"question", 8);
    assert_eq!(pair.take_events(A), failed(8, CallError::PeerLost { may_have_run: false }));
}

#[test]
fn idempotent_call_is_retransmitted_after_reconnect() {
    let mut pair = Pair::new();
    pair.call(A, &IDEMPOTENT, b"question", 7);
    pair.disconnect();
    pair.call(A, &IDEMPOTENT, b"another", 8);
    pair.advance(SECOND / 2);
    assert_eq!(pair.take_events(A), []);
    pair.connect();
    pair.run();
    let seen = pair.take_events(B);
    let [Event::Request { id: first, .. }, Event::Request { id: second, .. }] = seen[..] else { panic!() };
    pair.reply(B, first, false, b"answer");
    pair.reply(B, second, false, b"other");
    pair.run();
    assert_eq!(pair.take_events(A), [done(7, b"answer"), done(8, b"other")].concat());
}

#[test]
fn idempotent_call_times_out_without_a_reconnect() {
    let mut pair = Pair::new();
    pair.call(A, &IDEMPOTENT, b"question", 7);
    pair.disconnect();
    pair.call(A, &IDEMPOTENT, b"question", 8);
    pair.advance(SECOND);
    let sent = failed(7, CallError::TimedOut { may_have_run: true });
    let unsent = failed(8, CallError::TimedOut { may_have_run: false });
    assert_eq!(pair.take_events(A), [sent, unsent].concat());
}

#[test]
fn retransmission_of_a_pending_request_is_deduplicated() {
    let mut pair = Pair::new();
    pair.call(A, &IDEMPOTENT, b"question", 7);
    pair.run();
    let id = pair.take_request(B);
    pair.disconnect();
    pair.connect();
    pair.run();
    assert_eq!(pair.take_events(B), []);
    pair.reply(B, id, false, b"answer");
    pair.run();
    assert_eq!(pair.take_events(A), done(7, b"answer"));
}

#[test]
fn idempotent_request_is_executed_again_if_its_reply_is_lost() {
    let mut pair = Pair::new();
    pair.call(A, &IDEMPOTENT, b"question", 7);
    pair.run();
    let id = pair.take_request(B);
    pair.reply(B, id, false, b"lost");
    pair.disconnect();
    pair.connect();
    pair.run();
    let again = pair.take_request(B);
    assert_eq!(again, id);
    pair.reply(B, again, false, b"answer");
    pair.run();
    assert_eq!(pair.take_events(A), done(7, b"answer"));
}

#[test]
fn error_codes_map_to_call_errors() {
    let refused = |why| CallError::Refused { why, may_have_run: false };
    let cases = [
        (ErrorCode::Busy, refused(Refusal::Busy)),
        (ErrorCode::UnknownKind, refused(Refusal::UnknownKind { kind: PLAIN.kind })),
        (ErrorCode::Malformed, refused(Refusal::Malformed("why".into()))),
        (ErrorCode::Failed, CallError::Failed("why".into())),
        (ErrorCode::ReplyLost, CallError::ReplyLost("why".into())),
    ];
    for (code, error) in cases {
        let mut pair = Pair::new();
        pair.call(A, &PLAIN, b"question", 7);
        pair.run();
        let id = pair.take_request(B);
        pair.sides[B].session.refuse(id, code, "why");
        pair.cancel(B, 0);
        pair.run();
        assert_eq!(pair.take_events(A), failed(7, error));
    }
}

#[test]
fn calls_in_flight_are_bounded() {
    let mut pair = Pair::new();
    for token in 0..RPC_CALLS_MAX {
        pair.call(A, &PLAIN, b"", token as u32);
    }
    assert_eq!(pair.take_events(A), []);
    pair.call(A, &PLAIN, b"", 9999);
    assert_eq!(pair.take_events(A), failed(9999, CallError::TooManyCalls));
    pair.advance(SECOND);
    assert_eq!(pair.take_events(A).len(), RPC_CALLS_MAX);
    assert_eq!(pair.sides[A].session.calls_in_flight(), 0);
}

#[test]
fn retransmission_buffers_are_bounded() {
    let mut pair = Pair::new();
    pair.disconnect();
    let long = vec![0; RPC_MESSAGE_BYTES_MAX];
    let fit = RPC_KEPT_BYTES_MAX / (RPC_MESSAGE_BYTES_MAX + 24);
    for _ in 0..2 {
        for token in 0..fit {
            pair.call(A, &IDEMPOTENT, &long, token as u32);
        }
        assert_eq!(pair.take_events(A), []);
        pair.call(A, &IDEMPOTENT, &long, 99);
        assert_eq!(pair.take_events(A), failed(99, CallError::TooManyCalls));
        pair.advance(SECOND);
        assert_eq!(pair.take_events(A).len(), fit);
    }
}

#[test]
fn pending_incoming_requests_are_bounded() {
    let mut session = Session::<u32>::new(Epoch(1));
    session.up(Nanos(1));
    let request = |id| {
        let frame_type = FrameType::Request;
        let flags = Flags(0);
        Header { frame_type, flags, kind: 300, deadline_us: 1000, id, epoch: Epoch(1) }.to_bytes()
    };
    for id in 0..RPC_SERVED_MAX as u64 {
        assert!(matches!(session.receive(|| Nanos(1), &request(id)), Ok(Received::Request { .. })));
    }
    assert_eq!(session.receive(|| Nanos(1), &request(u64::MAX)), Ok(Received::Nothing));
    let busy = session.start_sending().unwrap();
    assert_eq!((busy.bytes[0], busy.bytes[24]), (FrameType::Error as u8, ErrorCode::Busy as u8));
    let mut out = Vec::new();
    session.tick(Nanos(2_000_000), &mut out);
    assert_eq!(out.len(), RPC_SERVED_MAX);
    assert_eq!(session.requests_served(), 0);
}

#[test]
fn sender_rejects_oversized_messages() {
    let mut pair = Pair::new();
    let bytes = RPC_MESSAGE_BYTES_MAX + 1;
    pair.call(A, &PLAIN, &vec![0; bytes], 7);
    assert_eq!(pair.take_events(A), failed(7, CallError::TooLong { bytes }));
    let mut message = Writer::new();
    message.list("name", b"long", 3, |to, byte| to.u8(*byte));
    let error = pair.sides[A].session.one_way(300, false, &mut message, &[]).unwrap_err();
    assert!(matches!(error, CallError::Encode(_)));
}

#[test]
fn abandon_fails_all_calls() {
    let mut pair = Pair::new();
    pair.call(A, &IDEMPOTENT, b"", 7);
    pair.disconnect();
    pair.call(A, &IDEMPOTENT, b"", 8);
    let mut out = Vec::new();
    pair.sides[A].session.abandon(|may_have_run| CallError::PeerLost { may_have_run }, &mut out);
    let lost = |token, may_have_run| {
        let result = Err(CallError::PeerLost { may_have_run });
        Received::Completed { token, result }
    };
    assert_eq!(out, [lost(7, true), lost(8, false)]);
}

#[test]
fn deadlines_are_clamped() {
    let mut pair = Pair::new();
    pair.call(A, &CallSpec { deadline: Duration::ZERO, ..PLAIN }, b"", 7);
    pair.call(A, &CallSpec { deadline: Duration::MAX, ..PLAIN }, b"", 8);
    pair.run();
    assert_eq!(pair.take_events(B).len(), 2);
    pair.advance(Duration::from_millis(10));
    assert_eq!(pair.take_events(A), failed(7, CallError::TimedOut { may_have_run: true }));
}
