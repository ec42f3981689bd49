//! Growing files. The node with the size delegation publishes the new size only on demand, which must not be
//! observable on other nodes.

use std::fs::{self, File, OpenOptions};
use std::io::{Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use rustix::fs::{FallocateFlags, fallocate};
use scifs_harness::Cluster;

use super::map::{Map, PAGE};

fn open_append(path: PathBuf) -> File {
    OpenOptions::new().append(true).create(true).open(path).unwrap()
}

fn pattern(seed: usize, count: usize) -> Vec<u8> {
    (0..count).map(|at| (seed.wrapping_mul(31) + at) as u8 | 1).collect()
}

#[test]
fn appends_are_immediately_visible_on_other_nodes() {
    let cluster = Cluster::new(3);
    let mut log = open_append(cluster.path(0, "log"));
    let mut expected = Vec::new();
    for round in 0..120 {
        let data = pattern(round, 1 + round * 97 % 9000);
        log.write_all(&data).unwrap();
        expected.extend(data);
        let other = 1 + round % 2;
        match round % 12 {
            3 => assert_eq!(fs::metadata(cluster.path(other, "log")).unwrap().len(), expected.len() as u64),
            7 => assert!(fs::read(cluster.path(other, "log")).unwrap() == expected, "round {round}"),
            _ => assert_eq!(log.metadata().unwrap().len(), expected.len() as u64),
        }
    }
}

#[test]
fn growth_is_visible_through_existing_descriptors_and_mappings() {
    let cluster = Cluster::new(2);
    let mut log = open_append(cluster.path(0, "log"));
    for round in 0..10 {
        log.write_all(&pattern(round, PAGE)).unwrap();
    }
    let remote = cluster.open(1, "log");
    let map = Map::new(&remote, 200 * PAGE);
    for round in 10..150 {
        log.write_all(&pattern(round, PAGE)).unwrap();
        assert_eq!(map.load(round * PAGE, PAGE), pattern(round, PAGE));
        let mut last = [0; 4];
        remote.read_exact_at(&mut last, ((round + 1) * PAGE - 4) as u64).unwrap();
        assert_eq!(last, pattern(round, PAGE)[PAGE - 4..]);
    }
}

#[test]
fn appended_data_survives_the_writers_unmount() {
    let mut cluster = Cluster::new(2);
    let expected = {
        let mut log = open_append(cluster.path(1, "log"));
        for round in 0..50 {
            log.write_all(&pattern(round, 1000)).unwrap();
        }
        (0..50).flat_map(|round| pattern(round, 1000)).collect::<Vec<u8>>()
    };
    assert!(cluster.unmount(1));
    assert!(fs::read(cluster.path(0, "log")).unwrap() == expected);
}

#[test]
fn file_keeps_its_synced_size_when_the_delegation_holder_dies() {
    let mut cluster = Cluster::with_options(3, "memory=64M");
    let mut log = open_append(cluster.path(2, "log"));
    for round in 0..20 {
        log.write_all(&pattern(round, 1000)).unwrap();
    }
    log.sync_all().unwrap();
    for round in 0..20 {
        log.write_all(&pattern(round, 1000)).unwrap();
    }
    cluster.kill(2);
    let length = cluster.expel_during(2, || fs::metadata(cluster.path(0, "log")).unwrap().len());
    assert!((20_000..=40_000).contains(&length), "{length}");
    let remote = cluster.open(1, "log");
    remote.set_len(0).unwrap();
    remote.set_len(100_000).unwrap();
    assert!(fs::read(cluster.path(0, "log")).unwrap() == vec![0; 100_000]);
}

/// Applies random operations to one file from different nodes, one at a time, and compares the file with an
/// in-memory model.
struct ModelTest<'a> {
    cluster: &'a Cluster,
    nodes: usize,
    open: Vec<Option<File>>,
    model: Vec<u8>,
    random: u64,
}

