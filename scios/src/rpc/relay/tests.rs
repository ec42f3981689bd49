//! Runs tunnels on the simulated fabric, and checks that they keep the guarantees of a connection.

use std::time::Duration;

use super::wire::{Header, Kind};
use super::*;
use crate::limits::{MESSAGE_BYTES_MAX, TUNNEL_REDIAL_MS};
use crate::testing::Random;
use crate::verbs::FabricConfig;
use crate::verbs::sim::{SimConfig, SimNet};

/// The first two nodes are contributors, and the others are clients.
const NODES: usize = 4;

/// Numbers the messages of each connection, and checks those that it receives.
struct Node {
    fabric: RelayedFabric,
    connections: Mutex<BTreeMap<NodeId, Connection>>,
}

#[derive(Default)]
struct Connection {
    wanted: usize,
    sent: usize,
    received: usize,
}

fn message(number: usize) -> Vec<u8> {
    vec![(number % 251) as u8; [1, 4096, MESSAGE_BYTES_MAX][number % 3]]
}

impl Node {
    /// Sends `more` messages to a peer that is up, as soon as they fit.
    fn send(&self, peer: NodeId, more: usize) {
        let mut connections = self.connections.lock();
        let Some(connection) = connections.get_mut(&peer) else { return };
        connection.wanted += more;
        while connection.sent < connection.wanted
            && self.fabric.send(peer, &message(connection.sent), &[]).is_ok()
        {
            connection.sent += 1;
        }
    }

    fn is_up(&self, peer: usize) -> bool {
        self.connections.lock().contains_key(&id(peer))
    }

    fn tunnels(&self) -> usize {
        self.fabric.shared.announced.read().len()
    }
}

impl Handler for Node {
    fn on_event(&self, event: Event<'_>) {
        match event {
            Event::Up { peer, .. } => {
                assert!(self.connections.lock().insert(peer, Connection::default()).is_none())
            }
            Event::Down { peer, .. } => assert!(self.connections.lock().remove(&peer).is_some()),
            Event::Message { peer, bytes } => {
                let mut connections = self.connections.lock();
                let received = &mut connections.get_mut(&peer).expect("the peer is up").received;
                assert!(bytes == message(*received), "message {received} is missing or damaged");
                *received += 1;
            }
            Event::Writable { peer } => self.send(peer, 0),
            Event::Tick { .. } | Event::ConnectFailed { .. } => {}
        }
    }
}

fn id(node: usize) -> NodeId {
    NodeId::new(node as u64 + 1).unwrap()
}

struct World {
    net: SimNet,
    nodes: [Arc<Node>; NODES],
}

impl World {
    fn new(seed: u64) -> Self {
        let net = SimNet::new(seed, SimConfig { delay_max_us: 20_000, ..SimConfig::default() });
        let nodes = std::array::from_fn(|node| {
            let fabric = RelayedFabric::new(net.add_node(FabricConfig::new(id(node))), &Registry::new());
            Arc::new(Node { fabric, connections: Mutex::default() })
        });
        let contact = |node: usize| Contact { address: nodes[node].fabric.address(), is_client: node >= 2 };
        for node in &nodes {
            node.fabric.set_members((0..NODES).map(|other| (id(other), contact(other))).collect());
            node.fabric.start(Arc::clone(node) as _).unwrap();
        }
        Self { net, nodes }
    }

    fn pairs() -> impl Iterator<Item = (usize, usize)> {
        (0..NODES)
            .flat_map(|one| (0..NODES).map(move |other| (one, other)))
            .filter(|(one, other)| one != other)
    }

    /// Runs for a time, in which every node keeps dialing all others.
    fn run(&self, ms: u64) {
        for _ in 0..ms.div_ceil(100) {
            for (one, other) in Self::pairs().filter(|(one, other)| !self.nodes[*one].is_up(*other)) {
                self.nodes[one].fabric.connect(&self.nodes[other].fabric.address()).unwrap();
            }
            self.net.run_for(Duration::from_millis(ms.min(100)));
        }
    }

    fn cut(&self, one: usize, other: usize) {
        self.net.partition(&[id(one)], &[id(other)]);
    }

    fn send_between_all(&self, messages: usize) {
        for (one, other) in Self::pairs() {
            self.nodes[one].send(id(other), messages);
        }
    }

    /// Checks that several windows of messages get from every node to every other.
    fn assert_all_connected(&self) {
        self.send_between_all(40);
        self.run(2_000);
        for (one, other) in Self::pairs() {
            let wanted = self.nodes[one].connections.lock()[&id(other)].wanted;
            assert!(wanted >= 40);
            assert_eq!(self.nodes[other].connections.lock()[&id(one)].received, wanted);
        }
    }
}

#[test]
fn tunnels_deliver_in_order_or_go_down_under_random_faults_and_yield_to_direct_connections() {
    for seed in 0..crate::sample_size(20, 2_000) {
        println!("seed {seed}");
        let world = World::new(seed);
        let mut random = Random::new(seed);
        let pairs: Vec<_> = World::pairs().collect();
        world.cut(2, 3);
        for _ in 0..40 {
            world.send_between_all(3);
            let (one, other) = pairs[random.below(pairs.len() as u64) as usize];
            match random.below(3) {
                0 => world.cut(one, other),
                1 => world.net.heal_between(&[id(one)], &[id(other)]),
                _ => world.nodes[one].fabric.disconnect(id(other)),
            }
            let ms_max = if random.flip() { 30 } else { 3_000 };
            world.run(random.below(ms_max));
        }
        // Only node 0 can relay for node 3.
        world.net.heal();
        world.cut(2, 3);
        world.cut(1, 3);
        world.run(3 * TUNNEL_REDIAL_MS);
        world.assert_all_connected();
        assert_eq!(world.nodes.each_ref().map(|node| node.tunnels()), [0, 1, 1, 2]);
        world.net.heal();
        world.run(2 * TUNNEL_REDIAL_MS);
        assert!(world.nodes.iter().all(|node| node.tunnels() == 0));
    }
}

#[test]
fn tunnel_ends_with_its_other_end() {
    let world = World::new(1);
    world.cut(2, 3);
    world.run(2_000);
    assert!(world.nodes[2].is_up(3));
    world.net.crash(id(3));
    world.net.run_for(Duration::from_secs(1));
    assert!(!world.nodes[2].is_up(3));
}

#[test]
fn client_is_no_relay() {
    let world = World::new(1);
    world.cut(0, 1);
    world.cut(0, 3);
    world.run(10_000);
    assert!(!world.nodes[0].is_up(1) && !world.nodes[0].is_up(3));
}

#[test]
fn frames_have_their_documented_encoding_and_invalid_ones_have_no_effect() {
    let header = Header { from: id(2), to: id(3), lane: 1, serial: 7, kind: Kind::Data { is_last: true } };
    let frame = header.encode(b"x");
    assert_eq!(frame, [0xff, 3, 4, 1, 7, 2, 1, b'x']);

    let mut tunnels = Tunnels::new(id(0), Lane::MAIN);
    tunnels.set_members([(id(2), Contact { address: String::new(), is_client: true })].into());
    assert!(tunnels.on_frame(Nanos::ZERO, id(2), &frame[..5]).is_err());
    assert!(tunnels.on_frame(Nanos::ZERO, id(1), &frame).is_err(), "the sender is forged");
    let missing_lane = Header { to: id(0), kind: Kind::Open, ..header };
    assert_eq!(tunnels.on_frame(Nanos::ZERO, id(1), &missing_lane.encode(&[])), Ok(()));
    assert!(tunnels.effects.is_empty());
}
