//! One-sided operations (read, write, place and atomics) and their ordering relative to messages.

use std::sync::Arc;

use scios::limits::{GATHER_SLICES_MAX, MESSAGE_BYTES_MAX, PAGE_BYTES, PLACED_BYTES_MAX};
use scios::memory::RegionSlice;
use scios::verbs::{Event, OpId, Operation, Rights, SendError};

use crate::conformance::harness::{Harness, Node, filled, pattern, region};
use crate::conformance::recorder::Recorded;

const PAGES: usize = 3;
const SIZES: [usize; 11] = [1, 7, 8, 63, 512, 4095, 4096, 4097, 65_536, 100_001, PLACED_BYTES_MAX];

pub(super) fn reads_of_every_size_return_the_data(harness: &Harness<'_>) {
    let (a, b) = harness.pair();
    let (memory, key) = b.grant_region(a.id, PLACED_BYTES_MAX as u64 + 8, Rights::READ);
    let all = pattern(1, PLACED_BYTES_MAX + 8);
    memory.whole().write_from(&all).expect("in range");
    let local = region(PLACED_BYTES_MAX as u64);
    for (op, size) in (0..).zip(SIZES) {
        let offset = op as usize % 8;
        let into = local.slice(0, size).expect("in range");
        let read = Operation::Read { from: key.slice(offset as u64, size), into: into.clone() };
        assert_eq!(harness.run(&a, b.id, op, &read), Ok(0));
        assert!(into.to_vec() == all[offset..offset + size], "{size} bytes at {offset}");
    }
}

pub(super) fn gathered_writes_are_visible_on_completion(harness: &Harness<'_>) {
    let (a, b) = harness.pair();
    let (memory, key) = b.grant_region(a.id, PLACED_BYTES_MAX as u64, Rights::WRITE);
    for (op, size) in (0..).zip(SIZES) {
        let bytes = pattern(op, size);
        let parts = (op as usize % GATHER_SLICES_MAX) + 1;
        let from: Vec<_> = bytes.chunks(size.div_ceil(parts)).map(filled).collect();
        let write = Operation::Write { from: &from, into: key.slice(0, size) };
        assert_eq!(harness.run(&a, b.id, op, &write), Ok(0));
        assert!(memory.slice(0, size).expect("in range").to_vec() == bytes, "{size} bytes");
    }
    assert_eq!(
        b.recorder.count(|event| !matches!(event, Recorded::Up { .. })),
        0,
        "a plain write must not notify the target"
    );
}

pub(super) fn a_write_changes_only_its_range(harness: &Harness<'_>) {
    let (a, b) = harness.pair();
    let memory = region(3 * PAGE_BYTES as u64);
    memory.whole().write_from(&[0xee; 3 * PAGE_BYTES]).expect("in range");
    let granted = memory.slice(100, 2 * PAGE_BYTES).expect("in range");
    let key = b.fabric.grant(a.id, &granted, Rights::ALL, b.grant_expiry()).expect("grant");
    let write = Operation::Write { from: &[filled(&[0x11; 1000])], into: key.slice(50, 1000) };
    assert_eq!(harness.run(&a, b.id, 1, &write), Ok(0));
    let mut expected = vec![0xee; 3 * PAGE_BYTES];
    expected[150..1150].fill(0x11);
    assert!(memory.whole().to_vec() == expected);
}

pub(super) fn oversized_operations_are_rejected(harness: &Harness<'_>) {
    let (a, b) = harness.pair();
    let bytes = PLACED_BYTES_MAX + 1;
    let (_, key) = b.grant_region(a.id, bytes as u64, Rights::ALL);
    let (local, remote) = (region(bytes as u64).whole(), key.slice(0, bytes));
    let one = [local.clone()];
    let refused = Err(SendError::TooLong { bytes, max: PLACED_BYTES_MAX });
    assert_eq!(a.post(b.id, 1, Operation::Read { from: remote, into: local }), refused);
    assert_eq!(a.post(b.id, 2, Operation::Write { from: &one, into: remote }), refused);
    assert_eq!(a.post(b.id, 3, Operation::WriteImm { from: &one, into: remote, imm: 0 }), refused);
    assert_eq!(a.post(b.id, 4, Operation::Place { head: b"", from: &one, into: remote }), refused);
    let (head, page) = (vec![0; MESSAGE_BYTES_MAX + 1], [filled(b"x")]);
    let place = a.post(b.id, 5, Operation::Place { head: &head, from: &page, into: key.slice(0, 1) });
    assert!(matches!(place, Err(SendError::TooLong { .. })), "{place:?}");
    harness.round_trip(&a, &b);
}

