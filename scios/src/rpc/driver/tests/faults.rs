//! Tests of connection loss, peer crashes, malformed frames and full queues.

use super::nodes::{Add, Nodes, Notice, Park, ParkOnce, Sum, TIMEOUT, slice};
use crate::metrics::Value;
use crate::rpc::Message;
use crate::rpc::error::CallError;

#[test]
fn an_idempotent_call_survives_a_lost_connection() {
    let nodes = Nodes::new();
    let (_, slot) = nodes.call(Park(0), TIMEOUT * 10);
    nodes.run_until(|n| n.b.recorder.has("parked 404"));
    nodes.b.fabric.disconnect(nodes.a.id);
    nodes.run_until(|n| n.a.recorder.has("down 2: closed") && n.b.recorder.has("down 1: closed"));
    assert!(slot.lock().is_none());
    nodes.connect();
    nodes.net.run_for(TIMEOUT);
    // The original request is still pending, so the retransmission is deduplicated.
    let mut parked = std::mem::take(&mut *nodes.b.recorder.parked.lock());
    assert_eq!(parked.len(), 1);
    parked.pop().unwrap().reply(&Sum(7));
    assert_eq!(nodes.outcome(&slot), Ok(Sum(7)));
}

#[test]
fn non_idempotent_call_fails_on_connection_loss() {
    let nodes = Nodes::new();
    let (_, slot) = nodes.call(ParkOnce(0), TIMEOUT * 10);
    nodes.run_until(|n| n.b.recorder.has("parked 405"));
    nodes.b.fabric.disconnect(nodes.a.id);
    assert_eq!(nodes.outcome(&slot), Err(CallError::PeerLost { may_have_run: true }));
}

#[test]
fn forgetting_a_peer_fails_its_calls() {
    let nodes = Nodes::new();
    let (_, slot) = nodes.call(Park(0), TIMEOUT * 100);
    nodes.run_until(|n| n.b.recorder.has("parked 404"));
    nodes.net.crash(nodes.b.id);
    nodes.run_until(|n| !n.a.recorder.take().is_empty());
    assert!(slot.lock().is_none());
    nodes.a.rpc.forget(nodes.b.id);
    assert_eq!(slot.lock().take(), Some(Err(CallError::PeerLost { may_have_run: true })));
}

#[test]
fn malformed_frame_only_closes_the_connection() {
    let nodes = Nodes::new();
    nodes.a.fabric.send(nodes.b.id, b"hello, is this a frame?", &[]).unwrap();
    nodes.run_until(|n| n.b.recorder.has("down 1: closed") && n.a.recorder.has("down 2: closed"));
    nodes.connect();
    let (_, slot) = nodes.call(Add(1), TIMEOUT);
    assert_eq!(nodes.outcome(&slot), Ok(Sum(2)));
}

#[test]
fn malformed_one_way_message_closes_the_connection() {
    let nodes = Nodes::new();
    nodes.a.rpc.one_way_bytes(nodes.b.id, Notice::KIND, false, b"short").unwrap();
    nodes.run_until(|n| n.a.recorder.has("down 2: closed"));
}

#[test]
fn a_burst_that_fills_the_fabric_arrives_whole_and_in_order() {
    let nodes = Nodes::new();
    let body = [slice(60_000)];
    let mut sent = 0;
    loop {
        match nodes.a.rpc.one_way(nodes.b.id, &Notice(sent), &body) {
            Ok(()) => sent += 1,
            Err(CallError::Full) => break,
            Err(other) => panic!("{other}"),
        }
    }
    // The burst filled both the fabric's queue and the session's.
    assert!(sent > 100, "{sent}");
    let all: Vec<_> = (0..sent).map(|number| format!("notice {number} with 60000 bytes")).collect();
    nodes.run_until(|n| n.b.recorder.lines.lock().len() == all.len());
    assert_eq!(nodes.b.recorder.take(), all);
    nodes.a.rpc.one_way(nodes.b.id, &Notice(sent), &[]).unwrap();
}

#[test]
fn metrics_count_call_outcomes() {
    let nodes = Nodes::new();
    let (_, slot) = nodes.call(Add(1), TIMEOUT);
    nodes.outcome(&slot).unwrap();
    let (_, slot) = nodes.call(ParkOnce(0), TIMEOUT);
    nodes.outcome(&slot).unwrap_err();
    let snapshot = nodes.registry.snapshot();
    let failed = |why| snapshot.value("scifs_rpc_calls_failed_total", &[("why", why)]);
    assert_eq!(failed("timed_out"), Some(&Value::Counter(1)));
    assert_eq!(failed("peer_lost"), Some(&Value::Counter(0)));
    let Some(Value::Histogram(calls)) = snapshot.value("scifs_rpc_call_ns", &[]) else { panic!() };
    assert_eq!(calls.count, 1);
}
