//! Backpressure: the queues to a slow peer are bounded, and senders get `Full` followed by `Writable`.

use std::sync::Arc;

use scios::limits::{MESSAGE_BYTES_MAX, SEND_QUEUE_BYTES_MAX};
use scios::verbs::SendError;

use crate::conformance::harness::{Harness, Node, pattern};

/// Allowance for buffering below the fabric's send queue: socket buffers on both sides and posted receives.
const TRANSPORT_BUFFER_BYTES_MAX: usize = 64 << 20;

/// Creates a node whose liveness timeout is long enough to survive a stalled handler. Its peers need the same
/// timeout, because a node derives the interval of its pings from its own.
fn long_timeout_node(harness: &Harness<'_>) -> Arc<Node> {
    let mut config = harness.config();
    config.liveness_timeout_ms = 600_000;
    harness.node_with(config)
}

fn long_timeout_pair(harness: &Harness<'_>) -> (Arc<Node>, Arc<Node>) {
    let a = long_timeout_node(harness);
    let b = long_timeout_node(harness);
    harness.connect(&a, &b);
    (a, b)
}

/// Sends numbered messages until the queue is full and returns how many were accepted.
fn fill(from: &Node, to: &Node, bytes: usize) -> u64 {
    for n in 0.. {
        match from.fabric.send(to.id, &pattern(n, bytes), &[]) {
            Ok(()) => {
                assert!(
                    n as usize * bytes.max(1) <= SEND_QUEUE_BYTES_MAX + TRANSPORT_BUFFER_BYTES_MAX,
                    "send queue is unbounded"
                )
            }
            Err(SendError::Full) => return n,
            Err(error) => panic!("cannot send: {error}"),
        }
    }
    unreachable!("the queue is bounded")
}

pub(super) fn a_slow_peer_causes_full_and_then_writable(harness: &Harness<'_>) {
    let (a, b) = long_timeout_pair(harness);
    harness.stall(&b);
    let accepted = fill(&a, &b, MESSAGE_BYTES_MAX);
    assert_eq!(a.writables(b.id), 0);
    harness.resume(&b);
    harness.wait("Writable", || a.writables(b.id) == 1);
    // All queued messages must arrive, followed by this one.
    harness.send(&a, b.id, b"behind", &[]);
    harness.wait("all messages", || b.message_count(a.id) as u64 == accepted + 1);
    let messages = b.messages(a.id);
    assert_eq!(messages.last().map(Vec::as_slice), Some(&b"behind"[..]));
    for (n, message) in (0..accepted).zip(messages) {
        assert!(message == pattern(n, MESSAGE_BYTES_MAX), "message {n} does not match");
    }
    assert_eq!(a.writables(b.id), 1, "expected one Writable per Full");
}

pub(super) fn a_slow_peer_does_not_slow_down_others(harness: &Harness<'_>) {
    let (a, b) = long_timeout_pair(harness);
    let c = long_timeout_node(harness);
    harness.connect(&a, &c);
    harness.stall(&b);
    fill(&a, &b, MESSAGE_BYTES_MAX);
    for _ in 0..20 {
        harness.round_trip(&a, &c);
    }
    harness.resume(&b);
    harness.wait("Writable", || a.writables(b.id) == 1);
}

pub(super) fn empty_messages_are_bounded_too(harness: &Harness<'_>) {
    let (a, b) = long_timeout_pair(harness);
    harness.stall(&b);
    let accepted = fill(&a, &b, 0);
    harness.resume(&b);
    harness.wait("Writable", || a.writables(b.id) == 1);
    harness.wait("all messages", || b.message_count(a.id) as u64 == accepted);
}

pub(super) fn disconnect_works_with_a_full_queue(harness: &Harness<'_>) {
    let (a, b) = long_timeout_pair(harness);
    harness.stall(&b);
    fill(&a, &b, MESSAGE_BYTES_MAX);
    a.fabric.disconnect(b.id);
    harness.wait_down(&a, b.id);
    harness.resume(&b);
    harness.wait_down(&b, a.id);
    harness.connect(&a, &b);
    harness.round_trip(&a, &b);
}
