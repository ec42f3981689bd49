//! Tests with the two devices of `cargo xtask guest --wire veth --cpus 2`. Most nodes listen on loopback,
//! so their control connections do not depend on either device.

use std::process::Command;

use rustix::net::{AddressFamily, RecvFlags, SocketType, ipproto};

use super::*;
use crate::auth::Secret;
use crate::verbs::rdma::RdmaOptions;
use crate::verbs::rdma::ffi::{
    Channel, CompletionQueue, PathToPeer, Payload, QueuePair, QueuePairSizes, WorkKind, WorkRequest,
};

/// A change to the guest, which is undone when this is dropped.
struct Change {
    undo: &'static str,
}

impl Change {
    fn new(script: &str, undo: &'static str) -> Self {
        let wires = std::env::var("SCIFS_GUEST_WIRES").unwrap_or_default();
        assert_eq!(wires, "wire0 wire1", "run this test in cargo xtask guest --wire veth");
        shell(script);
        Self { undo }
    }
}

impl Drop for Change {
    fn drop(&mut self) {
        shell(self.undo);
    }
}

fn shell(script: &str) {
    assert!(
        Command::new("timeout").args(["60", "sh", "-ec", script]).status().unwrap().success(),
        "{script}"
    );
}

fn config() -> FabricConfig {
    FabricConfig { liveness_timeout_ms: 60_000, ..FabricConfig::new(NodeId::random().unwrap()) }
}

fn on_device(name: &str) -> FabricConfig {
    FabricConfig { rdma: RdmaOptions { device: Some(name.into()), ..RdmaOptions::default() }, ..config() }
}

fn start(config: FabricConfig) -> Node {
    Node::start(RdmaFabric::new(config, &Registry::new()).unwrap())
}

fn device_of(node: &Node) -> &str {
    node.fabric.shared.adapter.port.device.name()
}

#[track_caller]
fn assert_refused(config: FabricConfig, expected: &str) {
    let message = RdmaFabric::new(config, &Registry::new()).unwrap_err().to_string();
    assert!(message.contains(expected), "{message}");
}

#[test]
#[ignore = "needs the guest's two RDMA devices"]
fn the_listen_address_selects_its_device() {
    for (listen, device) in [("10.5.0.1:0", "rxe0"), ("10.5.0.2:0", "rxe1")] {
        let secret = Some(Secret::from_bytes(b"needed beyond loopback"));
        assert_eq!(device_of(&start(FabricConfig { listen: listen.into(), secret, ..config() })), device);
    }
}

#[test]
#[ignore = "needs the guest's two RDMA devices"]
fn packets_leave_the_chosen_device_with_the_chosen_traffic_class() {
    // A raw socket gets a copy of each UDP packet, including its IP header.
    let capture = rustix::net::socket(AddressFamily::INET, SocketType::RAW, Some(ipproto::UDP)).unwrap();
    let mut marked = on_device("rxe1");
    marked.rdma.traffic_class = 104;
    let a = start(on_device("rxe0"));
    let b = start(marked);
    // The first packet is the request that `b` sends.
    a.connect(&b);
    let mut header = [0; 20];
    rustix::net::recv(&capture, &mut header, RecvFlags::DONTWAIT).unwrap();
    assert_eq!(header[12..], [10, 5, 0, 2, 10, 5, 0, 1], "source and destination");
    assert_eq!(header[1], 104, "type of service");
}

#[test]
#[ignore = "needs the guest's two RDMA devices"]
fn a_device_that_cannot_be_opened_leaves_the_other_usable() {
    // Permissions would not stop root.
    let _hidden =
        Change::new("mount --bind /dev/null /dev/infiniband/uverbs0", "umount /dev/infiniband/uverbs0");
    assert_eq!(device_of(&start(config())), "rxe1");
    assert_refused(on_device("rxe0"), "rxe0 cannot be opened");
}

#[test]
#[ignore = "needs the guest's two completion vectors"]
fn lanes_take_the_completion_vectors_in_turn() {
    let node = Node::new(2);
    let all = [&node, &node.lanes[0], &node.lanes[1]];
    assert_eq!(all.map(|node| node.fabric.shared.adapter.completions.vector()), [0, 1, 0]);
}

/// Checks that a node refuses to connect. The peer is a new one, which has no connection left to close.
#[track_caller]
fn assert_cannot_connect(node: &Node, expected: &str) {
    let peer = start(config());
    node.fabric.connect(&peer.fabric.address()).unwrap();
    let message = String::from_utf8(node.events.recv_timeout(Duration::from_secs(30)).unwrap()).unwrap();
    assert!(message.contains(expected), "{message}");
}

#[test]
#[ignore = "needs the guest's two RDMA devices"]
fn a_port_that_goes_down_closes_idle_connections_and_works_again_when_it_returns() {
    // Taking down either end of the veth pair would stop both devices, and lose the routes between them.
    let _device = Change::new(
        "ip link add spare up type dummy; ip address add 10.6.0.1/32 dev spare
         rdma link add rxe2 type rxe netdev spare
         until grep -qs ffff:0a06:0001 /sys/class/infiniband/rxe2/ports/1/gids/[0-3]; do :; done",
        "rdma link delete rxe2; ip link delete spare",
    );
    let [a, b] = [(); 2].map(|()| start(FabricConfig { lanes: 1, ..on_device("rxe2") }));
    let pairs = [(&a, &b), (&a.lanes[0], &b.lanes[0])];
    for (near, far) in pairs {
        near.connect(far);
    }
    shell("ip link set spare down");
    for (near, far) in pairs {
        near.expect(b"down");
        far.expect(b"down");
    }
    assert_refused(on_device("rxe2"), "rxe2 port 1 is down");
    assert_cannot_connect(&a, "rxe2 port 1 is down");
    shell("ip link set spare up");
    for (near, far) in pairs {
        near.connect(far);
    }
}

#[test]
#[ignore = "needs the guest's two RDMA devices"]
fn a_fatal_event_closes_the_connections_and_refuses_new_ones() {
    let a = start(on_device("rxe0"));
    let b = start(on_device("rxe1"));
    a.connect(&b);
    // The overrun of a completion queue is the one fatal event that soft-RoCE raises.
    let adapter = &a.fabric.shared.adapter;
    let tiny = CompletionQueue::new(&Channel::new(&adapter.port.device).unwrap(), 1).unwrap();
    let sizes = QueuePairSizes { send_queue_depth: 16, max_sge: 1, inline_bytes: 0 };
    let queue_pair = QueuePair::new(&adapter.domain, &tiny, &adapter.receives, sizes).unwrap();
    let local = adapter.port.select().unwrap();
    let to_itself = PathToPeer {
        local_port: local.port.number,
        local_gid_index: local.gid.index,
        local_pkey_index: local.pkey_index,
        local_psn: 0,
        queue_pair: queue_pair.number(),
        remote_psn: 0,
        gid: local.gid.raw,
        lid: local.port.lid,
        mtu: local.port.mtu,
        traffic_class: 0,
        service_level: 0,
        reads_max: 0,
    };
    queue_pair.connect(&to_itself).unwrap();
    // Its requests now complete without sending anything.
    queue_pair.fail().unwrap();
    for id in 0..8 {
        let kind = WorkKind::Send { imm: 0 };
        queue_pair.post(&WorkRequest { id, signaled: true, kind, payload: Payload::Gather(&[]) }).unwrap();
    }
    a.expect(b"down");
    b.expect(b"down");
    assert_cannot_connect(&a, "rxe0 has failed (CQ error)");
    assert!(a.fabric.shared.metrics.events.get() > 0);
}
