//! Message delivery for all sizes and gather lists, and calls into the fabric from within a handler.

use std::sync::Arc;

use parking_lot::Mutex;
use scios::limits::{GATHER_SLICES_MAX, MESSAGE_BYTES_MAX, PAGE_BYTES};
use scios::verbs::{Event, SendError};

use crate::conformance::harness::{Harness, filled, pattern, region};

/// Returns all small sizes, the sizes around each power of two and page multiple, and a sample of the rest.
fn sizes() -> Vec<usize> {
    let mut sizes: Vec<usize> = (0..=600).collect();
    let corners = (0..17).map(|power| 1 << power).chain((1..=16).map(|pages| pages * PAGE_BYTES));
    sizes.extend(corners.flat_map(|size| [size - 1, size, size + 1]));
    sizes.extend((600..MESSAGE_BYTES_MAX).step_by(997));
    sizes.extend([MESSAGE_BYTES_MAX - 1, MESSAGE_BYTES_MAX]);
    sizes
}

pub(super) fn messages_of_every_size_arrive_intact(harness: &Harness<'_>) {
    let (a, b) = harness.pair();
    let sizes = sizes();
    for (n, size) in sizes.iter().enumerate() {
        harness.send(&a, b.id, &pattern(n as u64, *size), &[]);
    }
    harness.wait("all messages", || b.message_count(a.id) == sizes.len());
    for (n, (size, message)) in sizes.iter().zip(b.messages(a.id)).enumerate() {
        assert!(message == pattern(n as u64, *size), "message {n} of {size} bytes does not match");
    }
}

pub(super) fn heads_and_gathered_bodies_arrive_as_one_message(harness: &Harness<'_>) {
    let (a, b) = harness.pair();
    let shapes: &[(usize, &[usize])] = &[
        (0, &[0]),
        (0, &[1]),
        (1, &[PAGE_BYTES]),
        (24, &[PAGE_BYTES, PAGE_BYTES]),
        (7, &[3, 0, 1, 4095, 0, 4097]),
        (1024, &[PAGE_BYTES; GATHER_SLICES_MAX]),
        (0, &[1; GATHER_SLICES_MAX]),
        (64, &[MESSAGE_BYTES_MAX - 64]),
        (1000, &[]),
    ];
    let mut expected = Vec::new();
    for (n, (head, body)) in shapes.iter().enumerate() {
        let head = pattern(n as u64, *head);
        let parts: Vec<_> =
            body.iter().zip(100..).map(|(bytes, seed)| pattern(n as u64 + seed, *bytes)).collect();
        let slices: Vec<_> = parts.iter().map(|part| filled(part)).collect();
        harness.send(&a, b.id, &head, &slices);
        expected.push([head, parts.concat()].concat());
    }
    harness.wait("all messages", || b.message_count(a.id) == shapes.len());
    assert!(b.messages(a.id) == expected);
}

pub(super) fn an_oversized_message_is_rejected_without_side_effects(harness: &Harness<'_>) {
    let (a, b) = harness.pair();
    let bytes = MESSAGE_BYTES_MAX + 1;
    let long = vec![0; bytes];
    let refused = Err(SendError::TooLong { bytes, max: MESSAGE_BYTES_MAX });
    assert_eq!(a.fabric.send(b.id, &long, &[]), refused);
    assert_eq!(a.fabric.send(b.id, &long[..1], &[filled(&long[1..])]), refused);
    harness.round_trip(&a, &b);
    assert_eq!(b.message_count(a.id), 1);
}

pub(super) fn an_oversized_gather_list_is_rejected(harness: &Harness<'_>) {
    let (a, b) = harness.pair();
    let slices = vec![filled(b"x"); GATHER_SLICES_MAX + 1];
    let refused = a.fabric.send(b.id, b"", &slices);
    assert_eq!(refused, Err(SendError::TooManySlices));
    harness.round_trip(&a, &b);
}

pub(super) fn buffers_are_reusable_when_send_returns(harness: &Harness<'_>) {
    let (a, b) = harness.pair();
    let page = region(PAGE_BYTES as u64).whole();
    for n in 0..100 {
        page.write_from(&pattern(n, PAGE_BYTES)).expect("in range");
        harness.send(&a, b.id, &[], std::slice::from_ref(&page));
    }
    page.write_from(&[0; PAGE_BYTES]).expect("in range");
    harness.wait("all messages", || b.message_count(a.id) == 100);
    for (n, message) in (0..).zip(b.messages(a.id)) {
        assert!(message == pattern(n, PAGE_BYTES), "message {n} was changed after send had returned");
    }
}

pub(super) fn send_requires_a_connected_peer(harness: &Harness<'_>) {
    let a = harness.node();
    let b = harness.node();
    assert_eq!(a.fabric.send(b.id, b"too early", &[]), Err(SendError::NotConnected(b.id)));
    harness.connect(&a, &b);
    a.fabric.disconnect(b.id);
    harness.wait_down(&a, b.id);
    assert_eq!(a.fabric.send(b.id, b"too late", &[]), Err(SendError::NotConnected(b.id)));
}

/// Bounces a message between two handlers and checks that each node handles it on a single thread.
pub(super) fn a_handler_can_reply_inline(harness: &Harness<'_>) {
    let (a, b) = harness.pair();
    let threads = Arc::new(Mutex::new(Vec::new()));
    for node in [&a, &b] {
        let fabric = Arc::clone(&node.fabric);
        let threads = Arc::clone(&threads);
        node.set_callback(move |event| {
            if let Event::Message { peer, bytes: [left, rest @ ..] } = event {
                threads.lock().push((fabric.id(), std::thread::current().id()));
                if let Some(left) = left.checked_sub(1) {
                    fabric.send(*peer, &[&[left][..], rest].concat(), &[]).expect("queue has space");
                }
            }
        });
    }
    harness.send(&a, b.id, &[255, 7], &[]);
    harness.wait("the last answer", || a.message_count(b.id) + b.message_count(a.id) == 256);
    for node in [&a, &b] {
        let mut of_node: Vec<_> =
            threads.lock().iter().filter(|(id, _)| *id == node.id).map(|(_, thread)| *thread).collect();
        of_node.dedup();
        assert_eq!(of_node.len(), 1, "messages from one peer were handled on several threads");
    }
}

pub(super) fn a_handler_can_reenter_the_fabric(harness: &Harness<'_>) {
    let (a, b) = harness.pair();
    let c = harness.node();
    let fabric = Arc::clone(&b.fabric);
    let elsewhere = c.fabric.address();
    b.set_callback(move |event| {
        if let Event::Message { peer, bytes: b"everything" } = event {
            fabric.connect(&elsewhere).expect("connect");
            fabric.send(*peer, b"done", &[]).expect("queue has space");
        }
    });
    harness.send(&a, b.id, b"everything", &[]);
    harness.wait("the answer", || a.has_message(b.id, b"done"));
    harness.wait("the new peer", || b.ups(c.id) == 1);
}
