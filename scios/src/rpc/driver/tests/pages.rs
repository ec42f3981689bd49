//! Tests of messages with a raw body.

use std::sync::Arc;

use parking_lot::Mutex;

use super::nodes::{Fetch, Nodes, TIMEOUT, slice};
use crate::limits::{GATHER_SLICES_MAX, PAGE_BYTES};

/// Performs a call with the given body lengths and returns the reply body.
fn fetch(request_bytes: usize, reply_bytes: usize) -> Vec<u8> {
    let nodes = Nodes::new();
    *nodes.b.recorder.page.lock() = Some(slice(reply_bytes));
    let got = Arc::new(Mutex::new(None));
    let slot = got.clone();
    nodes.a.rpc.call_with_body(nodes.b.id, &Fetch(9), &[slice(request_bytes)], TIMEOUT, move |response| {
        let response = response.unwrap();
        assert_eq!(response.message.0, 9);
        *slot.lock() = Some(response.body.to_vec());
    });
    nodes.run_until(|_| got.lock().is_some());
    assert_eq!(nodes.b.recorder.take(), [format!("fetch with {request_bytes} bytes")]);
    got.lock().take().unwrap()
}

#[test]
fn request_and_reply_can_carry_a_page() {
    assert_eq!(fetch(PAGE_BYTES, PAGE_BYTES), slice(PAGE_BYTES).to_vec());
}

#[test]
fn large_bodies_are_reassembled_in_both_directions() {
    let request_bytes = 300_000;
    let reply_bytes = 1_000_000;
    assert!(fetch(request_bytes, reply_bytes) == slice(reply_bytes).to_vec());
}

#[test]
fn body_can_exceed_the_gather_limit() {
    let nodes = Nodes::new();
    let pages: Vec<_> = (0..GATHER_SLICES_MAX + 1).map(|_| slice(16)).collect();
    nodes.a.rpc.call_with_body(nodes.b.id, &Fetch(9), &pages, TIMEOUT, |_| {});
    let line = format!("fetch with {} bytes", 16 * pages.len());
    nodes.run_until(|n| n.b.recorder.has(&line));
}
