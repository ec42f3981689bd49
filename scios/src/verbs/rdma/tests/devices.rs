//! Tests with the two devices of `cargo xtask guest --wire veth --cpus 2`. Most nodes listen on loopback,
//! so their control connections do not depend on either device.

use std::process::Command;

use rustix::net::{AddressFamily, RecvFlags, SocketType, ipproto};

use super::*;
use crate::auth::Secret;
use crate::verbs::rdma::RdmaOptions;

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
    assert!(Command::new("sh").args(["-ec", script]).status().unwrap().success(), "{script}");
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
