//! Concurrent size changes from several nodes must be serializable.
//!
//! If a truncate interleaved with an extending write, truncated bytes could reappear, newer bytes could be
//! lost, or the final size could match no serial order.

use std::fs::{File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::sync::Barrier;

use rustix::fs::{FallocateFlags, fallocate};
use scifs_harness::Cluster;

use super::map::{Map, PAGE};
use super::process::{Spawn, TIMEOUT, value};

const ROUNDS: usize = 60;

/// The file size at the start of each round. EOF lies inside the third page.
const INITIAL_SIZE: usize = 2 * PAGE + 1_500;

/// The size to which each round finally extends the file, to expose stale data beyond EOF.
const EXTENDED_SIZE: usize = 6 * PAGE;

#[derive(Clone, Copy, Debug)]
enum Change {
    Resize(usize),
    Write { at: usize, bytes: usize },
    Append { bytes: usize },
    Allocate(usize),
}

impl Change {
    /// Applies the change to an in-memory model of the file.
    fn apply_to_model(self, file: &mut Vec<u8>, fill: u8) {
        match self {
            Self::Resize(size) => file.resize(size, 0),
            Self::Write { at, bytes } => {
                file.resize(file.len().max(at + bytes), 0);
                file[at..at + bytes].fill(fill);
            }
            Self::Append { bytes } => file.resize(file.len() + bytes, fill),
            Self::Allocate(size) => file.resize(file.len().max(size), 0),
        }
    }

    fn apply(self, file: &File, log: &mut File, fill: u8) {
        match self {
            Self::Resize(size) => file.set_len(size as u64).unwrap(),
            Self::Write { at, bytes } => file.write_all_at(&vec![fill; bytes], at as u64).unwrap(),
            Self::Append { bytes } => log.write_all(&vec![fill; bytes]).unwrap(),
            Self::Allocate(size) => fallocate(file, FallocateFlags::empty(), 0, size as u64).unwrap(),
        }
    }
}

/// One node's descriptors and mapping of the file.
struct Client {
    file: File,
    log: File,
    map: Map,
    fill: u8,
}

impl Client {
    fn new(cluster: &Cluster, node: usize) -> Self {
        let file = cluster.open(node, "file");
        let log = OpenOptions::new().append(true).open(cluster.path(node, "file")).unwrap();
        file.set_len(EXTENDED_SIZE as u64).unwrap();
        Self { map: Map::new(&file, EXTENDED_SIZE), file, log, fill: b'1' + node as u8 }
    }
}

/// A deterministic random number generator.
struct Rng(u64);

impl Rng {
    fn below(&mut self, end: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) as usize % end
    }
}

fn permutations(items: &[usize]) -> Vec<Vec<usize>> {
    if items.is_empty() {
        return vec![Vec::new()];
    }
    let starting_with = |first: &usize| {
        let rest: Vec<usize> = items.iter().copied().filter(|other| other != first).collect();
        permutations(&rest).into_iter().map(|rest| [vec![*first], rest].concat()).collect::<Vec<_>>()
    };
    items.iter().flat_map(starting_with).collect()
}

/// Run-length encodes `bytes` for failure messages.
fn run_lengths(bytes: &[u8]) -> Vec<(char, usize)> {
    bytes.chunk_by(|a, b| a == b).map(|run| (char::from(run[0]), run.len())).collect()
}

/// Makes one change per node concurrently and checks that the result matches some serial order.
fn check_serializable(nodes: usize, seed: u64, changes: impl Fn(&mut Rng) -> Vec<Change>) {
    let cluster = Cluster::new(nodes);
    let mut clients: Vec<_> = (0..nodes).map(|node| Client::new(&cluster, node)).collect();
    let mut rng = Rng(seed);
    for round in 0..ROUNDS {
        let changes = changes(&mut rng);
        let before = reset(&clients);
        let start = Barrier::new(changes.len());
        std::thread::scope(|scope| {
            for (client, change) in clients.iter_mut().zip(&changes) {
                let start = &start;
                scope.spawn(move || {
                    start.wait();
                    change.apply(&client.file, &mut client.log, client.fill);
                });
            }
        });
        let size = clients[round % nodes].file.metadata().unwrap().len() as usize;
        clients[(round + 1) % nodes].file.set_len(EXTENDED_SIZE as u64).unwrap();
        let mut contents = vec![0xFF; EXTENDED_SIZE];
        clients[(round + 2) % nodes].file.read_exact_at(&mut contents, 0).unwrap();
        let numbers: Vec<usize> = (0..changes.len()).collect();
        let serializable = permutations(&numbers).into_iter().any(|order| {
            let mut file = before.clone();
            for n in order {
                changes[n].apply_to_model(&mut file, clients[n].fill);
            }
            let right_size = file.len() == size;
            file.resize(EXTENDED_SIZE, 0);
            right_size && file == contents
        });
        assert!(
            serializable,
            "round {round}: {changes:?} gave size {size} and extended contents {:?}",
            run_lengths(&contents)
        );
    }
}

