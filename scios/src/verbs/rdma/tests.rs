//! Tests of lanes and of the costs of sending, with two in-process nodes on a real device. The conformance suite
//! covers the rest of the contract. `cargo xtask test` runs them in the guest VM with `--ignored`.

mod devices;
mod writes;

use std::net::TcpListener;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Duration;

use super::RdmaFabric;
use crate::NodeId;
use crate::limits::PAGE_BYTES;
use crate::memory::Region;
use crate::metrics::Registry;
use crate::verbs::{Event, Fabric, FabricConfig, Handler};

const RUN_BYTES: usize = 16 * PAGE_BYTES;

/// More than a connection's share of the long send buffers.
const RUNS: u8 = 24;

/// Reports messages and changes of the connection. Blocks until the test takes each, which stalls the node.
struct Rendezvous(SyncSender<Vec<u8>>);

impl Handler for Rendezvous {
    fn on_event(&self, event: Event<'_>) {
        let text;
        let bytes = match event {
            Event::Up { .. } => b"up",
            Event::Down { .. } => b"down".as_slice(),
            Event::ConnectFailed { reason, .. } => {
                text = reason.to_string();
                text.as_bytes()
            }
            Event::Message { bytes, .. } => bytes,
            _ => return,
        };
        // Fails only when the test has ended.
        let _ = self.0.send(bytes.to_vec());
    }
}

struct Node {
    /// Dropped first, which unblocks the handlers.
    events: Receiver<Vec<u8>>,
    lanes: Vec<Node>,
    fabric: Arc<RdmaFabric>,
}

impl Node {
    fn new(lanes: u8) -> Self {
        Self::with_writes(lanes, true)
    }

    fn with_writes(lanes: u8, one_sided: bool) -> Self {
        let id = NodeId::random().unwrap();
        let config = FabricConfig { lanes, one_sided, liveness_timeout_ms: 60_000, ..FabricConfig::new(id) };
        Self::start(RdmaFabric::new(config, &Registry::new()).unwrap())
    }

    fn start(fabric: Arc<RdmaFabric>) -> Self {
        let lanes = fabric.lanes.iter().cloned().map(Self::start).collect();
        let (sender, events) = sync_channel(0);
        fabric.start(Arc::new(Rendezvous(sender))).unwrap();
        Self { events, lanes, fabric }
    }

    #[track_caller]
    fn expect(&self, bytes: &[u8]) {
        let event = self.events.recv_timeout(Duration::from_secs(30)).unwrap();
        assert!(event == bytes, "unexpected event of {} bytes: {:?}", event.len(), event.get(..2));
    }

    fn connect(&self, peer: &Self) {
        self.fabric.connect(&peer.fabric.address()).unwrap();
        self.expect(b"up");
        peer.expect(b"up");
        // Setup runs over TCP, so only a message shows that the queue pairs work.
        peer.fabric.send(self.fabric.id(), b"request", &[]).unwrap();
        self.expect(b"request");
    }

    /// Sends long messages, all from the same memory.
    fn send_runs(&self, peer: &Self) {
        let pages = Region::new("test", RUN_BYTES as u64).unwrap().whole();
        for n in 0..RUNS {
            pages.write_from(&vec![n; RUN_BYTES]).unwrap();
            self.fabric.send(peer.fabric.id(), &[n], std::slice::from_ref(&pages)).unwrap();
        }
    }

    fn expect_runs(&self) {
        for n in 0..RUNS {
            self.expect(&vec![n; 1 + RUN_BYTES]);
        }
    }
}

#[test]
#[ignore = "needs an RDMA device"]
fn a_message_costs_one_work_request_and_no_registration() {
    let sender = Node::new(0);
    let receiver = Node::new(0);
    sender.connect(&receiver);
    let metrics = &sender.fabric.shared.metrics;
    let registrations = metrics.registrations.get();
    let work_requests = metrics.work_requests.get();
    sender.send_runs(&receiver);
    receiver.expect_runs();
    let bytes = u64::from(RUNS) * (1 + RUN_BYTES as u64);
    assert_eq!(metrics.registrations.get(), registrations);
    assert_eq!(metrics.work_requests.get() - work_requests, u64::from(RUNS));
    assert!((bytes..2 * bytes).contains(&metrics.copied_bytes.get()));
    assert_eq!((metrics.bulk_written.get(), metrics.bulk_sent.get()), (0, bytes));
}

#[test]
#[ignore = "needs an RDMA device"]
fn a_blocked_or_broken_lane_leaves_the_others_working() {
    let a = Node::new(2);
    let b = Node::new(2);
    let pairs = [(&a, &b), (&a.lanes[0], &b.lanes[0]), (&a.lanes[1], &b.lanes[1])];
    for (near, far) in pairs {
        near.connect(far);
    }
    let [main, first, second] = pairs;
    // The receiver of the first lane is blocked until its messages are taken.
    first.0.send_runs(first.1);
    second.0.send_runs(second.1);
    second.1.expect_runs();
    second.0.fabric.disconnect(b.fabric.id());
    second.0.expect(b"down");
    second.1.expect(b"down");
    main.0.fabric.send(b.fabric.id(), b"a lease renewal", &[]).unwrap();
    main.1.expect(b"a lease renewal");
    first.1.expect_runs();
}

#[test]
#[ignore = "needs an RDMA device"]
fn a_repeated_connect_joins_an_attempt_only_while_that_is_in_progress() {
    let a = Node::new(0);
    let b = Node::new(0);
    a.connect(&b);
    // This attempt ends without an event, because the peer is up.
    a.fabric.connect(&b.fabric.address()).unwrap();
    a.fabric.disconnect(b.fabric.id());
    a.expect(b"down");
    b.expect(b"down");
    a.connect(&b);

    let [silent, last] = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    for listener in [&silent, &silent, &silent, &last] {
        a.fabric.connect(&listener.local_addr().unwrap().to_string()).unwrap();
    }
    // The node dials in order, so all earlier connections have arrived before the last.
    last.accept().unwrap();
    silent.accept().unwrap();
    silent.set_nonblocking(true).unwrap();
    assert_eq!(silent.accept().unwrap_err().kind(), std::io::ErrorKind::WouldBlock);
}

#[test]
fn missing_device_error_suggests_a_fix() {
    let config = FabricConfig::new(NodeId::new(1).unwrap());
    if let Err(error) = RdmaFabric::new(config, &Registry::new()) {
        let text = error.to_string();
        assert!(text.contains("apt install") || text.contains("rxe-setup/up.sh"), "{text}");
    }
}
