//! Stress tests of the shared heap on three real nodes. The workers are in `src/bin/mutator.rs`.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use scifs_harness::{Cluster, binary};
use scifs_tests::model::random::Random;
use scifs_tests::shared::subprocess::Worker;
use scios::sample_size;
use serde::de::DeserializeOwned;
use serde_json::Value;

const NODES: usize = 3;
/// Bounds the longest request on a loaded machine.
const TIMEOUT: Duration = Duration::from_secs(600);
const KILLS_MAX: usize = 1000;

struct Fixture {
    /// One for each node. They are dropped before the cluster.
    workers: Vec<Worker>,
    cluster: Cluster,
    random: Random,
}

fn receive<T: DeserializeOwned>(worker: &mut Worker) -> T {
    let reply = worker.recv(Instant::now() + TIMEOUT).unwrap();
    serde_json::from_str(&reply).unwrap_or_else(|_| panic!("{reply}"))
}

impl Fixture {
    fn new() -> Self {
        let seed =
            std::env::var("SCIFS_SEED").map_or(std::process::id().into(), |seed| seed.parse().unwrap());
        println!("SCIFS_SEED={seed}");
        // These daemons keep all CPUs busy, and with priority would starve the tests that run beside them.
        let cluster = Cluster::with_options(NODES, "memory=256M,realtime=off");
        std::fs::write(cluster.path(0, "board"), [0; 8192]).unwrap();
        let mut fixture = Self { workers: Vec::new(), cluster, random: Random::new(seed) };
        fixture.workers = (0..NODES).map(|node| fixture.spawn(node)).collect();
        fixture
    }

    fn spawn(&mut self, node: usize) -> Worker {
        let seed = self.random.below(u64::MAX);
        let arguments =
            [self.cluster.mountpoint(node).display().to_string(), node.to_string(), seed.to_string()];
        Worker::spawn(&binary("mutator").unwrap(), &arguments).unwrap()
    }

    fn ask<T: DeserializeOwned>(&mut self, node: usize, request: &str) -> T {
        self.workers[node].send(request);
        receive(&mut self.workers[node])
    }

    fn ask_all<T: DeserializeOwned>(&mut self, request: &str) -> Vec<T> {
        for worker in &mut self.workers {
            worker.send(request);
        }
        self.workers.iter_mut().map(receive).collect()
    }

    /// Runs `scifs heap COMMAND`, which must succeed.
    fn heap(&self, command: &str) -> Value {
        let path = self.cluster.path(0, "heap").display().to_string();
        self.cluster.sandbox().json(&["heap", command, &path])
    }

    /// Waits until every activity of every worker has made progress, and returns the deaths they were told
    /// of.
    fn await_progress(&mut self) -> u64 {
        let before = self.ask_all::<[u64; 5]>("progress");
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let now = self.ask_all::<[u64; 5]>("progress");
            if now.iter().zip(&before).all(|(now, before)| (0..4).all(|index| now[index] > before[index])) {
                return now.iter().map(|counts| counts[4]).sum();
            }
            assert!(Instant::now() < deadline, "a survivor is stuck: {before:?} {now:?}");
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

/// A node, the index of one of its references, and the target.
type Edge = (u64, u64, u64);

/// Returns the nodes and edges that are reachable from node 1.
fn reachable(edges: &BTreeSet<Edge>) -> (BTreeSet<u64>, BTreeSet<Edge>) {
    let mut nodes = BTreeSet::from([1]);
    let mut stack = vec![1];
    let mut used = BTreeSet::new();
    while let Some(node) = stack.pop() {
        for edge in edges.range((node, 0, 0)..=(node, u64::MAX, u64::MAX)) {
            used.insert(*edge);
            stack.extend(nodes.insert(edge.2).then_some(edge.2));
        }
    }
    (nodes, used)
}

#[test]
fn graph_mutated_from_three_nodes_during_collections_matches_its_model() {
    let mut fixture = Fixture::new();
    let mut operations = 0;
    let mut garbage_edges = 0;
    for round in 0..sample_size(4, 60) {
        operations += fixture.ask_all::<u64>("mutate 15").iter().sum::<u64>();
        let model: BTreeSet<_> = fixture.ask_all::<Vec<Edge>>("model").into_iter().flatten().collect();
        let (nodes, edges) = reachable(&model);
        let cycle: Value = fixture.ask(round % NODES, "collect");
        assert_eq!(cycle["live_objects"], nodes.len(), "round {round}");
        assert!(fixture.ask::<BTreeSet<Edge>>((round + 1) % NODES, "graph") == edges, "round {round}");
        assert_eq!(fixture.heap("check")["reachable_objects"], nodes.len());
        garbage_edges = model.len() - edges.len();
    }
    println!("{operations} operations, {} collections", fixture.heap("stat")["collections"]);
    assert!(garbage_edges > 0);
}

#[test]
fn many_times_the_heap_size_passes_through_it_and_the_memory_is_returned() {
    let mut fixture = Fixture::new();
    let count: u64 = sample_size(4_500_000, 100_000_002);
    fixture.ask_all::<()>(&format!("flood {}", count / NODES as u64));
    assert_eq!(fixture.ask::<Value>(0, "collect")["live_objects"], 0);
    let stat = fixture.heap("stat");
    println!("{count} typed and as many manual allocations, {} collections", stat["collections"]);
    assert_eq!((&stat["objects"], &fixture.heap("check")["ok"]), (&0.into(), &true.into()));
    let pages = |node| fixture.cluster.status(node)["memory"]["segments_bytes"].as_u64().unwrap();
    let deadline = Instant::now() + Duration::from_secs(60);
    while (0..NODES).map(pages).sum::<u64>() > 16 << 20 {
        assert!(Instant::now() < deadline, "the memory was not returned: {stat}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn survivors_continue_while_processes_are_killed_as_they_allocate_lock_and_collect() {
    let mut fixture = Fixture::new();
    fixture.ask_all::<()>("start");
    let mut kills = 0;
    let mut deaths_reported = 0;
    while kills < sample_size(60, 1000) || deaths_reported == 0 {
        assert!(kills < KILLS_MAX, "none of {kills} victims has died while it held the mutex");
        kills += 1;
        let mut victim = fixture.spawn(kills % NODES);
        victim.send("start");
        // Some die while they open the heap or attach to the collector.
        if kills % 8 != 0 {
            receive::<()>(&mut victim);
        }
        std::thread::sleep(Duration::from_micros(fixture.random.below(40_000)));
        assert!(victim.kill_and_wait(Instant::now() + TIMEOUT));
        assert!(!victim.recv(Instant::now() + TIMEOUT).is_ok_and(|reply| reply.starts_with("failed")));
        if kills % 20 == 0 {
            deaths_reported = fixture.await_progress();
            assert_eq!(fixture.heap("check")["ok"], true);
        }
    }
    assert_eq!(fixture.ask_all::<bool>("stop"), [true; NODES]);
    let live = fixture.ask::<Value>(0, "collect")["live_objects"].clone();
    assert_eq!(fixture.heap("check")["reachable_objects"], live);
    println!("{kills} kills, {deaths_reported} reported to survivors by the mutex: {}", fixture.heap("stat"));
}
