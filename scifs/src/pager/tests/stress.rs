//! Stress tests in which many threads on several nodes contend for a few pages.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::RwLock;
use scios::limits::PAGE_BYTES;

use super::cluster::{Cluster, ClusterOptions, Node, eventually};
use super::oracle::CounterOracle;
use crate::namespace::{Layout, Piece};

/// A seeded xorshift generator, which makes each thread's operations reproducible.
struct Random(u64);

impl Random {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % bound
    }
}

const PAGES: u32 = 4;
const INODE: u64 = 9;

/// The oracles for all counters. Each page starts with a counter that is incremented through mappings,
/// followed by one counter per thread that is updated with writes. Any thread may read any counter.
struct Counters {
    stored: Vec<CounterOracle>,
    written: Vec<Vec<CounterOracle>>,
}

impl Counters {
    fn new(threads: usize) -> Self {
        let numbers = |count: usize| (0..count).map(|_| CounterOracle::default()).collect::<Vec<_>>();
        Self { stored: numbers(PAGES as usize), written: (0..PAGES).map(|_| numbers(threads)).collect() }
    }

    fn step(&self, node: &Node, thread: usize, random: &mut Random) {
        let page = random.below(u64::from(PAGES)) as u32;
        let at = u64::from(page) * PAGE_BYTES as u64;
        let other = random.below(self.written[0].len() as u64) as usize;
        let stored = &self.stored[page as usize];
        let written = &self.written[page as usize];
        let number = |bytes: Vec<u8>| u64::from_le_bytes(bytes.try_into().unwrap());
        match random.below(6) {
            0 => stored.increment(|| {
                node.increment(INODE, page);
            }),
            1 => {
                stored.check_read("load", || node.load(INODE, page));
            }
            2 => {
                stored.check_read("read", || number(node.read(INODE, at, 8).unwrap()));
            }
            3 => {
                let next = written[thread].total() + 1;
                let offset = at + 8 * (thread as u64 + 1);
                written[thread].increment(|| node.write(INODE, offset, &next.to_le_bytes()).unwrap());
            }
            4 => {
                let offset = at + 8 * (other as u64 + 1);
                written[other].check_read("read of a per-thread counter", || {
                    number(node.read(INODE, offset, 8).unwrap())
                });
            }
            _ => node.kernel.shrink(INODE, page),
        }
    }

    fn check(&self, cluster: &Cluster) {
        for node in &cluster.nodes {
            for page in 0..PAGES {
                let stored = &self.stored[page as usize];
                assert_eq!(node.load(INODE, page), stored.total(), "page {page} at the end");
            }
        }
    }
}

fn hammer(cluster: &Cluster, threads: usize, duration: Duration, seed: u64) -> Counters {
    hammer_with(cluster, threads, duration, seed, || false)
}

/// Runs the workload while calling `disturb` repeatedly, until it returns false or the time is up.
fn hammer_with(
    cluster: &Cluster,
    threads: usize,
    duration: Duration,
    seed: u64,
    mut disturb: impl FnMut() -> bool + Send,
) -> Counters {
    let counters = Counters::new(threads * cluster.nodes.len());
    let deadline = Instant::now() + duration;
    std::thread::scope(|scope| {
        scope.spawn(move || while Instant::now() < deadline && disturb() {});
        for (n, node) in cluster.nodes.iter().enumerate() {
            for t in 0..threads {
                let counters = &counters;
                let thread = n * threads + t;
                scope.spawn(move || {
                    let mut random = Random(seed * 1_000 + thread as u64 + 1);
                    // Timing affects only the number of steps, not the checks.
                    while Instant::now() < deadline {
                        counters.step(node, thread, &mut random);
                    }
                });
            }
        }
    });
    counters
}

/// Most of these pages enter the page cache through prefill.
#[test]
fn sequential_loads_are_never_stale() {
    const FILE_PAGES: u32 = 48;
    let cluster = Cluster::new(&ClusterOptions::default());
    let a = &cluster.nodes[0];
    let b = &cluster.nodes[1];
    a.open(INODE);
    b.file(INODE).cached_size().update(1, u64::from(FILE_PAGES) * PAGE_BYTES as u64);
    let numbers: Vec<CounterOracle> = (0..FILE_PAGES).map(|_| CounterOracle::default()).collect();
    let deadline = Instant::now() + Duration::from_secs(8);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut random = Random(7);
            while Instant::now() < deadline {
                let page = random.below(u64::from(FILE_PAGES)) as u32;
                numbers[page as usize].increment(|| {
                    a.increment(INODE, page);
                });
            }
        });
        for _ in 0..2 {
            scope.spawn(|| {
                while Instant::now() < deadline {
                    for page in 0..FILE_PAGES {
                        numbers[page as usize].check_read("load", || b.load(INODE, page));
                    }
                }
            });
        }
    });
    for (page, number) in (0..).zip(&numbers) {
        assert_eq!(b.load(INODE, page), number.total(), "page {page} at the end");
    }
}

#[test]
fn no_stale_data_on_two_nodes() {
    let cluster = Cluster::new(&ClusterOptions::default());
    for node in &cluster.nodes {
        node.open(INODE);
    }
    hammer(&cluster, 3, Duration::from_secs(8), 1).check(&cluster);
}

#[test]
fn no_stale_data_on_four_nodes_with_one_worker_each() {
    let options = ClusterOptions { nodes: 4, workers: 1, ..ClusterOptions::default() };
    let cluster = Cluster::new(&options);
    for node in &cluster.nodes {
        node.open(INODE);
    }
    hammer(&cluster, 2, Duration::from_secs(8), 2).check(&cluster);
}

