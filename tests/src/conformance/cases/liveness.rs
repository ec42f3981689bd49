//! Failure detection: an unresponsive peer goes down in bounded time, and all operations to it complete.

use std::sync::Arc;
use std::time::Duration;

use scios::NodeId;
use scios::verbs::{DownReason, Operation, RemoteKey, SendError};

use crate::conformance::backend::Process;
use crate::conformance::harness::{Harness, Node, filled, region};
use crate::conformance::peer::{ECHO, GRANT, decode};

const TIMEOUT_MS: u64 = 1_000;

/// Creates a local node connected to a peer in a separate process.
fn with_process(harness: &Harness<'_>) -> (Arc<Node>, NodeId, Box<dyn Process>) {
    let quick = || {
        let mut config = harness.config();
        config.liveness_timeout_ms = TIMEOUT_MS;
        config
    };
    let node = harness.node_with(quick());
    let config = quick();
    let peer = config.id;
    let process = harness.process(config);
    connect(harness, &node, peer, &*process);
    (node, peer, process)
}

fn connect(harness: &Harness<'_>, node: &Node, peer: NodeId, process: &dyn Process) {
    let ups = node.ups(peer);
    node.fabric.connect(&process.address()).expect("connect");
    harness.wait("the process to be up", || node.ups(peer) > ups);
}

fn echo(harness: &Harness<'_>, node: &Node, peer: NodeId, what: &str) {
    let message = [ECHO, what.as_bytes()].concat();
    harness.send(node, peer, &message, &[]);
    harness.wait("an echo", || node.has_message(peer, &message));
}

fn request_grant(harness: &Harness<'_>, node: &Node, peer: NodeId) -> RemoteKey {
    harness.send(node, peer, GRANT, &[]);
    let key = || node.messages(peer).last().and_then(|message| decode(message));
    harness.wait("a key", || key().is_some());
    key().expect("checked by the wait")
}

/// Submits one operation of each kind and a message. These may be rejected if the failure was already
/// detected.
fn submit_all_kinds(node: &Node, peer: NodeId, key: &RemoteKey) {
    let page = [filled(&[1; 64])];
    let operations = [
        Operation::Read { from: key.slice(0, 64), into: region(64).whole() },
        Operation::Write { from: &page, into: key.slice(0, 64) },
        Operation::WriteImm { from: &page, into: key.slice(0, 64), imm: 1 },
        Operation::Place { head: b"placed", from: &page, into: key.slice(0, 64) },
        Operation::FetchAdd { at: key.slice(0, 8), add: 1 },
        Operation::CompareAndSwap { at: key.slice(0, 8), expected: 0, new: 1 },
    ];
    for (op, operation) in (100..).zip(operations) {
        let posted = node.post(peer, op, operation);
        assert!(matches!(posted, Ok(()) | Err(SendError::NotConnected(_))), "{posted:?}");
    }
    let sent = node.fabric.send(peer, b"into the void", &[]);
    assert!(matches!(sent, Ok(()) | Err(SendError::NotConnected(_))), "{sent:?}");
}

pub(super) fn an_idle_peer_stays_up(harness: &Harness<'_>) {
    let (node, peer, _process) = with_process(harness);
    let end = node.fabric.now() + Duration::from_millis(3 * TIMEOUT_MS);
    harness.wait("three timeouts to pass", || node.fabric.now() >= end);
    echo(harness, &node, peer, "still there");
    assert_eq!((node.ups(peer), node.downs(peer)), (1, 0));
}

pub(super) fn a_frozen_peer_is_down_in_bounded_time(harness: &Harness<'_>) {
    let (node, peer, process) = with_process(harness);
    let key = request_grant(harness, &node, peer);
    process.freeze();
    let frozen_at = node.fabric.now();
    submit_all_kinds(&node, peer, &key);
    let reason = harness.wait_down(&node, peer);
    assert_eq!(reason, DownReason::TimedOut { timeout_ms: TIMEOUT_MS });
    let waited_ms = node.fabric.now().since(frozen_at).as_millis() as u64;
    // The upper bound tolerates a slow host, but is too short for the transport's own timeout.
    assert!((TIMEOUT_MS / 2..10 * TIMEOUT_MS).contains(&waited_ms), "after {waited_ms} ms");
}

pub(super) fn a_killed_peer_is_down_in_bounded_time(harness: &Harness<'_>) {
    let (node, peer, process) = with_process(harness);
    let key = request_grant(harness, &node, peer);
    process.kill();
    let killed_at = node.fabric.now();
    submit_all_kinds(&node, peer, &key);
    let reason = harness.wait_down(&node, peer);
    assert!(matches!(reason, DownReason::TimedOut { .. } | DownReason::Lost(_)), "{reason:?}");
    let waited_ms = node.fabric.now().since(killed_at).as_millis() as u64;
    assert!(waited_ms < 10 * TIMEOUT_MS, "after {waited_ms} ms");
    let other = harness.node();
    harness.connect(&node, &other);
    harness.round_trip(&node, &other);
}

pub(super) fn a_timed_out_peer_can_reconnect(harness: &Harness<'_>) {
    let (node, peer, process) = with_process(harness);
    process.freeze();
    harness.wait_down(&node, peer);
    process.thaw();
    connect(harness, &node, peer, &*process);
    echo(harness, &node, peer, "back again");
    assert_eq!((node.ups(peer), node.downs(peer)), (2, 1));
}

pub(super) fn a_short_freeze_keeps_the_connection(harness: &Harness<'_>) {
    let (node, peer, process) = with_process(harness);
    process.freeze();
    let until = node.fabric.now() + Duration::from_millis(TIMEOUT_MS / 5);
    harness.wait("a fifth of the timeout", || node.fabric.now() >= until);
    process.thaw();
    echo(harness, &node, peer, "after resume");
    assert_eq!(node.downs(peer), 0);
}
