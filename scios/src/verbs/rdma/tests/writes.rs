//! Tests of one-sided transfers.

use super::{Node, RUN_BYTES};
use crate::limits::RDMA_PINNED_BYTES_MAX;
use crate::memory::{Region, RegionSlice};
use crate::verbs::{Fabric, Remote, WriteAccess};

struct Pair {
    supplier: Node,
    requester: Node,
    frames: RegionSlice,
}

impl Pair {
    fn new() -> Self {
        let supplier = Node::new(0);
        let requester = Node::new(0);
        supplier.connect(&requester);
        Self { supplier, requester, frames: Region::new("frames", RUN_BYTES as u64).unwrap().whole() }
    }

    fn try_open(&self, memory: &RegionSlice) -> Option<Box<dyn WriteAccess>> {
        self.requester.fabric.one_sided(self.supplier.fabric.id()).unwrap().open(memory)
    }

    fn open(&self) -> Box<dyn WriteAccess> {
        self.try_open(&self.frames).unwrap()
    }

    /// Fills the remote memory with `byte`, and reports that in a message.
    fn write(&self, byte: u8, to: Remote) {
        let requester = self.requester.fabric.id();
        let source = Region::new("source", RUN_BYTES as u64).unwrap();
        source.whole().write_from(&vec![byte; RUN_BYTES]).unwrap();
        assert!(self.supplier.fabric.one_sided(requester).unwrap().write(&source.whole(), to));
        // The write has pinned its pages, so it does not notice this.
        source.punch(0, RUN_BYTES as u64).unwrap();
        // A refused write may already have broken the connection.
        let _ = self.supplier.fabric.send(requester, b"written", &[]);
    }

    fn holds(&self, byte: u8) -> bool {
        self.frames.to_vec() == vec![byte; RUN_BYTES]
    }
}

#[test]
#[ignore = "needs an RDMA device"]
fn a_write_copies_nothing_and_its_key_works_only_until_it_is_revoked() {
    let pair = Pair::new();
    let access = pair.open();
    let key = access.remote();
    pair.write(1, key);
    pair.requester.expect(b"written");
    assert_eq!(pair.supplier.fabric.shared.metrics.copied_bytes.get(), b"written".len() as u64);
    drop(access);
    // The next transfer to the same frames must not revive the key.
    let _next = pair.open();
    pair.write(2, key);
    pair.supplier.expect(b"down");
    pair.requester.expect(b"down");
    assert!(pair.holds(1));
}

#[test]
#[ignore = "needs an RDMA device"]
fn a_write_succeeds_without_effect_once_its_frames_are_punched_out() {
    let pair = Pair::new();
    let access = pair.open();
    pair.frames.region().punch(0, RUN_BYTES as u64).unwrap();
    pair.write(1, access.remote());
    pair.requester.expect(b"written");
    assert!(pair.holds(0));
}

#[test]
#[ignore = "needs an RDMA device"]
fn pinned_memory_is_bounded() {
    let pair = Pair::new();
    let all = pair.try_open(&Region::new("all", RDMA_PINNED_BYTES_MAX as u64).unwrap().whole()).unwrap();
    assert!(pair.try_open(&pair.frames).is_none());
    drop(all);
    assert!(pair.try_open(&pair.frames).is_some());
}

#[test]
#[ignore = "needs an RDMA device"]
fn either_end_can_turn_one_sided_transfers_off() {
    let with = Node::new(0);
    let without = Node::with_writes(0, false);
    with.connect(&without);
    assert!(with.fabric.one_sided(without.fabric.id()).is_none());
    assert!(without.fabric.one_sided(with.fabric.id()).is_none());
}
