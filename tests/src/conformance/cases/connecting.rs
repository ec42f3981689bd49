//! Connection setup: `Up` is delivered once with the right identity, and each kind of failure has a distinct
//! error.

use scios::limits::HANDSHAKE_TIMEOUT_MS;
use scios::verbs::{ConnectError, FabricError};

use crate::conformance::harness::{Harness, Node};
use crate::conformance::recorder::Recorded;

/// Connects to `address` and returns the resulting error. Panics on any other event.
pub(super) fn connect_error(harness: &Harness<'_>, node: &Node, address: &str) -> ConnectError {
    node.fabric.connect(address).expect("an address that can be resolved");
    let find = || {
        node.recorder.with(|log| match log {
            [] => None,
            [Recorded::ConnectFailed { address: reported, reason }] if reported == address => {
                Some(reason.clone())
            }
            other => panic!("expected one ConnectFailed for {address}, got {other:?}"),
        })
    };
    harness.wait("a failure to connect", || find().is_some());
    find().expect("checked by the wait")
}

pub(super) fn up_reports_the_peer_address_on_both_sides(harness: &Harness<'_>) {
    let (a, b) = harness.pair();
    let up = |node: &Node| Recorded::Up { peer: node.id, address: node.fabric.address() };
    assert_eq!(a.recorder.log(), [up(&b)]);
    assert_eq!(b.recorder.log(), [up(&a)]);
    harness.round_trip(&a, &b);
}

pub(super) fn simultaneous_connect_delivers_up_once(harness: &Harness<'_>) {
    let pairs: Vec<_> = (0..6).map(|_| (harness.node(), harness.node())).collect();
    for (a, b) in &pairs {
        a.fabric.connect(&b.fabric.address()).expect("connect");
        b.fabric.connect(&a.fabric.address()).expect("connect");
        harness.wait("both to be up", || a.ups(b.id) > 0 && b.ups(a.id) > 0);
        harness.round_trip(a, b);
    }
    harness.wait_idle(&pairs[0].0);
    for (node, peer) in pairs.iter().flat_map(|(a, b)| [(a, b), (b, a)]) {
        let rest =
            node.recorder.count(|event| !matches!(event, Recorded::Up { .. } | Recorded::Message { .. }));
        assert_eq!((node.ups(peer.id), rest), (1, 0), "{:?}", node.recorder);
    }
}

pub(super) fn connecting_to_a_connected_peer_is_a_no_op(harness: &Harness<'_>) {
    let (a, b) = harness.pair();
    for (from, to) in [(&a, &b), (&b, &a), (&a, &b)] {
        from.fabric.connect(&to.fabric.address()).expect("connect");
    }
    harness.round_trip(&a, &b);
    harness.wait_idle(&a);
    for node in [&a, &b] {
        assert_eq!(
            node.recorder.count(|event| !matches!(event, Recorded::Message { .. })),
            1,
            "{:?}",
            node.recorder
        );
    }
}

pub(super) fn a_node_does_not_connect_to_itself(harness: &Harness<'_>) {
    let node = harness.node();
    let address = node.fabric.address();
    assert_eq!(connect_error(harness, &node, &address), ConnectError::Itself { address });
}

pub(super) fn a_closed_port_is_unreachable(harness: &Harness<'_>) {
    let node = harness.node();
    let closed_port = harness.closed_port();
    let reason = connect_error(harness, &node, &closed_port.address);
    assert!(matches!(&reason, ConnectError::Refused { .. }), "{reason:?}");
    assert!(reason.to_string().contains(&closed_port.address), "{reason}");
}

pub(super) fn an_invalid_address_fails_synchronously(harness: &Harness<'_>) {
    let node = harness.node();
    for wrong in ["", "nonsense", "host:", "host:99999", ":80", "host:port", "a:b:c"] {
        let refused = node.fabric.connect(wrong);
        assert!(matches!(refused, Err(FabricError::Address { .. })), "{wrong:?}: {refused:?}");
    }
    let unknown = node.fabric.connect("no-such-machine.invalid:7000");
    assert!(matches!(unknown, Err(FabricError::Resolve { .. })), "{unknown:?}");
    harness.wait_idle(&node);
    assert_eq!(node.recorder.log(), []);
}

pub(super) fn a_non_scifs_server_is_detected(harness: &Harness<'_>) {
    let node = harness.node();
    let foreign_server = harness.foreign_server();
    let reason = connect_error(harness, &node, &foreign_server.address);
    assert!(matches!(&reason, ConnectError::NotSciFs { .. }), "{reason:?}");
}

pub(super) fn an_unresponsive_server_times_out(harness: &Harness<'_>) {
    let node = harness.node();
    let silent_server = harness.silent_server();
    let reason = connect_error(harness, &node, &silent_server.address);
    let address = silent_server.address.clone();
    assert_eq!(reason, ConnectError::Timeout { address, timeout_ms: HANDSHAKE_TIMEOUT_MS });
}

pub(super) fn a_full_mesh_delivers_up_once_per_peer(harness: &Harness<'_>) {
    let nodes: Vec<_> = (0..5).map(|_| harness.node()).collect();
    let pairs = || nodes.iter().flat_map(|a| nodes.iter().map(move |b| (a, b))).filter(|(a, b)| a.id != b.id);
    for (a, b) in pairs() {
        a.fabric.connect(&b.fabric.address()).expect("connect");
    }
    harness.wait("all to be up", || pairs().all(|(a, b)| a.ups(b.id) > 0));
    for (a, b) in pairs() {
        harness.send(a, b.id, &a.id.get().to_le_bytes(), &[]);
    }
    harness.wait("all messages", || pairs().all(|(a, b)| b.has_message(a.id, &a.id.get().to_le_bytes())));
    harness.wait_idle(&nodes[0]);
    for (a, b) in pairs() {
        assert_eq!((a.ups(b.id), a.downs(b.id), a.message_count(b.id)), (1, 0, 1), "{:?}", a.recorder);
    }
}

pub(super) fn a_disconnected_peer_can_reconnect(harness: &Harness<'_>) {
    let (a, b) = harness.pair();
    for round in 1..=5 {
        let (one, other) = if round % 2 == 0 { (&a, &b) } else { (&b, &a) };
        one.fabric.disconnect(other.id);
        harness.wait("both to be down", || a.downs(b.id) == round && b.downs(a.id) == round);
        harness.connect(&a, &b);
        harness.round_trip(&a, &b);
    }
}
