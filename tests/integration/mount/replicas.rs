//! What replicated files survive, and how their replicas are rebuilt. `rollback.rs` covers open files.

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{FileExt, OpenOptionsExt};

use rustix::fs::{FallocateFlags, XattrFlags, fallocate, setxattr};
use rustix::io::Errno;
use rustix::process::Signal;
use scifs_harness::{Cluster, wait_for};

use super::map::{Map, PAGE, store_unflushed};

const MIB: usize = 1 << 20;

/// Only a sync, a close or a shortage of memory causes a flush.
const NO_FLUSH: &str = "replicas=2,replicate_ms=600000";

fn start(nodes: usize, options: &str) -> Cluster {
    Cluster::with_options(nodes, &format!("memory=64M,voters=5,{NO_FLUSH},{options}"))
}

fn pattern(bytes: usize, seed: usize) -> Vec<u8> {
    (0..bytes.div_ceil(8)).flat_map(|word| (word * 31 + seed).to_le_bytes()).take(bytes).collect()
}

fn write_synced(cluster: &Cluster, node: usize, name: &str, data: &[u8]) -> Result<(), Errno> {
    let mut file = cluster.open(node, name);
    let result = file.write_all(data).and_then(|()| file.sync_all());
    result.map_err(|error| Errno::from_io_error(&error).unwrap())
}

fn set_replicas(cluster: &Cluster, node: usize, name: &str, replicas: &str) {
    setxattr(cluster.path(node, name), "user.scifs.replicas", replicas.as_bytes(), XattrFlags::empty())
        .unwrap();
}

/// Waits until a node sees `members` members and this many under-replicated files.
fn wait_for_state(cluster: &Cluster, node: usize, members: usize, under_replicated: u64) {
    wait_for("the replicas", || {
        let status = cluster.status(node);
        let is_settled = status["members"].as_array()?.len() == members && status["voters_settled"] == true;
        (is_settled && status["replication"]["under_replicated_files"] == under_replicated).then_some(())
    });
}

fn assert_contents(cluster: &Cluster, node: usize, name: &str, data: &[u8]) {
    let found = fs::read(cluster.path(node, name)).unwrap();
    assert!(found == data, "{name} has {} bytes and differs from the {} written", found.len(), data.len());
}

#[test]
fn synced_data_survives_successive_crashes_because_replicas_are_rebuilt() {
    let mut cluster = start(5, "consistency=strict");
    fs::create_dir(cluster.path(0, "lazy")).unwrap();
    setxattr(cluster.path(0, "lazy"), "user.scifs.consistency", b"lazy", XattrFlags::empty()).unwrap();
    let mut data = pattern(9 * MIB + 5, 1);
    for name in ["file", "lazy/file"] {
        write_synced(&cluster, 4, name, &data).unwrap();
    }
    for victim in [4, 3, 2] {
        // The sync is on another node than the stores.
        data[victim * PAGE..][..5].copy_from_slice(b"newer");
        let names = ["file", "lazy/file"];
        let maps = names.map(|name| Map::new(&cluster.open(victim, name), MIB));
        for (name, map) in names.iter().zip(&maps) {
            map.store(victim * PAGE, b"newer");
            cluster.open(0, name).sync_all().unwrap();
        }
        cluster.crash(victim);
        wait_for_state(&cluster, 0, victim, 0);
    }
    assert_contents(&cluster, 1, "file", &data);
    assert_contents(&cluster, 1, "lazy/file", &data);
}

#[test]
fn three_replicas_survive_two_simultaneous_crashes() {
    let mut cluster = start(5, "replicas=3");
    let data = pattern(24 * MIB, 2);
    write_synced(&cluster, 4, "file", &data).unwrap();
    cluster.kill(4);
    cluster.crash(3);
    cluster.expel(4);
    wait_for_state(&cluster, 0, 3, 0);
    assert_contents(&cluster, 0, "file", &data);
}

#[test]
fn losing_all_replicas_gives_errors_until_the_file_is_overwritten() {
    let mut cluster = start(5, "memory=64M");
    let data = pattern(32 * MIB + 5, 3);
    write_synced(&cluster, 4, "file", &data).unwrap();
    // A hash chooses each extent's second replica among four nodes. With only the extents of the data, node 3
    // would have none in about one run of a hundred.
    let further_offsets = (17..80).map(|extent| extent * 2 * MIB as u64);
    let written = cluster.open(4, "file");
    for offset in further_offsets.clone() {
        written.write_all_at(&[1], offset).unwrap();
    }
    written.sync_all().unwrap();
    drop(written);
    cluster.kill(4);
    cluster.crash(3);
    cluster.expel(4);
    wait_for_state(&cluster, 0, 3, 1);
    let file = cluster.open(0, "file");
    let mut lost = further_offsets.filter(|offset| file.read_exact_at(&mut [0], *offset).is_err()).count();
    for (at, expected) in data.chunks(MIB).enumerate() {
        let mut found = vec![0; expected.len()];
        match file.read_exact_at(&mut found, (at * MIB) as u64) {
            Ok(()) => assert!(found == expected, "MiB {at} is wrong"),
            Err(_) => lost += 1,
        }
    }
    assert!(lost > 0 && file.sync_all().is_err());
    fs::write(cluster.path(0, "file"), &data).unwrap();
    cluster.open(0, "file").sync_all().unwrap();
    wait_for_state(&cluster, 0, 3, 0);
}

