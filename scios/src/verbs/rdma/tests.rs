//! Tests of the choice between RDMA WRITE and SEND, with two in-process nodes on a real device. The
//! conformance suite covers the rest of the contract. `cargo xtask test` runs them in the guest VM with
//! `--ignored`.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Duration;

use super::RdmaFabric;
use crate::NodeId;
use crate::limits::{PAGE_BYTES, RDMA_RING_BUFFERS};
use crate::memory::{Memory, RegionSlice, SegmentMemory};
use crate::metrics::Registry;
use crate::verbs::{Event, Fabric, FabricConfig, Handler};

const RUN_PAGES: usize = 16;
const RUN_BYTES: usize = RUN_PAGES * PAGE_BYTES;

/// Enough messages that most of them have to wait for the ring.
const RUNS: u8 = 3 * RDMA_RING_BUFFERS as u8;

/// Reports messages and changes of the connection. Blocks until the test takes each, which stalls the node.
struct Rendezvous(SyncSender<Vec<u8>>);

impl Handler for Rendezvous {
    fn on_event(&self, event: Event<'_>) {
        let bytes = match event {
            Event::Up { .. } => b"up",
            Event::Down { .. } => b"down".as_slice(),
            Event::Message { bytes, .. } => bytes,
            _ => return,
        };
        // Fails only when the test has ended.
        let _ = self.0.send(bytes.to_vec());
    }
}

struct Node {
    /// Dropped first, which unblocks the handler.
    events: Receiver<Vec<u8>>,
    fabric: Arc<RdmaFabric>,
}

impl Node {
    fn new(one_sided: bool) -> Self {
        let id = NodeId::random().unwrap();
        let config = FabricConfig { one_sided, liveness_timeout_ms: 60_000, ..FabricConfig::new(id) };
        let fabric = RdmaFabric::new(config, &Registry::new()).unwrap();
        let (sender, events) = sync_channel(0);
        fabric.start(Arc::new(Rendezvous(sender))).unwrap();
        Self { events, fabric }
    }

    #[track_caller]
    fn expect(&self, bytes: &[u8]) {
        let event = self.events.recv_timeout(Duration::from_secs(30)).unwrap();
        assert!(event == bytes, "unexpected event of {} bytes: {:?}", event.len(), event.get(..2));
    }

    /// Returns the lent bytes that were sent with RDMA WRITE, and with SEND.
    fn counters(&self) -> (usize, usize) {
        (self.fabric.shared.lent_written.get() as usize, self.fabric.shared.lent_copied.get() as usize)
    }
}

fn connect(sender: &Node, receiver: &Node) {
    sender.fabric.connect(&receiver.fabric.address()).unwrap();
    sender.expect(b"up");
    receiver.expect(b"up");
    receiver.fabric.send(sender.fabric.id(), b"request", &[]).unwrap();
    sender.expect(b"request");
}

/// Fills the first pages of a segment with `value` and lends them.
fn lend(segment: &SegmentMemory, value: u8) -> RegionSlice {
    segment.fill(0, &vec![value; RUN_BYTES]).unwrap();
    let mut pieces = Vec::new();
    segment.run(0, RUN_PAGES, |piece| pieces.push(piece)).unwrap();
    assert_eq!(pieces.len(), 1);
    segment.lend(pieces.remove(0))
}

/// Sends lent runs to a stalled receiver, and frees and refills their pages meanwhile, as a truncation would.
fn transfer(sender: &Node, receiver: &Node, in_memfd: bool) {
    let memory = Memory::new(4 << 20).unwrap();
    let segment = memory.segment(1);
    if in_memfd {
        segment.expose_empty(0..0);
    }
    for n in 0..RUNS {
        sender.fabric.send(receiver.fabric.id(), &[n], &[lend(&segment, n)]).unwrap();
        segment.release(0..RUN_PAGES as u64).unwrap();
    }
    for n in 0..RUNS {
        receiver.expect(&vec![n; 1 + RUN_BYTES]);
    }
}

#[test]
#[ignore = "needs an RDMA device"]
fn lent_pages_are_written_and_survive_being_freed() {
    let sender = Node::new(true);
    let receiver = Node::new(true);
    connect(&sender, &receiver);
    transfer(&sender, &receiver, false);
    transfer(&sender, &receiver, true);
    assert_eq!(sender.counters(), (2 * usize::from(RUNS) * RUN_BYTES, 0));
}

#[test]
#[ignore = "needs an RDMA device"]
fn lent_pages_are_sent_if_either_node_cannot_use_writes() {
    for is_sender_capable in [false, true] {
        let sender = Node::new(is_sender_capable);
        let receiver = Node::new(!is_sender_capable);
        connect(&sender, &receiver);
        transfer(&sender, &receiver, false);
        assert_eq!(sender.counters(), (0, usize::from(RUNS) * RUN_BYTES));
    }
}

#[test]
#[ignore = "needs an RDMA device"]
fn a_broken_connection_ends_all_loans() {
    let sender = Node::new(true);
    let receiver = Node::new(true);
    connect(&sender, &receiver);
    let memory = Memory::new(4 << 20).unwrap();
    let segment = memory.segment(1);
    for _ in 0..RUNS {
        sender.fabric.send(receiver.fabric.id(), b"head", &[lend(&segment, 7)]).unwrap();
    }
    assert!(segment.has_loans());
    sender.fabric.disconnect(receiver.fabric.id());
    sender.expect(b"down");
    assert!(!segment.has_loans());
}

#[test]
fn missing_device_error_suggests_a_fix() {
    let config = FabricConfig::new(NodeId::new(1).unwrap());
    if let Err(error) = RdmaFabric::new(config, &Registry::new()) {
        let text = error.to_string();
        assert!(text.contains("apt install") || text.contains("rxe-setup/up.sh"), "{text}");
    }
}
