//! Randomized fault injection on the simulated fabric. Under any mix of partitions, pauses, crashes and
//! restarts, each node's event log must be valid, and all nodes must be able to reconnect afterwards.
//! `SCIFS_SEED=N` runs a single seed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use scifs_tests::conformance::harness::filled;
use scifs_tests::conformance::recorder::{Recorded, Recorder};
use scifs_tests::conformance::signal::Signal;
use scios::NodeId;
use scios::verbs::sim::{SimConfig, SimFabric, SimNet};
use scios::verbs::{Fabric, FabricConfig};

const ACTIONS: u64 = 400;
const NODES: u64 = 5;

/// A xorshift PRNG, separate from the simulator's so that it does not perturb the simulation.
struct Rng(u64);

impl Rng {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % bound
    }
}

struct Member {
    fabric: Arc<SimFabric>,
    recorder: Arc<Recorder>,
    sent: BTreeMap<NodeId, u64>,
}

impl Member {
    fn start(fabric: Arc<SimFabric>) -> Self {
        let recorder = Arc::new(Recorder::new(Arc::new(Signal::default())));
        fabric.start(recorder.clone()).expect("start");
        Self { fabric, recorder, sent: BTreeMap::new() }
    }

    fn send(&mut self, to: NodeId, bytes: usize) {
        let sent = self.sent.entry(to).or_default();
        let head = [&b"n"[..], &sent.to_le_bytes()].concat();
        if self.fabric.send(to, &head, &[filled(&vec![*sent as u8; bytes])]).is_ok() {
            *sent += 1;
        }
    }
}

struct Chaos {
    net: SimNet,
    rng: Rng,
    members: Vec<Member>,
    dead: Vec<Arc<Recorder>>,
    next_id: u64,
}

impl Chaos {
    fn new(seed: u64) -> Self {
        let crash_resets = seed.is_multiple_of(2);
        let config = if seed.is_multiple_of(3) { SimConfig::default() } else { SimConfig::unreliable() };
        let net = SimNet::new(seed, SimConfig { crash_resets, ..config });
        let mut chaos =
            Self { net, rng: Rng(seed | 1 << 40), members: Vec::new(), dead: Vec::new(), next_id: 1 };
        for _ in 0..NODES {
            let config = chaos.config();
            chaos.members.push(Member::start(chaos.net.add_node(config)));
        }
        chaos
    }

    fn config(&mut self) -> FabricConfig {
        let id = NodeId::new(self.next_id).expect("IDs start at 1");
        self.next_id += 1;
        FabricConfig::new(id)
    }

    fn any(&mut self) -> (usize, NodeId) {
        let at = self.rng.below(NODES) as usize;
        (at, self.members[at].fabric.id())
    }

    fn act(&mut self) {
        let ((at, id), (other, peer)) = (self.any(), self.any());
        match self.rng.below(40) {
            0..6 => self.connect(at, other),
            6..26 => {
                let bytes = self.rng.below(60_000) as usize;
                self.members[at].send(peer, bytes);
            }
            26 => self.members[at].fabric.disconnect(peer),
            27 => self.net.partition(&[id], &[peer]),
            28 => self.net.partition_one_way(&[id], &[peer]),
            29 => self.net.heal(),
            30 => self.net.pause(id),
            31 | 32 => self.net.resume(id),
            33 if self.rng.below(3) == 0 => self.restart(at, id),
            34 => self.net.jump_clock(id, Duration::from_millis(200)),
            _ => {
                let ms = 1 << self.rng.below(11);
                self.net.run_for(Duration::from_millis(ms));
            }
        }
    }

    fn connect(&mut self, from: usize, to: usize) {
        let address = self.members[to].fabric.address();
        self.members[from].fabric.connect(&address).expect("connect");
    }

    fn restart(&mut self, at: usize, id: NodeId) {
        let config = self.config();
        let member = Member::start(self.net.restart(id, config));
        self.dead.push(std::mem::replace(&mut self.members[at], member).recorder);
    }