/// Restores and returns the initial contents. Each node dirties one page through its mapping, so that the
/// changes have to invalidate its page cache.
fn reset(clients: &[Client]) -> Vec<u8> {
    let mut file = vec![b'a'; INITIAL_SIZE];
    clients[0].file.set_len(0).unwrap();
    clients[0].file.write_all_at(&file, 0).unwrap();
    for (node, client) in clients.iter().enumerate() {
        let at = node * PAGE + 100;
        client.map.store(at, &[b'm'; 8]);
        file[at..at + 8].fill(b'm');
    }
    file
}

#[test]
fn extending_write_and_truncate_are_serializable() {
    check_serializable(2, 1, |rng| {
        let write =
            Change::Write { at: INITIAL_SIZE - 500 + rng.below(5_000), bytes: 501 + rng.below(5_000) };
        vec![Change::Resize(rng.below(INITIAL_SIZE)), write]
    });
}

#[test]
fn append_truncate_and_write_are_serializable() {
    check_serializable(3, 2, |rng| {
        let write = Change::Write { at: INITIAL_SIZE + rng.below(3_000), bytes: 1 + rng.below(3_000) };
        vec![Change::Append { bytes: 1 + rng.below(5_000) }, Change::Resize(rng.below(INITIAL_SIZE)), write]
    });
}

/// The write starts below EOF, but a concurrent truncate may move EOF below it.
#[test]
fn write_racing_with_truncate_leaves_no_data_beyond_eof() {
    check_serializable(2, 3, |rng| {
        let size = 1 + rng.below(INITIAL_SIZE - 1);
        let at = rng.below(INITIAL_SIZE - 600);
        vec![Change::Resize(size), Change::Write { at, bytes: 1 + rng.below(600) }]
    });
}

/// Each node may need a page from another node's page cache, which cannot be invalidated until that node's
/// own truncate has finished.
#[test]
fn concurrent_truncates_and_extension_do_not_deadlock() {
    check_serializable(3, 4, |rng| {
        let longer = INITIAL_SIZE + rng.below(PAGE);
        let last = [Change::Resize(longer), Change::Allocate(longer), Change::Append { bytes: 700 }];
        vec![
            Change::Resize(1 + rng.below(INITIAL_SIZE - 1)),
            Change::Resize(1 + rng.below(INITIAL_SIZE - 1)),
            last[rng.below(3)],
        ]
    });
}

/// Models a common startup pattern: one process extends a file while others poll its size and map it.
fn check_growth_is_mappable(from_pages: usize) {
    let cluster = Cluster::new(2);
    let file = cluster.open(0, "file");
    file.set_len((from_pages * PAGE) as u64).unwrap();
    let end = from_pages + 300;
    let mut processes = [0, 1].map(|node| cluster.spawn(node));
    for process in &mut processes {
        process.open("file");
        process.send(&format!("follow_growth file {end}"));
    }
    for pages in from_pages + 1..=end {
        file.set_len((pages * PAGE) as u64).unwrap();
    }
    for process in &mut processes {
        assert_eq!(process.recv(TIMEOUT), value(end));
    }
}

#[test]
fn observed_size_is_fully_mappable() {
    check_growth_is_mappable(0);
}

/// The daemon uses a different mechanism to extend the kernel's size of a very large file.
#[test]
fn observed_size_is_fully_mappable_in_a_multi_gigabyte_file() {
    check_growth_is_mappable((3 << 30) / PAGE);
}

/// A truncate waits for page cache invalidation on all nodes, and that invalidation blocks while a local
/// process truncates the same file.
#[test]
fn concurrent_truncates_of_two_files_do_not_deadlock() {
    let cluster = Cluster::new(2);
    std::thread::scope(|scope| {
        for (node, name) in [(0, "one"), (0, "two"), (1, "one"), (1, "two")] {
            let file = cluster.open(node, name);
            scope.spawn(move || {
                file.set_len(EXTENDED_SIZE as u64).unwrap();
                let map = Map::new(&file, EXTENDED_SIZE);
                for _ in 0..ROUNDS {
                    map.try_store(3 * PAGE, b"dirty page");
                    file.set_len(100).unwrap();
                    file.set_len(EXTENDED_SIZE as u64).unwrap();
                }
            });
        }
    });
}

#[test]
fn thousands_of_holes_reach_all_nodes_including_a_new_one() {
    const HOLE: u64 = 2 << 20;
    let holes = scios::sample_size(8300, 80_000) as u64;
    let mut cluster = Cluster::new(2);
    let file = cluster.open(1, "file");
    file.set_len(2 * holes * HOLE).unwrap();
    let last_hole = (2 * holes - 1) * HOLE;
    file.write_all_at(b"keptgone", last_hole - 4).unwrap();
    for hole in 0..holes {
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        assert_eq!(fallocate(&file, flags, (2 * hole + 1) * HOLE, HOLE), Ok(()), "hole {hole}");
    }
    cluster.add();
    for node in 0..3 {
        let mut bytes = [1; 8];
        cluster.open(node, "file").read_exact_at(&mut bytes, last_hole - 4).unwrap();
        assert_eq!(&bytes, b"kept\0\0\0\0", "node {node}");
    }
}
