//! Tests of the call lifecycle on the simulated fabric.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use super::nodes::{
    Add, BoundNotice, Drop, Fail, Fetch, Nodes, Page, Park, ParkOnce, Sum, TIMEOUT, UnboundFetch,
    Unregistered,
};
use crate::rpc::error::{CallError, Refusal};
use crate::{Epoch, NodeId};

#[test]
fn typed_call_returns_typed_reply() {
    let nodes = Nodes::new();
    let (_, slot) = nodes.call(Add(41), TIMEOUT);
    assert_eq!(nodes.outcome(&slot), Ok(Sum(42)));
}

#[test]
fn service_can_reply_later() {
    let nodes = Nodes::new();
    let (_, slot) = nodes.call(Park(0), TIMEOUT);
    nodes.run_until(|n| !n.b.recorder.parked.lock().is_empty());
    let responder = nodes.b.recorder.parked.lock().pop().unwrap();
    assert!(responder.is_pending());
    responder.reply(&Sum(7));
    assert_eq!(nodes.outcome(&slot), Ok(Sum(7)));
}

#[test]
fn callback_can_start_another_call() {
    let nodes = Nodes::new();
    let result = Arc::new(Mutex::new(None));
    let rpc = nodes.a.rpc.clone();
    let peer = nodes.b.id;
    let slot = result.clone();
    nodes.a.rpc.call(nodes.b.id, &Add(1), TIMEOUT, move |first| {
        let next = Add(first.unwrap().0);
        rpc.call(peer, &next, TIMEOUT, move |second| {
            *slot.lock() = Some(second);
        });
    });
    assert_eq!(nodes.outcome(&result), Ok(Sum(3)));
}

#[test]
fn call_to_unknown_peer_fails_immediately() {
    let nodes = Nodes::new();
    let unknown = NodeId::new(99).unwrap();
    let slot = Arc::new(Mutex::new(None));
    let output = slot.clone();
    nodes.a.rpc.call(unknown, &Add(1), TIMEOUT, move |result| *output.lock() = Some(result.map(drop)));
    assert_eq!(slot.lock().take(), Some(Err(CallError::PeerLost { may_have_run: false })));
}

#[test]
fn call_without_reply_times_out_on_both_sides() {
    let nodes = Nodes::new();
    let (_, slot) = nodes.call(ParkOnce(0), TIMEOUT);
    assert_eq!(nodes.outcome(&slot), Err(CallError::TimedOut { may_have_run: true }));
    nodes.run_until(|n| n.b.recorder.has_abandoned_request());
    let responder = nodes.b.recorder.parked_once.lock().pop().unwrap();
    // The late reply is discarded. A second completion would panic.
    responder.reply(&Sum(1));
    nodes.net.run_for(TIMEOUT);
    assert_eq!(slot.lock().take(), None);
}

#[test]
fn cancel_completes_immediately_and_reaches_the_service() {
    let nodes = Nodes::new();
    let (id, slot) = nodes.call(ParkOnce(0), TIMEOUT);
    nodes.run_until(|n| n.b.recorder.has("parked 405"));
    nodes.a.rpc.cancel(id);
    assert_eq!(slot.lock().take(), Some(Err(CallError::Cancelled { may_have_run: true })));
    let before = nodes.net.now();
    nodes.run_until(|n| n.b.recorder.has_abandoned_request());
    assert!(nodes.net.now().since(before) < TIMEOUT / 2);
}

#[test]
fn refusals_and_failures_reach_the_caller() {
    let nodes = Nodes::new();
    let (_, slot) = nodes.call(Unregistered(0), TIMEOUT);
    let why = Refusal::UnknownKind { kind: 900 };
    assert_eq!(nodes.outcome(&slot), Err(CallError::Refused { why, may_have_run: false }));
    let (_, slot) = nodes.call(Fail(0), TIMEOUT);
    assert_eq!(nodes.outcome(&slot), Err(CallError::Failed("no such thing".into())));
    let (_, slot) = nodes.call(Drop(0), TIMEOUT);
    assert_eq!(nodes.outcome(&slot), Err(CallError::ReplyLost("the handler did not reply".into())));
}

#[test]
fn malformed_request_is_refused_before_its_handler_runs() {
    let nodes = Nodes::new();
    let (_, slot) = nodes.call(UnboundFetch(0), TIMEOUT);
    let why = Refusal::Malformed("0 is not a valid epoch-bound flag".into());
    assert_eq!(nodes.outcome(&slot), Err(CallError::Refused { why, may_have_run: false }));
    assert!(nodes.b.recorder.take().is_empty());
}

#[test]
fn stale_epoch_is_rejected_and_future_epoch_is_deferred() {
    let nodes = Nodes::new();
    nodes.b.rpc.set_epoch(Epoch(3));
    let (_, slot) = nodes.call(Fetch(1), TIMEOUT);
    assert_eq!(
        nodes.outcome(&slot),
        Err(CallError::StaleEpoch { peer_epoch: Epoch(3), may_have_run: false })
    );
    nodes.a.rpc.one_way(nodes.b.id, &BoundNotice(1), &[]).unwrap();
    nodes.run_until(|n| n.a.recorder.has("411 refused: StaleEpoch at epoch 3"));

    nodes.a.rpc.set_epoch(Epoch(4));
    nodes.a.rpc.one_way(nodes.b.id, &BoundNotice(2), &[]).unwrap();
    let (_, slot) = nodes.call(Fetch(1), TIMEOUT);
    nodes.net.run_for(TIMEOUT / 2);
    assert_eq!((nodes.b.recorder.take(), slot.lock().take()), (vec![], None));
    nodes.b.rpc.set_epoch(Epoch(4));
    assert_eq!(nodes.outcome(&slot), Ok(Page(1)));
    assert_eq!(nodes.b.recorder.take(), ["epoch-bound notice 2", "fetch with 0 bytes"]);
}

#[test]
fn blocking_call_returns_the_reply() {
    let nodes = Nodes::new();
    let rpc = nodes.a.rpc.clone();
    let peer = nodes.b.id;
    let done = Arc::new(AtomicBool::new(false));
    let finished = done.clone();
    let caller = std::thread::spawn(move || {
        let response = rpc.call_wait(peer, &Add(41), TIMEOUT);
        finished.store(true, Ordering::Release);
        response
    });
    // The deadline is relative to the start of the call, so advancing virtual time before then is harmless.
    while !done.load(Ordering::Acquire) {
        let before = nodes.net.now();
        nodes.net.run_until(before + TIMEOUT / 500, |_| done.load(Ordering::Acquire));
        std::thread::yield_now();
    }
    assert_eq!(caller.join().unwrap(), Ok(Sum(42)));
}

#[test]
fn stop_fails_pending_calls() {
    let nodes = Nodes::new();
    let (_, slot) = nodes.call(Park(0), TIMEOUT);
    nodes.a.rpc.stop();
    assert_eq!(slot.lock().take(), Some(Err(CallError::Stopped { may_have_run: true })));
    let (_, slot) = nodes.call(Park(0), TIMEOUT);
    assert_eq!(slot.lock().take(), Some(Err(CallError::PeerLost { may_have_run: false })));
}