pub(super) fn ranges_of_different_length_and_misaligned_atomics_are_refused(harness: &Harness<'_>) {
    let (a, b) = harness.pair();
    let (_, key) = b.grant_region(a.id, 4096, Rights::ALL);
    let page = [filled(&[0; 16])];
    let wrong = [
        Operation::Read { from: key.slice(0, 15), into: page[0].clone() },
        Operation::Write { from: &page, into: key.slice(0, 17) },
        Operation::WriteImm { from: &page, into: key.slice(0, 8), imm: 0 },
        Operation::Place { head: b"", from: &page, into: key.slice(0, 8) },
        Operation::CompareAndSwap { at: key.slice(4, 8), expected: 0, new: 1 },
        Operation::FetchAdd { at: key.slice(0, 4), add: 1 },
    ];
    for (op, operation) in (0..).zip(wrong) {
        assert_eq!(a.post(b.id, op, operation.clone()), Err(SendError::InvalidRange), "{operation:?}");
    }
    harness.round_trip(&a, &b);
}

pub(super) fn compare_and_swap_writes_only_on_a_match(harness: &Harness<'_>) {
    let (a, b) = harness.pair();
    let (memory, key) = b.grant_region(a.id, 24, Rights::ALL);
    memory.whole().write_from(&[1; 24]).expect("in range");
    let ones = u64::from_le_bytes([1; 8]);
    let swap = |expected, new| Operation::CompareAndSwap { at: key.slice(8, 8), expected, new };
    assert_eq!(harness.run(&a, b.id, 1, &swap(0, 99)), Ok(ones));
    assert_eq!(memory.whole().to_vec(), [1; 24]);
    assert_eq!(harness.run(&a, b.id, 2, &swap(ones, u64::MAX)), Ok(ones));
    assert_eq!(memory.whole().to_vec(), [[1; 8], [255; 8], [1; 8]].concat());
    assert_eq!(harness.run(&a, b.id, 3, &swap(u64::MAX, 0x0102_0304_0506_0708)), Ok(u64::MAX));
    assert_eq!(memory.slice(8, 8).expect("in range").to_vec(), [8, 7, 6, 5, 4, 3, 2, 1]);
}

pub(super) fn fetch_and_add_returns_the_old_value_and_wraps(harness: &Harness<'_>) {
    let (a, b) = harness.pair();
    let (memory, key) = b.grant_region(a.id, 16, Rights::ALL);
    let add = |add| Operation::FetchAdd { at: key.slice(8, 8), add };
    assert_eq!(harness.run(&a, b.id, 1, &add(5)), Ok(0));
    assert_eq!(harness.run(&a, b.id, 2, &add(u64::MAX)), Ok(5));
    assert_eq!(harness.run(&a, b.id, 3, &add(0)), Ok(4));
    assert_eq!(memory.whole().to_vec(), [0, 4u64].map(u64::to_le_bytes).concat());
}

pub(super) fn post_requires_a_connected_peer(harness: &Harness<'_>) {
    let (a, b) = harness.pair();
    let (_, key) = b.grant_region(a.id, 8, Rights::ALL);
    b.fabric.disconnect(a.id);
    harness.wait_down(&a, b.id);
    let add = Operation::FetchAdd { at: key.slice(0, 8), add: 1 };
    assert_eq!(a.post(b.id, 1, add), Err(SendError::NotConnected(b.id)));
}

pub(super) fn a_handler_can_post_operations(harness: &Harness<'_>) {
    let (a, b) = harness.pair();
    let (memory, key) = b.grant_region(a.id, 8, Rights::ALL);
    // Post each operation from the completion handler of the previous one.
    let (fabric, recorder) = (Arc::clone(&a.fabric), Arc::downgrade(&a.recorder));
    a.set_callback(move |event| {
        if let (Event::Done { peer, op: OpId(n), .. }, Some(recorder)) = (event, recorder.upgrade())
            && *n < 100
        {
            recorder.record_post(*peer, OpId(n + 1));
            let add = Operation::FetchAdd { at: key.slice(0, 8), add: *n };
            fabric.post(*peer, OpId(n + 1), add).expect("queue has space");
        }
    });
    harness.post(&a, b.id, 1, &Operation::FetchAdd { at: key.slice(0, 8), add: 0 });
    assert_eq!(harness.result(&a, b.id, 100), Ok(98 * 99 / 2));
    assert_eq!(memory.whole().to_vec(), (99u64 * 100 / 2).to_le_bytes());
}