#[test]
fn two_writers_of_one_page_both_make_progress() {
    let cluster = Cluster::new(&ClusterOptions::default());
    for node in &cluster.nodes {
        node.open(INODE);
    }
    // The ratio depends on the scheduler, but neither writer may starve while the other keeps running.
    const ENOUGH: u64 = 100;
    let counts = [AtomicU64::new(0), AtomicU64::new(0)];
    let deadline = Instant::now() + super::kernel::TIMEOUT;
    let get = |count: &AtomicU64| count.load(Ordering::SeqCst);
    std::thread::scope(|scope| {
        for (node, own) in cluster.nodes.iter().zip(&counts) {
            let all = &counts;
            scope.spawn(move || {
                while all.iter().any(|count| get(count) < ENOUGH) && Instant::now() < deadline {
                    node.increment(INODE, 0);
                    own.fetch_add(1, Ordering::SeqCst);
                }
            });
        }
    });
    assert_eq!(cluster.nodes[0].load(INODE, 0), counts.iter().map(get).sum::<u64>());
    assert!(counts.iter().all(|count| get(count) >= ENOUGH), "a writer starved: {counts:?}");
}

#[test]
fn no_stale_data_while_connections_break() {
    let cluster = Cluster::new(&ClusterOptions { nodes: 3, ..ClusterOptions::default() });
    for node in &cluster.nodes {
        node.open(INODE);
    }
    let a = &cluster.nodes[0];
    let b = &cluster.nodes[1];
    let before = cluster.departures();
    let breaks = || {
        let epoch = cluster.departures();
        eventually("the connection is broken", || {
            // Retry, because the nodes may not have reconnected since the last disconnect.
            a.break_lanes(b.id);
            cluster.departures() > epoch
        });
        eventually("all nodes see the new epoch", || {
            cluster.nodes.iter().all(|node| node.pager.epoch() > epoch)
        });
        true
    };
    hammer_with(&cluster, 2, Duration::from_secs(12), 3, breaks).check(&cluster);
    assert!(cluster.departures() > before, "no connection broke");
}

/// Exceeds the memory budget of the reading node.
const PRESSURE_PAGES: u64 = 1_500;

#[test]
fn no_stale_data_under_memory_pressure() {
    let mut cluster = Cluster::new(&ClusterOptions::default());
    cluster.add(&ClusterOptions { memory_bytes: 4 << 20, ..ClusterOptions::default() });
    for node in &cluster.nodes {
        node.open(INODE);
    }
    // The third node keeps reading pages homed on the first, so it must evict continuously.
    let a = &cluster.nodes[0];
    let c = &cluster.nodes[2];
    for page in 0..PRESSURE_PAGES {
        a.write(8, page * PAGE_BYTES as u64, &[1]).unwrap();
    }
    let mut page = 0;
    let mut fill = || {
        page = (page + 1) % PRESSURE_PAGES;
        c.read(8, page * PAGE_BYTES as u64, 1) == Ok(vec![1])
    };
    assert!((0..PRESSURE_PAGES).all(|_| fill()));
    let kept = c.file(8).memory().resident_pages();
    assert!(kept < PRESSURE_PAGES, "the test caused no memory pressure");
    hammer_with(&cluster, 2, Duration::from_secs(12), 4, fill).check(&cluster);
}

#[test]
fn truncated_data_never_reappears() {
    let cluster = Cluster::new(&ClusterOptions { nodes: 3, ..ClusterOptions::default() });
    // For each page, the newest generation that all nodes have applied. Writers store this value in the page,
    // but never during a truncation.
    let generations: [AtomicU64; 3] = Default::default();
    let gate = RwLock::new(());
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for (n, node) in cluster.nodes.iter().enumerate() {
            let generations = &generations;
            let gate = &gate;
            let stop = &stop;
            scope.spawn(move || {
                let mut random = Random(n as u64 + 77);
                while !stop.load(Ordering::SeqCst) {
                    let page = random.below(3);
                    let at = page * PAGE_BYTES as u64;
                    let applied = &generations[page as usize];
                    let min = applied.load(Ordering::SeqCst);
                    let seen = u64::from_le_bytes(node.read(INODE, at, 8).unwrap().try_into().unwrap());
                    assert!(seen == 0 || seen >= min, "page {page}: saw {seen} in generation {min}");
                    let _no_truncation = gate.read();
                    node.write(INODE, at, &applied.load(Ordering::SeqCst).to_le_bytes()).unwrap();
                }
            });
        }
        let mut first = Piece { first_page: 0, generation: 0 };
        for generation in 1..150 {
            let from = generation % 3;
            let piece = Piece { first_page: from, generation };
            first = if from == 0 { piece } else { first };
            let layout = if from == 0 { Layout::new(&[piece]) } else { Layout::new(&[first, piece]) };
            // Page 1 was truncated earlier and must not return to an older generation.
            let layout =
                if from == 2 { Layout::new(&[first, Piece { first_page: 1, generation }]) } else { layout };
            let _exclusive = gate.write();
            for node in &cluster.nodes {
                node.pager.apply_layout(&node.file(INODE), &layout, 0, 0);
            }
            let applied = generations.iter().skip(from.min(1) as usize);
            for applied in applied {
                applied.store(u64::from(generation), Ordering::SeqCst);
            }
        }
        stop.store(true, Ordering::SeqCst);
    });
}