    /// Clears all faults and checks that every pair of nodes can connect and exchange messages.
    fn converges(&mut self) {
        self.net.heal();
        for member in &self.members {
            self.net.resume(member.fabric.id());
        }
        self.net.run_for(Duration::from_secs(12));
        for (from, to) in pairs() {
            self.connect(from, to);
        }
        self.net.run_for(Duration::from_secs(12));
        for (from, to) in pairs() {
            let id = self.members[from].fabric.id();
            let peer = self.members[to].fabric.id();
            self.members[from].fabric.send(peer, b"after all", &[]).unwrap_or_else(|error| {
                panic!("{id} cannot send to {peer}: {error}; events: {:?}", self.members[from].recorder)
            });
        }
        self.net.run_for(Duration::from_secs(5));
        for (from, to) in pairs() {
            let expected =
                Recorded::Message { peer: self.members[from].fabric.id(), bytes: b"after all".to_vec() };
            assert_eq!(self.members[to].recorder.count(|event| *event == expected), 1);
        }
    }
}

fn pairs() -> impl Iterator<Item = (usize, usize)> {
    let all = 0..NODES as usize;
    all.clone().flat_map(move |a| all.clone().map(move |b| (a, b))).filter(|(a, b)| a != b)
}

/// Checks that sequence numbers are consecutive within each connection.
fn assert_no_gaps(log: &[Recorded]) {
    let mut last: BTreeMap<NodeId, u64> = BTreeMap::new();
    for event in log {
        match event {
            Recorded::Up { peer, .. } => {
                last.remove(peer);
            }
            Recorded::Message { peer, bytes } if bytes.first() == Some(&b'n') => {
                let n = u64::from_le_bytes(bytes[1..9].try_into().expect("eight bytes"));
                assert!(bytes[9..].iter().all(|byte| *byte == n as u8), "message {n} of {peer} is torn");
                if let Some(last) = last.insert(*peer, n) {
                    assert_eq!(n, last + 1, "sequence gap in messages from {peer}");
                }
            }
            _ => {}
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
struct Summary {
    trace_digest: u64,
    events: u64,
    /// The messages that were sent during the faults, and have arrived.
    messages: usize,
    disconnects: usize,
}

fn run(seed: u64) -> Summary {
    let mut chaos = Chaos::new(seed);
    for _ in 0..ACTIONS {
        chaos.act();
    }
    chaos.converges();
    let mut messages = 0;
    let mut disconnects = 0;
    let live_recorders = chaos.members.iter().map(|member| &member.recorder);
    for recorder in live_recorders.chain(&chaos.dead) {
        recorder.check_invariants().unwrap_or_else(|what| panic!("{what}; saw {recorder:?}"));
        recorder.with(assert_no_gaps);
        messages += recorder
            .count(|event| matches!(event, Recorded::Message { bytes, .. } if bytes.starts_with(b"n")));
        disconnects += recorder.count(|event| matches!(event, Recorded::Down { .. }));
    }
    Summary { trace_digest: chaos.net.trace_digest(), events: chaos.net.events(), messages, disconnects }
}

#[test]
fn event_logs_stay_valid_under_random_faults() {
    let one = std::env::var("SCIFS_SEED").ok().map(|seed| seed.parse().expect("SCIFS_SEED is a number"));
    let seeds = one.map_or(1..=scios::sample_size(40, 300), |seed: u64| seed..=seed);
    let mut eventful_runs = 0;
    for seed in seeds.clone() {
        let Ok(summary) = std::panic::catch_unwind(|| run(seed)) else {
            panic!(
                "seed {seed} failed; reproduce with: SCIFS_SEED={seed} cargo test -p scifs-tests under_random_faults"
            );
        };
        eventful_runs += usize::from(summary.messages > 0 && summary.disconnects > 0);
    }
    let is_reached = eventful_runs > seeds.count() / 2;
    assert!(is_reached || one.is_some(), "only {eventful_runs} runs had both messages and disconnects");
}

#[test]
fn random_faults_are_deterministic_per_seed() {
    for seed in 1..=scios::sample_size(6, 19) {
        assert_eq!(run(seed), run(seed));
    }
}