pub(super) fn write_with_immediate_notifies_after_the_data_is_visible(harness: &Harness<'_>) {
    let (a, b) = harness.pair();
    let (memory, key) = b.grant_region(a.id, 50 * 100, Rights::WRITE);
    let snapshots = snapshot_on_written(&b, memory.whole());
    for n in 0..50u32 {
        let from = [filled(&pattern(u64::from(n), 60)), filled(&pattern(u64::from(n), 40))];
        let into = key.slice(u64::from(n) * 100, 100);
        harness.post(&a, b.id, u64::from(n), &Operation::WriteImm { from: &from, into, imm: u32::MAX - n });
    }
    harness.send(&a, b.id, b"last", &[]);
    harness.wait("the message", || b.has_message(a.id, b"last"));
    let events: Vec<_> = b.recorder.log().into_iter().skip(1).collect();
    let mut expected: Vec<_> =
        (0..50).map(|n| Recorded::Written { peer: a.id, imm: u32::MAX - n, bytes: 100 }).collect();
    expected.push(Recorded::Message { peer: a.id, bytes: b"last".to_vec() });
    assert_eq!(events, expected);
    for (n, bytes) in (0..).zip(snapshots.lock().iter()) {
        assert!(
            *bytes == [pattern(n, 60), pattern(n, 40)].concat(),
            "write {n} was not visible when it was reported"
        );
    }
    harness.wait("all operations", || a.done_count(b.id) == 50);
    assert!((0..50).all(|op| a.result(b.id, op) == Some(Ok(0))));
}

/// Records the 100 bytes that each `WriteImm` targets, as they are when the handler receives `Written`.
fn snapshot_on_written(node: &Node, memory: RegionSlice) -> Arc<parking_lot::Mutex<Vec<Vec<u8>>>> {
    let snapshots = Arc::new(parking_lot::Mutex::new(Vec::new()));
    let sink = Arc::clone(&snapshots);
    node.set_callback(move |event| {
        if let Event::Written { imm, .. } = event {
            let at = (u32::MAX - imm) as usize * 100;
            sink.lock().push(memory.part(at, 100).expect("in range").to_vec());
        }
    });
    snapshots
}

pub(super) fn placed_pages_are_visible_before_their_message(harness: &Harness<'_>) {
    let (a, b) = harness.pair();

    let (memory, key) = b.grant_region(a.id, (PAGES * PAGE_BYTES) as u64, Rights::WRITE);
    let snapshots = Arc::new(parking_lot::Mutex::new(Vec::new()));
    let sink = Arc::clone(&snapshots);
    b.set_callback(move |event| {
        if let Event::Message { .. } = event {
            sink.lock().push(memory.whole().to_vec());
        }
    });
    for n in 0..40u64 {
        let pages: Vec<_> = (0..PAGES as u64).map(|page| filled(&pattern(n + page, PAGE_BYTES))).collect();
        let head = [&b"pages "[..], &n.to_le_bytes()].concat();
        let into = key.slice(0, PAGES * PAGE_BYTES);
        assert!(harness.run(&a, b.id, n, &Operation::Place { head: &head, from: &pages, into }).is_ok());
        // Wait for the snapshot, because the next iteration overwrites the pages.
        harness.wait("the handler's snapshot", || snapshots.lock().len() as u64 == n + 1);
        assert!(b.has_message(a.id, &head));
    }
    for (n, bytes) in (0..).zip(snapshots.lock().iter()) {
        let expected: Vec<_> = (0..PAGES as u64).map(|page| pattern(n + page, PAGE_BYTES)).collect();
        assert!(*bytes == expected.concat(), "message {n} arrived before its pages");
    }
    assert_eq!(snapshots.lock().len(), 40);
}

pub(super) fn a_message_does_not_overtake_earlier_writes(harness: &Harness<'_>) {
    let (a, b) = harness.pair();
    let (memory, key) = b.grant_region(a.id, 16, Rights::ALL);
    let snapshots = Arc::new(parking_lot::Mutex::new(Vec::new()));
    let sink = Arc::clone(&snapshots);
    b.set_callback(move |event| {
        if let Event::Message { .. } = event {
            sink.lock().push(memory.whole().to_vec());
        }
    });
    for n in 0..100u64 {
        let write = Operation::Write { from: &[filled(&n.to_le_bytes())], into: key.slice(0, 8) };
        harness.post(&a, b.id, 2 * n, &write);
        harness.post(&a, b.id, 2 * n + 1, &Operation::FetchAdd { at: key.slice(8, 8), add: 1 });
        harness.send(&a, b.id, b"snapshot", &[]);
        // Wait for the snapshot, because the next iteration's write could land before it.
        harness.wait("the handler's snapshot", || snapshots.lock().len() as u64 == n + 1);
    }
    for (n, words) in (0..).zip(snapshots.lock().iter()) {
        assert_eq!(*words, [n, n + 1].map(u64::to_le_bytes).concat(), "a message overtook a write");
    }
}