#[test]
fn sync_fails_with_too_few_nodes_until_one_joins() {
    let mut cluster = start(1, "replicas=2");
    let data = pattern(3 * MIB, 4);
    assert_eq!(write_synced(&cluster, 0, "file", &data), Err(Errno::IO));
    wait_for_state(&cluster, 0, 1, 1);
    cluster.add();
    cluster.add();
    wait_for_state(&cluster, 1, 3, 0);
    cluster.open(0, "file").sync_all().unwrap();
    cluster.crash(0);
    wait_for_state(&cluster, 1, 2, 0);
    assert_contents(&cluster, 1, "file", &data);
}

#[test]
fn allocation_fails_if_the_file_cannot_be_replicated() {
    let mut cluster = start(3, "replicas=1");
    write_synced(&cluster, 2, "file", &pattern(MIB, 1)).unwrap();
    cluster.crash(2);
    wait_for_state(&cluster, 0, 2, 0);
    // The lost pages keep the file from getting its replicas.
    set_replicas(&cluster, 0, "file", "2");
    let allocated = fallocate(cluster.open(0, "file"), FallocateFlags::empty(), 4 * MIB as u64, MIB as u64);
    assert_eq!(allocated, Err(Errno::IO));
}

#[test]
fn synchronous_writes_and_files_that_become_replicated_survive() {
    let mut cluster = start(3, "replicas=1");
    let mut data = pattern(5 * MIB, 5);
    write_synced(&cluster, 2, "file", &data).unwrap();
    let file = cluster.open(2, "file");
    let map = Map::new(&file, MIB);
    map.store(0, b"before");
    set_replicas(&cluster, 0, "file", "2");
    wait_for_state(&cluster, 0, 3, 0);
    // The page was writable before the change.
    map.store(0, b"after!");
    data[..6].copy_from_slice(b"after!");
    let mut options = OpenOptions::new();
    let mut log =
        options.append(true).custom_flags(nix::libc::O_DSYNC).open(cluster.path(2, "file")).unwrap();
    log.write_all(b"appended").unwrap();
    data.extend(b"appended");
    cluster.crash(2);
    wait_for_state(&cluster, 0, 2, 0);
    assert_contents(&cluster, 0, "file", &data);
}

#[test]
fn unsynced_writes_follow_in_the_background() {
    let mut cluster = start(3, "replicate_ms=50");
    let data = pattern(MIB, 6);
    store_unflushed(&cluster.path(2, "file"), &data);
    wait_for("the flush", || (cluster.status(0)["replication"]["unflushed_files"] == 0).then_some(()));
    cluster.crash(2);
    wait_for_state(&cluster, 0, 2, 0);
    assert_contents(&cluster, 0, "file", &data);
}

#[test]
fn replicas_spread_beyond_the_writers_memory_and_fail_cleanly_when_none_is_left() {
    let mut cluster = start(5, "memory=32M");
    let data = pattern(40 * MIB, 7);
    write_synced(&cluster, 4, "file", &data).unwrap();
    assert_eq!(write_synced(&cluster, 4, "excess", &pattern(60 * MIB, 8)), Err(Errno::NOSPC));
    fs::remove_file(cluster.path(4, "excess")).unwrap();
    // A repair that finds no memory is repeated only much later.
    for node in 0..5 {
        wait_for("the deletion", || (cluster.status(node)["replication"]["files"] == 1).then_some(()));
    }
    cluster.crash(4);
    wait_for_state(&cluster, 0, 4, 0);
    assert_contents(&cluster, 0, "file", &data);
}

#[test]
fn leaving_nodes_pass_on_their_replicas_and_unsynced_writes() {
    let mut cluster = start(4, "memory=64M");
    let mut data = pattern(36 * MIB, 9);
    // The second extent has never been flushed, and the first has newer data than its replicas.
    cluster.open(3, "file").write_all_at(&data[..2 * MIB], 0).unwrap();
    cluster.open(3, "file").write_all_at(&data[4 * MIB..], 4 * MIB as u64).unwrap();
    data[..4 * MIB].reverse();
    store_unflushed(&cluster.path(3, "file"), &data[..4 * MIB]);
    let reader = cluster.open(0, "file");
    assert!(cluster.unmount(3));
    // There is no time for a repair.
    assert_eq!(cluster.status(0)["replication"]["under_replicated_files"], 0);
    wait_for_state(&cluster, 0, 3, 0);
    cluster.crash(2);
    wait_for_state(&cluster, 0, 2, 0);
    // The last node has no room for a second copy, and needs none.
    assert!(cluster.unmount(1));
    wait_for_state(&cluster, 0, 1, 1);
    let mut found = vec![0; data.len()];
    reader.read_exact_at(&mut found, 0).unwrap();
    assert!(found == data);
}

#[test]
fn sync_outlasts_a_paused_replica_whose_stale_pages_never_return() {
    let cluster = start(3, "memory=64M");
    write_synced(&cluster, 0, "file", &pattern(16 * MIB, 10)).unwrap();
    cluster.signal(2, Signal::STOP);
    let data = pattern(16 * MIB, 11);
    cluster.expel_during(2, || write_synced(&cluster, 0, "file", &data).unwrap());
    cluster.signal(2, Signal::CONT);
    wait_for_state(&cluster, 0, 3, 0);
    assert!(wait_for("the rejoin", || fs::read(cluster.path(2, "file")).ok()) == data);
}
