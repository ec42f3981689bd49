//! Failure detection: an unresponsive peer goes down in bounded time.

use std::sync::Arc;
use std::time::Duration;

use scios::NodeId;
use scios::verbs::{DownReason, SendError};

use crate::conformance::backend::Process;
use crate::conformance::harness::{Harness, Node};
use crate::conformance::peer::ECHO;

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

/// Sends a message, which may be rejected if the failure was already detected.
fn send_unanswered(node: &Node, peer: NodeId) {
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
    echo(harness, &node, peer, "alive");
    process.freeze();
    let frozen_at = node.fabric.now();
    send_unanswered(&node, peer);
    let reason = harness.wait_down(&node, peer);
    assert_eq!(reason, DownReason::TimedOut { timeout_ms: TIMEOUT_MS });
    let waited_ms = node.fabric.now().since(frozen_at).as_millis() as u64;
    // The upper bound tolerates a slow host, but is too short for the transport's own timeout.
    assert!((TIMEOUT_MS / 2..10 * TIMEOUT_MS).contains(&waited_ms), "after {waited_ms} ms");
}

pub(super) fn a_killed_peer_is_down_in_bounded_time(harness: &Harness<'_>) {
    let (node, peer, process) = with_process(harness);
    echo(harness, &node, peer, "alive");
    process.kill();
    let killed_at = node.fabric.now();
    send_unanswered(&node, peer);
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
