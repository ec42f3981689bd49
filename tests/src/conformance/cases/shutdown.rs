//! `disconnect` and `stop`: outstanding operations complete, both sides get `Down`, and no events follow.

use std::sync::Arc;

use scios::limits::PAGE_BYTES;
use scios::verbs::{DownReason, Event, FabricError, Operation, Rights, SendError};

use crate::conformance::harness::{Harness, filled, region};
use crate::conformance::recorder::Recorded;

pub(super) fn disconnect_is_reported_on_both_sides(harness: &Harness<'_>) {
    let (a, b) = harness.pair();
    a.fabric.disconnect(b.id);
    assert_eq!(harness.wait_down(&a, b.id), DownReason::Closed);
    assert_eq!(harness.wait_down(&b, a.id), DownReason::Closed);
    harness.wait_idle(&a);
    assert_eq!((a.recorder.with(<[Recorded]>::len), b.recorder.with(<[Recorded]>::len)), (2, 2));
}

pub(super) fn every_operation_is_done_before_down(harness: &Harness<'_>) {
    for _ in 0..5 {
        let (a, b) = harness.pair();
        let (_, key) = b.grant_region(a.id, PAGE_BYTES as u64, Rights::ALL);
        for op in 0..60 {
            let page = [filled(&[7; PAGE_BYTES])];
            let into = key.slice(0, PAGE_BYTES);
            let operation = match op % 4 {
                0 => Operation::Write { from: &page, into },
                1 => Operation::Read { from: into, into: region(PAGE_BYTES as u64).whole() },
                2 => Operation::Place { head: b"page", from: &page, into },
                _ => Operation::FetchAdd { at: key.slice(0, 8), add: 1 },
            };
            a.post(b.id, op, operation).expect("queue has space for 60 operations");
        }
        a.fabric.disconnect(b.id);
        harness.wait_down(&a, b.id);
        // Every operation must have completed before `Down`.
        assert!((0..60).all(|op| a.result(b.id, op).is_some()));
        assert!(a.recorder.with(|log| matches!(log.last(), Some(Recorded::Down { .. }))));
        harness.wait_down(&b, a.id);
    }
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
    let memory = region(PAGE_BYTES as u64);
    let key = scios::verbs::RemoteKey { key: 1, base: 0, bytes: 8 };
    assert_eq!(a.fabric.send(b.id, b"x", &[]), Err(SendError::NotConnected(b.id)));
    let add = Operation::FetchAdd { at: key.slice(0, 8), add: 1 };
    assert_eq!(a.post(b.id, 1, add), Err(SendError::NotConnected(b.id)));
    assert!(matches!(a.fabric.connect(&b.fabric.address()), Err(FabricError::Stopped)));
    let grant = a.fabric.grant(b.id, &memory.whole(), Rights::ALL, a.grant_expiry());
    assert!(matches!(grant, Err(FabricError::Stopped | FabricError::NotConnected(_))), "{grant:?}");
    a.fabric.deregister(memory.id());
    a.fabric.revoke(b.id, &key);
    a.fabric.disconnect(b.id);
    a.fabric.stop();
    harness.wait_down(&b, a.id);
}

pub(super) fn disconnecting_an_unknown_peer_is_a_no_op(harness: &Harness<'_>) {
    let (a, b) = (harness.node(), harness.node());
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
