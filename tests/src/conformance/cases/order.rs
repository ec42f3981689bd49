//! Ordering: a peer's messages arrive exactly once and in order, even under packet loss.

use std::sync::Arc;

use scios::limits::{MESSAGE_BYTES_MAX, PAGE_BYTES};
use scios::memory::Memory;
use scios::verbs::{Event, SendError};

use crate::conformance::harness::{Harness, Node, pattern};

const COUNT: u64 = 2_000;

fn numbered(n: u64, bytes: usize) -> Vec<u8> {
    [&n.to_le_bytes()[..], &pattern(n, bytes)].concat()
}

fn assert_numbered(node: &Node, from: &Node, size: impl Fn(u64) -> usize) {
    for (n, message) in (0..).zip(node.messages(from.id)) {
        assert!(message == numbered(n, size(n)), "message {n} does not match");
    }
}

pub(super) fn messages_arrive_once_and_in_order(harness: &Harness<'_>) {
    let (a, b) = harness.pair();
    for n in 0..COUNT {
        harness.send(&a, b.id, &numbered(n, 24), &[]);
    }
    harness.wait("all messages", || b.message_count(a.id) as u64 >= COUNT);
    harness.round_trip(&a, &b);
    assert_eq!(b.message_count(a.id) as u64, COUNT + 1);
    assert_numbered_but_last(&b, &a);
}

/// Checks all messages except the final ping from `round_trip`.
fn assert_numbered_but_last(node: &Node, from: &Node) {
    let mut messages = node.messages(from.id);
    messages.pop();
    for (n, message) in (0..).zip(messages) {
        assert!(message == numbered(n, 24), "message {n} does not match");
    }
}

pub(super) fn floods_in_both_directions_keep_their_order(harness: &Harness<'_>) {
    let (a, b) = harness.pair();
    let size = |n: u64| (n % 7 * 300) as usize;
    for n in 0..COUNT {
        harness.send(&a, b.id, &numbered(n, size(n)), &[]);
        harness.send(&b, a.id, &numbered(n, size(n)), &[]);
    }
    let all = |to: &Node, from: &Node| to.message_count(from.id) as u64 == COUNT;
    harness.wait("all messages", || all(&a, &b) && all(&b, &a));
    assert_numbered(&a, &b, size);
    assert_numbered(&b, &a, size);
}

/// The test thread and a receive thread send to the same peer concurrently.
pub(super) fn concurrent_senders_keep_per_thread_order(harness: &Harness<'_>) {
    let (a, b) = harness.pair();
    let c = harness.node();
    harness.connect(&c, &a);
    // Node a forwards c's messages to b from its receive thread.
    let fabric = Arc::clone(&a.fabric);
    let to = b.id;
    let from_c = c.id;
    a.set_callback(move |event| {
        if let Event::Message { peer, bytes } = event
            && *peer == from_c
        {
            let refused = fabric.send(to, bytes, &[]).err();
            assert!(matches!(refused, None | Some(SendError::Full)), "{refused:?}");
        }
    });
    for n in 0..500u64 {
        harness.send(&c, a.id, &[&b"c"[..], &n.to_le_bytes()].concat(), &[]);
        harness.send(&a, b.id, &[&b"a"[..], &n.to_le_bytes()].concat(), &[]);
    }
    harness.wait("all messages", || b.message_count(a.id) == 1_000);
    for origin in *b"ac" {
        let numbers: Vec<u64> = b
            .messages(a.id)
            .iter()
            .filter(|message| message[0] == origin)
            .map(|message| u64::from_le_bytes(message[1..].try_into().expect("eight bytes")))
            .collect();
        assert_eq!(numbers, (0..500).collect::<Vec<_>>());
    }
}

/// Mixes piggybacked and normal replies. Near the end, two replies have no later message to carry them: one
/// must be flushed by the tick, the other by `flush_piggybacked`.
pub(super) fn piggybacked_messages_keep_order_and_are_flushed(harness: &Harness<'_>) {
    const ANSWERS: u64 = 302;
    let (a, b) = harness.pair();
    let fabric = Arc::clone(&a.fabric);
    let to = b.id;
    a.set_callback(move |event| {
        let Event::Message { bytes, .. } = event else { return };
        let n = u64::from_le_bytes(bytes[..8].try_into().expect("eight bytes"));
        let sent = if n % 3 == 0 { fabric.send(to, bytes, &[]) } else { fabric.send_piggybacked(to, bytes) };
        assert_eq!(sent, Ok(()));
        if n == ANSWERS - 1 {
            fabric.flush_piggybacked();
        }
    });
    for n in 0..ANSWERS {
        harness.send(&b, a.id, &numbered(n, 24), &[]);
        if n >= ANSWERS - 3 {
            harness.wait("all answers so far", || b.message_count(a.id) as u64 == n + 1);
        }
    }
    assert_numbered(&b, &a, |_| 24);
}

/// Urgent messages may overtake piggybacked ones, but each class stays in FIFO order and all messages arrive.
pub(super) fn urgent_messages_overtake_only_piggybacked_ones(harness: &Harness<'_>) {
    const MESSAGES: u64 = 300;
    let (a, b) = harness.pair();
    let is_piggybacked = |n: u64| !n.is_multiple_of(5);
    for n in 0..MESSAGES {
        let bytes = numbered(n, 24);
        let send = || match is_piggybacked(n) {
            true => a.fabric.send_piggybacked(b.id, &bytes),
            false => a.fabric.send_urgent(b.id, &bytes, &[]),
        };
        harness.wait("send queue space", || match send() {
            Err(SendError::Full) => false,
            sent => {
                assert_eq!(sent, Ok(()));
                true
            }
        });
    }
    harness.wait("all messages", || b.message_count(a.id) as u64 == MESSAGES);
    let messages = b.messages(a.id);
    for piggybacked in [true, false] {
        let sent = (0..MESSAGES).filter(|n| is_piggybacked(*n) == piggybacked).map(|n| numbered(n, 24));
        let in_class = |message: &&Vec<u8>| {
            is_piggybacked(u64::from_le_bytes(message[..8].try_into().expect("eight bytes"))) == piggybacked
        };
        assert!(
            messages.iter().filter(in_class).cloned().eq(sent),
            "wrong order (piggybacked: {piggybacked})"
        );
    }
}

pub(super) fn long_and_short_messages_keep_their_order(harness: &Harness<'_>) {
    let (a, b) = harness.pair();
    let size = |n: u64| if n.is_multiple_of(3) { MESSAGE_BYTES_MAX - 8 } else { n as usize };
    for n in 0..90 {
        harness.send(&a, b.id, &numbered(n, size(n)), &[]);
    }
    harness.wait("all messages", || b.message_count(a.id) == 90);
    assert_numbered(&b, &a, size);
}

/// Each page is freed and refilled as soon as `send` has returned.
pub(super) fn a_page_may_be_reused_after_it_is_sent(harness: &Harness<'_>) {
    const MESSAGES: u64 = 120;
    let (a, b) = harness.pair();
    let memory = Memory::new(4 << 20).expect("memory for the test");
    let segment = memory.segment(1);
    for n in 0..MESSAGES {
        segment.fill(0, &pattern(n, PAGE_BYTES)).expect("in range");
        let page = segment.page(0).expect("in range");
        harness.send(&a, b.id, &n.to_le_bytes(), &[page]);
        segment.release(0..1).expect("in range");
    }
    harness.wait("all messages", || b.message_count(a.id) as u64 == MESSAGES);
    assert_numbered(&b, &a, |_| PAGE_BYTES);
}
