//! `disconnect` and `stop`: both sides get `Down`, and no events follow.

use std::sync::Arc;

use scios::verbs::{DownReason, Event, FabricError, SendError};

use crate::conformance::harness::Harness;
use crate::conformance::recorder::Recorded;

pub(super) fn disconnect_is_reported_on_both_sides(harness: &Harness<'_>) {
    let (a, b) = harness.pair();
    a.fabric.disconnect(b.id);
    assert_eq!(harness.wait_down(&a, b.id), DownReason::Closed);
    assert_eq!(harness.wait_down(&b, a.id), DownReason::Closed);
    harness.wait_idle(&a);
    assert_eq!((a.recorder.with(<[Recorded]>::len), b.recorder.with(<[Recorded]>::len)), (2, 2));
}

pub(super) fn nothing_is_delivered_after_stop(harness: &Harness<'_>) {
    let (a, b) = harness.pair();
    let c = harness.node();
    harness.connect(&a, &c);
    for _ in 0..100 {
        harness.send(&b, a.id, b"on its way", &[]);
        harness.send(&c, a.id, b"on its way", &[]);
    }
    a.fabric.stop();
    let count = a.recorder.with(<[Recorded]>::len);
    let ticks = a.recorder.ticks();
    assert_eq!(harness.wait_down(&b, a.id), DownReason::Closed);
    assert_eq!(harness.wait_down(&c, a.id), DownReason::Closed);
    harness.connect(&b, &c);
    harness.round_trip(&b, &c);
    harness.wait_idle(&b);
    assert_eq!((a.recorder.with(<[Recorded]>::len), a.recorder.ticks()), (count, ticks));
}

pub(super) fn a_stopped_fabric_refuses_everything(harness: &Harness<'_>) {
    let (a, b) = harness.pair();
    a.fabric.stop();
    assert_eq!(a.fabric.send(b.id, b"x", &[]), Err(SendError::NotConnected(b.id)));
    assert!(matches!(a.fabric.connect(&b.fabric.address()), Err(FabricError::Stopped)));
    a.fabric.disconnect(b.id);
    a.fabric.stop();
    harness.wait_down(&b, a.id);
}

pub(super) fn disconnecting_an_unknown_peer_is_a_no_op(harness: &Harness<'_>) {
    let a = harness.node();
    let b = harness.node();
    a.fabric.disconnect(b.id);
    a.fabric.disconnect(a.id);
    harness.connect(&a, &b);
    b.fabric.disconnect(b.id);
    harness.round_trip(&a, &b);
    assert_eq!((a.downs(b.id), b.downs(a.id)), (0, 0));
}

pub(super) fn a_handler_may_disconnect_its_peer(harness: &Harness<'_>) {
    let (a, b) = harness.pair();
    let fabric = Arc::clone(&b.fabric);
    b.set_callback(move |event| {
        if let Event::Message { peer, bytes: b"go away" } = event {
            fabric.disconnect(*peer);
        }
    });
    harness.send(&a, b.id, b"go away", &[]);
    assert_eq!(harness.wait_down(&a, b.id), DownReason::Closed);
    assert_eq!(harness.wait_down(&b, a.id), DownReason::Closed);
    // No further messages may be delivered.
    assert_eq!(b.messages(a.id), [b"go away"]);
}

pub(super) fn stopping_a_node_does_not_affect_other_connections(harness: &Harness<'_>) {
    let (a, b) = harness.pair();
    for _ in 0..3 {
        let c = harness.node();
        harness.connect(&c, &a);
        harness.connect(&c, &b);
        harness.send(&c, a.id, b"bye", &[]);
        c.fabric.stop();
        harness.wait_down(&a, c.id);
        harness.wait_down(&b, c.id);
        harness.round_trip(&a, &b);
    }
    assert_eq!((a.downs(b.id), b.downs(a.id)), (0, 0));
}