pub(super) fn the_last_write_wins(harness: &Harness<'_>) {
    let (a, b) = harness.pair();
    let (memory, key) = b.grant_region(a.id, PAGE_BYTES as u64, Rights::ALL);
    for n in 0..200u64 {
        let write =
            Operation::Write { from: &[filled(&pattern(n, PAGE_BYTES))], into: key.slice(0, PAGE_BYTES) };
        harness.post(&a, b.id, n, &write);
    }
    harness.wait("all operations", || a.done_count(b.id) == 200);
    assert!((0..200).all(|op| a.result(b.id, op) == Some(Ok(0))));
    assert!(memory.whole().to_vec() == pattern(199, PAGE_BYTES));
}

pub(super) fn fetch_and_add_is_atomic_across_peers(harness: &Harness<'_>) {
    let owner = harness.node();
    let memory = region(8);
    let adders: Vec<_> = (0..3).map(|_| harness.node()).collect();
    let keys = adders.iter().map(|adder| {
        harness.connect(adder, &owner);
        owner.fabric.grant(adder.id, &memory.whole(), Rights::ALL, owner.grant_expiry()).expect("grant")
    });
    let keys: Vec<_> = keys.collect();
    for op in 0..200 {
        for (adder, key) in adders.iter().zip(&keys) {
            harness.post(adder, owner.id, op, &Operation::FetchAdd { at: key.slice(0, 8), add: 1 });
        }
    }
    let done = |adder: &Node| adder.done_count(owner.id) == 200;
    harness.wait("all operations", || adders.iter().all(|adder| done(adder)));
    let results = adders.iter().flat_map(|adder| (0..200).map(|op| adder.result(owner.id, op)));
    let mut values: Vec<_> = results.map(|result| result.expect("done").expect("granted")).collect();
    values.sort_unstable();
    assert_eq!(values, (0..600).collect::<Vec<_>>(), "each counter value must be returned exactly once");
    assert_eq!(memory.whole().to_vec(), 600u64.to_le_bytes());
}

/// Two peers race for a lock word, and the winner increments a counter with a non-atomic read and write.
pub(super) fn compare_and_swap_provides_mutual_exclusion(harness: &Harness<'_>) {
    let owner = harness.node();
    let memory = region(16);
    let nodes: Vec<_> = (0..2).map(|_| harness.node()).collect();
    let mut op = 0;
    for node in &nodes {
        harness.connect(node, &owner);
    }
    let key_for = |node: &Node| {
        owner.fabric.grant(node.id, &memory.whole(), Rights::ALL, owner.grant_expiry()).expect("grant")
    };
    let keys: Vec<_> = nodes.iter().map(|node| key_for(node)).collect();
    let (mut acquired, mut refused) = (0u64, 0u64);
    while acquired < 30 {
        for (node, key) in nodes.iter().zip(&keys) {
            op += 1;
            let lock = key.slice(0, 8);
            let swap = Operation::CompareAndSwap { at: lock, expected: 0, new: node.id.get() };
            harness.post(node, owner.id, op, &swap);
        }
        let before: Vec<_> =
            (op - 1..=op).zip(&nodes).map(|(op, node)| harness.result(node, owner.id, op)).collect();
        let winner =
            before.iter().position(|before| *before == Ok(0)).expect("one peer must acquire the free lock");
        refused += before.iter().filter(|before| **before == Ok(nodes[winner].id.get())).count() as u64;
        let (node, key) = (&nodes[winner], &keys[winner]);
        let word = region(8).whole();
        op += 1;
        assert!(
            harness
                .run(node, owner.id, op, &Operation::Read { from: key.slice(8, 8), into: word.clone() })
                .is_ok()
        );
        let counter = word.atomic().expect("aligned word");
        counter.fetch_add(1, std::sync::atomic::Ordering::SeqCst);
        op += 1;
        let write = Operation::Write { from: std::slice::from_ref(&word), into: key.slice(8, 8) };
        assert!(harness.run(node, owner.id, op, &write).is_ok());
        op += 1;
        let free = Operation::CompareAndSwap { at: key.slice(0, 8), expected: node.id.get(), new: 0 };
        assert_eq!(harness.run(node, owner.id, op, &free), Ok(node.id.get()));
        acquired += 1;
    }
    assert_eq!((acquired, refused), (30, 30));
    assert_eq!(memory.whole().to_vec(), [0, 30u64].map(u64::to_le_bytes).concat());
}
