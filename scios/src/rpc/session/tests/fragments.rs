//! Tests of fragmentation and reassembly.

use super::pair::{A, B, Event, IDEMPOTENT, PLAIN, Pair, done};
use crate::limits::{MESSAGE_BYTES_MAX, RPC_MESSAGE_BYTES_MAX};
use crate::rpc::error::Violation;
use crate::rpc::frame::{FRAME_PAYLOAD_BYTES_MAX, Flags, FrameType, Header};
use crate::rpc::session::{Received, Session};
use crate::{Epoch, Nanos};

fn pattern(bytes: usize) -> Vec<u8> {
    (0..bytes).map(|at| (at % 251) as u8).collect()
}

#[test]
fn messages_of_boundary_lengths_are_reassembled() {
    let max = FRAME_PAYLOAD_BYTES_MAX;
    for bytes in [0, 1, max - 1, max, max + 1, 2 * max - 4, 2 * max - 3, RPC_MESSAGE_BYTES_MAX] {
        let request = pattern(bytes);
        let response = pattern(bytes / 2 + 1);
        let mut pair = Pair::new();
        pair.call(A, &PLAIN, &request, 7);
        assert!(pair.sides[A].pipe.iter().all(|frame| frame.len() <= MESSAGE_BYTES_MAX));
        pair.run();
        let seen = pair.take_events(B);
        let [Event::Request { id, payload, .. }] = &seen[..] else { panic!("{bytes} bytes: {seen:?}") };
        assert!(*payload == request);
        pair.reply(B, *id, false, &response);
        pair.run();
        assert_eq!(pair.take_events(A), done(7, &response));
    }
}

#[test]
fn interrupted_message_is_retransmitted_from_the_start() {
    let mut pair = Pair::new();
    let request = pattern(3 * FRAME_PAYLOAD_BYTES_MAX);
    pair.call(A, &IDEMPOTENT, &request, 7);
    assert!(pair.deliver(B));
    pair.disconnect();
    pair.connect();
    pair.run();
    let seen = pair.take_events(B);
    assert!(matches!(&seen[..], [Event::Request { payload, .. }] if *payload == request));
}

fn frame(flags: u8, id: u64, payload: &[u8]) -> Vec<u8> {
    let header = Header {
        frame_type: FrameType::OneWay,
        flags: Flags(flags),
        kind: 300,
        deadline_us: 0,
        id,
        epoch: Epoch(1),
    };
    [&header.to_bytes()[..], payload].concat()
}

fn session() -> Session<u32> {
    let mut session = Session::new(Epoch(1));
    session.up(Nanos(1));
    session
}

#[test]
fn oversized_total_length_is_rejected_before_allocating() {
    let claim = (RPC_MESSAGE_BYTES_MAX as u32 + 1).to_le_bytes();
    let first = frame(Flags::MORE, 1, &[&claim[..], b"x"].concat());
    let refused = session().receive(|| Nanos(1), &first).unwrap_err();
    assert_eq!(refused, Violation::MessageTooLong { bytes: RPC_MESSAGE_BYTES_MAX + 1 });
}

#[test]
fn inconsistent_fragment_lengths_are_rejected() {
    let begin = frame(Flags::MORE, 1, &[5, 0, 0, 0, b'a', b'b']);
    let more = Flags::CONTINUED | Flags::MORE;
    let wrong = [
        frame(Flags::CONTINUED, 1, b"cd"),   // too short
        frame(Flags::CONTINUED, 1, b"cdef"), // too long
        frame(more, 1, b"cde"),              // complete, but MORE is set
        frame(more, 1, b""),                 // empty
    ];
    for frame in wrong {
        let mut session = session();
        assert_eq!(session.receive(|| Nanos(1), &begin), Ok(Received::Nothing));
        assert!(matches!(session.receive(|| Nanos(1), &frame), Err(Violation::Fragment { .. })));
    }
    for first in [&[5, 0, 0, 0][..], &[1, 0, 0, 0, b'a'], &[0, 0, 0, 0, b'a'], &[1, 2, 3]] {
        assert!(session().receive(|| Nanos(1), &frame(Flags::MORE, 1, first)).is_err());
    }
}

#[test]
fn stray_fragment_is_ignored() {
    let mut session = session();
    let stray = frame(Flags::CONTINUED, 9, b"left over");
    assert_eq!(session.receive(|| Nanos(1), &stray), Ok(Received::Nothing));
    let begin = frame(Flags::MORE, 1, &[5, 0, 0, 0, b'a', b'b']);
    assert_eq!(session.receive(|| Nanos(1), &begin), Ok(Received::Nothing));
    assert_eq!(session.receive(|| Nanos(1), &stray), Ok(Received::Nothing));
    let end = frame(Flags::CONTINUED, 1, b"cde");
    let received = session.receive(|| Nanos(1), &end).unwrap();
    assert!(matches!(received, Received::OneWay(message) if *message.payload == *b"abcde"));
}