impl ModelTest<'_> {
    const NAME: &'static str = "file";

    fn random(&mut self, below: usize) -> usize {
        self.random =
            self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.random >> 33) as usize % below
    }

    fn write(&mut self, file: &File, at: usize) {
        let data = pattern(self.random(1000), 1 + self.random(6000));
        file.write_all_at(&data, at as u64).unwrap();
        if self.model.len() < at + data.len() {
            self.model.resize(at + data.len(), 0);
        }
        self.model[at..at + data.len()].copy_from_slice(&data);
    }

    fn step(&mut self) {
        let node = self.random(self.nodes);
        let path = self.cluster.path(node, Self::NAME);
        let Some(file) = self.open[node].take() else {
            match self.random(4) {
                0 => assert_eq!(fs::metadata(&path).unwrap().len(), self.model.len() as u64),
                1 => assert!(fs::read(&path).unwrap() == self.model),
                _ => self.open[node] = Some(self.cluster.open(node, Self::NAME)),
            }
            return;
        };
        let length = self.model.len();
        match self.random(16) {
            // Favour appends, so that the file grows.
            0..6 => self.write(&file, length),
            6 => {
                let at = self.random(length + 1);
                self.write(&file, at);
            }
            7 => {
                let gap = self.random(9000);
                self.write(&file, length + gap);
            }
            8 => {
                let new = self.random(length + 5000);
                file.set_len(new as u64).unwrap();
                self.model.resize(new, 0);
            }
            9 if length > 0 => {
                let from = self.random(length);
                let to = self.random(length) + 1;
                if from < to {
                    let at = from as u64;
                    let count = (to - from) as u64;
                    fallocate(&file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, at, count)
                        .unwrap();
                    self.model[from..to].fill(0);
                }
            }
            10 if length > 0 => {
                let at = self.random(length);
                let count = (length - at).min(5000);
                assert_eq!(Map::new(&file, length).load(at, count), self.model[at..at + count]);
            }
            11 => file.sync_all().unwrap(),
            12 => {
                let at = length.saturating_sub(100);
                let mut rest = [0; 300];
                let read = file.read_at(&mut rest, at as u64).unwrap();
                assert_eq!(rest[..read], self.model[at..]);
            }
            13 => assert_eq!(file.metadata().unwrap().len(), length as u64),
            _ => return,
        }
        self.open[node] = Some(file);
    }
}

#[test]
fn random_sequential_operations_match_the_model() {
    const NODES: usize = 3;
    let cluster = Cluster::new(NODES);
    for seed in 0..scios::sample_size(3, 8) {
        let file = cluster.open(seed as usize % NODES, ModelTest::NAME);
        let mut test =
            ModelTest { cluster: &cluster, nodes: NODES, open: Vec::new(), model: Vec::new(), random: seed };
        test.open.resize_with(NODES, || None);
        test.open[seed as usize % NODES] = Some(file);
        for _ in 0..400 {
            test.step();
        }
        let path = cluster.path(0, ModelTest::NAME);
        assert!(fs::read(&path).unwrap() == test.model, "seed {seed}");
        fs::remove_file(&path).unwrap();
    }
}

/// A remote `stat` publishes the size, which also extends it in the writer's kernel. A late extension must
/// not undo a subsequent truncate.
#[test]
fn truncate_is_not_undone_by_a_late_size_extension() {
    let cluster = Cluster::new(2);
    std::thread::scope(|scope| {
        for name in ["one", "two", "three", "four", "five", "six"] {
            let mut file = cluster.open(0, name);
            let remote = cluster.path(1, name);
            let writer = scope.spawn(move || {
                for _ in 0..scios::sample_size(150, 600) {
                    for n in 0..4 {
                        file.write_all_at(&[1; 5000], n * 5000).unwrap();
                    }
                    file.set_len(7000).unwrap();
                    assert_eq!(file.metadata().unwrap().len(), 7000);
                    assert_eq!(file.seek(SeekFrom::End(0)).unwrap(), 7000);
                }
            });
            scope.spawn(move || {
                while !writer.is_finished() {
                    fs::metadata(&remote).unwrap();
                }
                writer.join().unwrap();
            });
        }
    });
}

#[test]
fn append_ignores_a_stale_kernel_size_at_the_maximum() {
    let cluster = Cluster::new(2);
    let file = cluster.open(0, "log");
    file.set_len(scios::limits::SEGMENT_BYTES_MAX).unwrap();
    let mut appender = std::fs::File::options().append(true).open(cluster.path(1, "log")).unwrap();
    file.set_len(0).unwrap();
    appender.write_all(b"entry").unwrap();
    assert_eq!(std::fs::read(cluster.path(0, "log")).unwrap(), b"entry");
}

#[test]
fn close_and_fsync_succeed_while_another_descriptor_appends() {
    for replicas in [1, 2] {
        let cluster = Cluster::with_options(2, &format!("memory=64M,replicas={replicas}"));
        let path = cluster.path(1, "log");
        let mut log = open_append(path.clone());
        let user = std::thread::spawn(move || {
            for _ in 0..50 {
                for file in [File::open(&path).unwrap(), open_append(path.clone())] {
                    file.sync_all().unwrap();
                    nix::unistd::close(file).unwrap();
                }
            }
        });
        while !user.is_finished() {
            log.write_all(b"line\n").unwrap();
        }
        user.join().unwrap();
    }
}

#[test]
fn a_log_can_be_opened_while_other_nodes_create_and_remove_it() {
    let cluster = Cluster::new(3);
    std::thread::scope(|scope| {
        for path in [0, 1, 2].map(|node| cluster.path(node, "log")) {
            scope.spawn(move || {
                for _ in 0..200 {
                    open_append(path.clone());
                    // Another node may have been faster.
                    let _ = fs::remove_file(&path);
                }
            });
        }
    });
}
