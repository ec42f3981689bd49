//! Working sets that exceed a node's memory, and with `spill=` the whole cluster's.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use rustix::fs::{FallocateFlags, SeekFrom, fallocate};
use rustix::process::Signal;
use scifs_harness::files::{MIB, pattern};
use scifs_harness::{ChildGuard, Cluster, NODE_OPTIONS, Sandbox, TIMEOUT, libraries, wait_for};
use serde_json::Value;

use super::map::PAGE;
use super::node_failure::wait_until_rejoined;
use super::out_of_memory::fill_with_retry;
use super::process::{EIO, Process, Reply, SIGBUS, Spawn, value};
use crate::cli::programs::compile_program;

const NODE_PAGES: usize = 16 * MIB / PAGE;

/// Starts nodes with 16 MiB each that spill to `dir`.
fn start(nodes: usize, dir: &str, options: &str) -> Cluster {
    Cluster::with_options(nodes, &format!("memory=16M,spill={dir},{options}"))
}

fn open(cluster: &Cluster, node: usize, name: &str) -> Process {
    let mut process = cluster.spawn(node);
    process.open(name);
    process
}

/// Creates a file with the pattern of seed 1.
fn create(cluster: &Cluster, node: usize, name: &str, pages: usize) -> Process {
    let mut process = open(cluster, node, name);
    process.run(&format!("truncate {name} {}", pages * PAGE));
    assert_eq!(process.try_run(&format!("fill {name} 0 {pages} 1")), value(pages));
    process
}

#[track_caller]
fn check(cluster: &Cluster, node: usize, name: &str, pages: usize, seed: usize) {
    let checked = open(cluster, node, name).try_run(&format!("check {name} 0 {pages} {seed}"));
    assert_eq!(checked, value(pages), "{name} on node {node}");
}

fn spilled_pages(cluster: &Cluster, node: usize) -> usize {
    cluster.status(node)["spill"]["used_bytes"].as_u64().unwrap() as usize / PAGE
}

fn pages_read(cluster: &Cluster, node: usize) -> u64 {
    cluster.counter(node, "scifs_spill_pages_read_total")
}

/// Returns the path of a daemon's spill file in /proc.
fn spill_file(cluster: &Cluster, node: usize, dir: &str) -> PathBuf {
    let mut files = fs::read_dir(cluster.proc_dir(node).join("fd")).unwrap().map(|file| file.unwrap().path());
    files.find(|file| file.read_link().is_ok_and(|target| target.starts_with(dir))).unwrap()
}

/// Corrupts every block in the spill file of a node.
pub(super) fn corrupt_spill_file(cluster: &Cluster, node: usize, dir: &str) {
    let spill = File::options().write(true).open(spill_file(cluster, node, dir)).unwrap();
    for block in (0..spill.metadata().unwrap().len()).step_by(PAGE) {
        spill.write_all_at(b"wrong", block + 77).unwrap();
    }
    spill.sync_all().unwrap();
}

/// Returns the exit code of `scifs check`, and the damaged files.
fn damaged_files(cluster: &Cluster, node: usize) -> (Option<i32>, Vec<Value>) {
    let output = cluster.command("check", node, &["--json"]);
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    (output.status.code(), report["damaged_files"].as_array().unwrap().clone())
}

/// Starts two nodes with a synced file that exceeds their memory, and corrupts the spill file of the first.
fn replicas_with_a_corrupt_disk(dir: &str, pages: usize) -> Cluster {
    let cluster = start(2, dir, "replicas=2");
    create(&cluster, 0, "file", pages).run("fsync file");
    corrupt_spill_file(&cluster, 0, dir);
    cluster
}

fn sort(sandbox: &Sandbox, mountpoint: &str, mib: usize) {
    libraries();
    let program = compile_program(sandbox, "sort", "-lc");
    sandbox.ok(&["exec", &program, &format!("{mountpoint}/records"), &mib.to_string()]);
}

#[test]
fn sort_of_three_times_the_memory_of_a_node_verifies() {
    let mib = scios::sample_size(16, 384);
    let cluster = Cluster::with_options(5, &format!("memory={mib}M"));
    sort(&Sandbox::new("sort"), cluster.mountpoint(0).to_str().unwrap(), 3 * mib);
}

#[test]
fn sort_of_twice_the_memory_of_the_cluster_verifies() {
    let sandbox = Sandbox::new("sort-spill");
    let mib = scios::sample_size(16, 512);
    let cluster = Cluster::with_options(2, &format!("memory={mib}M,spill={}", sandbox.mkdir("spill")));
    sort(&sandbox, cluster.mountpoint(0).to_str().unwrap(), 4 * mib);
}

#[test]
fn spilled_pages_are_coherent_on_all_paths_and_nodes() {
    let sandbox = Sandbox::new("spill-paths");
    let pages = 3 * NODE_PAGES;
    let cluster = start(2, &sandbox.mkdir("spill"), "");
    drop(create(&cluster, 0, "file", pages));
    assert!(spilled_pages(&cluster, 0) + spilled_pages(&cluster, 1) > NODE_PAGES);
    check(&cluster, 1, "file", pages, 1);
    // Two writers invert the same word of each page, which restores it.
    for (word, (node, how)) in [(0, "map"), (1, "share"), (1, "map"), (0, "share")].into_iter().enumerate() {
        let mut process = open(&cluster, node, "file");
        process.run(&format!("{how} file {pages}"));
        assert_eq!(process.try_run(&format!("invert file {pages} {}", word / 2)), value(pages), "{how}");
    }
    check(&cluster, 0, "file", pages, 1);
}

#[test]
fn lazy_writes_reach_spilled_copies() {
    // A test cannot choose the pages that reclaim spills. Every attempt checks the data, and one must have
    // found the copies on the disk.
    const ATTEMPTS_MAX: usize = 15;
    for _ in 0..ATTEMPTS_MAX {
        if check_lazy_writes_under_pressure() {
            return;
        }
    }
    panic!("the copies were not spilled");
}

/// Returns whether the writes have reached copies that were spilled.
fn check_lazy_writes_under_pressure() -> bool {
    let sandbox = Sandbox::new("spill-lazy");
    let pages = 3 * NODE_PAGES;
    let cluster = start(2, &sandbox.mkdir("spill"), "consistency=lazy");
    drop(create(&cluster, 1, "ballast", pages));
    // While the writer is slow, node 0 can spill fast enough to take every page that node 1 evicts.
    let mut files = 0;
    while spilled_pages(&cluster, 1) == 0 {
        files += 1;
        drop(create(&cluster, 1, &format!("ballast-{files}"), NODE_PAGES));
    }
    wait_for("node 0 to learn that node 1 is full", || {
        (cluster.status(0)["members"][1]["spill"]["used_bytes"].as_u64()? > 0).then_some(())
    });
    drop(create(&cluster, 0, "file", 64));
    let mut writer = open(&cluster, 1, "file");
    writer.run("share file 64");
    // The writer keeps its copies in memory while those of node 0 go to the disk.
    let mut filler = open(&cluster, 0, "filler");
    filler.run(&format!("truncate filler {}", pages * PAGE));
    for first in (0..2 * NODE_PAGES).step_by(256) {
        writer.run("check file 0 64 1");
        assert_eq!(filler.try_run(&format!("fill filler {first} 256 1")), value(256));
    }
    let before = pages_read(&cluster, 0);
    writer.run("store_all file 0 64 2");
    writer.run("fsync file");
    let were_spilled = pages_read(&cluster, 0) > before;
    check(&cluster, 0, "file", 64, 2);
    were_spilled
}

#[test]
fn a_donor_spills_for_a_node_without_a_disk() {
    let sandbox = Sandbox::new("spill-donor");
    let mib = 48;
    let mountpoint = sandbox.mount("ant", "memory=16M");
    let options = format!("name=bee,{NODE_OPTIONS},memory=16M,spill={}", sandbox.mkdir("spill"));
    let mut donor = sandbox.command(&["node", &sandbox.address("ant"), "-o", &options]);
    let _donor = ChildGuard(donor.stdout(Stdio::null()).spawn().unwrap());
    wait_for("df to count the disk", || {
        let usage = rustix::fs::statvfs(&mountpoint).unwrap();
        (usage.f_bavail * usage.f_frsize > (2 * mib * MIB) as u64).then_some(())
    });
    let path = format!("{mountpoint}/file");
    fs::write(&path, pattern(1, mib * MIB)).unwrap();
    assert!(fs::read(&path).unwrap() == pattern(1, mib * MIB));
    wait_for("the status", || {
        let status = sandbox.ok(&["status", "ant"]);
        (status.contains("\nspill on bee: ") && !status.contains("bee: 0 B used")).then_some(())
    });
    let metrics = sandbox.status("bee")["metrics"].to_string();
    assert!(metrics.contains("scifs_spill_used_bytes"), "{metrics}");
}

#[test]
fn a_full_disk_gives_enospc_and_loses_nothing() {
    let sandbox = Sandbox::new("spill-full");
    let disk = sandbox.disk("size=24M");
    let cluster = start(2, &disk, "");
    let mut writer = open(&cluster, 0, "file");
    let pages = 8 * NODE_PAGES;
    writer.run(&format!("truncate file {}", pages * PAGE));
    let reply = writer.run(&format!("fill file 0 {pages} 1"));
    let filled: usize = reply.strip_suffix(" errno 28").unwrap_or_else(|| panic!("{reply}")).parse().unwrap();
    assert!(filled > 40 * MIB / PAGE, "only {filled} pages fit");
    let mut victim = open(&cluster, 1, "file");
    victim.run(&format!("map file {pages}"));
    assert_eq!(victim.try_run(&format!("store_all file {filled} {} 1", pages - filled)), SIGBUS);
    for node in 0..2 {
        check(&cluster, node, "file", filled, 1);
    }

    let disk_used = || rustix::fs::statvfs(&disk).map(|fs| (fs.f_blocks - fs.f_bfree) * fs.f_frsize).unwrap();
    writer.run(&format!("truncate file {}", NODE_PAGES * PAGE));
    let mut other = open(&cluster, 1, "other");
    other.run(&format!("truncate other {}", NODE_PAGES * PAGE));
    fill_with_retry(&mut other, "other", NODE_PAGES, 2);
    check(&cluster, 1, "file", NODE_PAGES, 1);
    check(&cluster, 0, "other", NODE_PAGES, 2);
    drop((writer, other));
    for name in ["file", "other"] {
        fs::remove_file(cluster.path(0, name)).unwrap();
    }
    wait_for("the disk to be freed", || (disk_used() == 0).then_some(()));
}

#[test]
fn damaged_blocks_give_errors_until_their_pages_are_overwritten() {
    let sandbox = Sandbox::new("spill-damage");
    let pages = 2 * NODE_PAGES;
    let dir = sandbox.mkdir("spill");
    let mut cluster = start(1, &dir, "");
    let mut process = create(&cluster, 0, "file", pages);
    let path = spill_file(&cluster, 0, &dir);
    let metadata = path.metadata().unwrap();
    assert_eq!((metadata.mode() & 0o777, metadata.nlink()), (0o600, 0));
    // The first pages were the coldest. Some get a wrong byte, and the others become unreadable.
    let spill = File::options().write(true).open(path).unwrap();
    for slot in 0..8 {
        spill.write_all_at(b"wrong", slot * PAGE as u64 + 77).unwrap();
    }
    spill.set_len(2048 * PAGE as u64).unwrap();
    spill.sync_all().unwrap();
    cluster.assert_fails("checkpoint", &[&sandbox.path("image")], "has pages that were lost");
    cluster.add();
    for (node, first) in [(0, 0), (1, 4), (0, 2100), (1, 2104)] {
        assert_eq!(open(&cluster, node, "file").try_run(&format!("pread file {first}")), EIO);
        for (page, how) in (first + 1..).zip(["map", "share"]) {
            let mut victim = open(&cluster, node, "file");
            victim.run(&format!("{how} file {pages}"));
            assert_eq!(victim.try_run(&format!("load file {page}")), SIGBUS, "{how} on node {node}");
        }
    }
    assert_eq!(process.try_run("check file 8 2000 1"), value(2000));
    // Both nodes now have poisoned copies of the first pages, which must be listed once.
    let (code, files) = damaged_files(&cluster, 1);
    assert_eq!((code, files.len()), (Some(32), 1));
    assert_eq!(files[0]["ranges"][0], serde_json::json!({ "offset": 0, "length": 8 * PAGE }));
    assert_eq!(process.try_run(&format!("fill file 0 {pages} 2")), value(pages));
    check(&cluster, 1, "file", pages, 2);
    assert_eq!(damaged_files(&cluster, 0), (Some(0), Vec::new()));
}

#[test]
fn check_lists_damaged_blocks_that_no_program_has_read() {
    let sandbox = Sandbox::new("spill-scrub");
    let dir = sandbox.mkdir("spill");
    let mut cluster = start(1, &dir, "");
    drop(create(&cluster, 0, "file", 2 * NODE_PAGES));
    assert_eq!(damaged_files(&cluster, 0), (Some(0), Vec::new()));
    // The first page was the coldest.
    File::options()
        .write(true)
        .open(spill_file(&cluster, 0, &dir))
        .unwrap()
        .write_all_at(b"wrong", 77)
        .unwrap();
    cluster.add();
    let (code, files) = damaged_files(&cluster, 1);
    assert_eq!((code, files.len()), (Some(32), 1));
    assert_eq!(files[0]["unavailable_pages"], 1);
    let page = files[0]["ranges"][0]["offset"].as_u64().unwrap() as usize / PAGE;
    assert_eq!(open(&cluster, 1, "file").try_run(&format!("pread file {page}")), EIO);
}

#[test]
fn damaged_blocks_are_repaired_from_a_replica_when_they_are_used() {
    let sandbox = Sandbox::new("spill-repair");
    let pages = 2 * NODE_PAGES;
    let cluster = replicas_with_a_corrupt_disk(&sandbox.mkdir("spill"), pages);
    // A write turns the replica into a backup before it needs the damaged block.
    let mut process = open(&cluster, 0, "file");
    process.run("share file 256");
    for _ in 0..2 {
        assert_eq!(process.try_run("invert file 256 0"), value(256));
    }
    check(&cluster, 0, "file", pages, 1);
    assert!(cluster.counter(0, "scifs_spill_pages_repaired_total") > NODE_PAGES as u64);
}

#[test]
fn a_repair_waits_for_a_paused_replica() {
    let sandbox = Sandbox::new("spill-repair-paused");
    let pages = 2 * NODE_PAGES;
    let cluster = replicas_with_a_corrupt_disk(&sandbox.mkdir("spill"), pages);
    let mut process = open(&cluster, 0, "file");
    cluster.signal(1, Signal::STOP);
    process.send(&format!("check file 0 {pages} 1"));
    // This outlasts one query for a copy.
    assert_eq!(process.recv(Duration::from_secs(3)), Reply::Pending);
    cluster.signal(1, Signal::CONT);
    assert_eq!(process.recv(TIMEOUT), value(pages));
}

#[test]
fn check_repairs_damaged_blocks_from_a_replica() {
    let sandbox = Sandbox::new("spill-repair-check");
    let pages = 2 * NODE_PAGES;
    let dir = sandbox.mkdir("spill");
    let cluster = replicas_with_a_corrupt_disk(&dir, pages);
    assert_eq!(damaged_files(&cluster, 1), (Some(0), Vec::new()));
    // Only the repaired blocks can supply these pages now.
    corrupt_spill_file(&cluster, 1, &dir);
    check(&cluster, 1, "file", pages, 1);
}

#[test]
fn a_checkpoint_repairs_damaged_blocks_from_a_replica() {
    let sandbox = Sandbox::new("spill-repair-cut");
    let pages = 2 * NODE_PAGES;
    let cluster = replicas_with_a_corrupt_disk(&sandbox.mkdir("spill"), pages);
    let image = sandbox.path("image");
    let output = cluster.command("checkpoint", 0, &[&image]);
    assert!(output.status.success(), "{output:?}");
    let restored = sandbox.mount("restored", "");
    sandbox.ok(&["restore", &image, &restored]);
    assert!(fs::read(format!("{restored}/file")).unwrap() == fs::read(cluster.path(1, "file")).unwrap());
}

#[test]
fn holes_and_truncation_discard_spilled_pages() {
    let sandbox = Sandbox::new("spill-holes");
    let pages = 3 * NODE_PAGES;
    let cluster = start(1, &sandbox.mkdir("spill"), "");
    // Nothing but its spilled pages keeps the state of this file alive.
    drop(create(&cluster, 0, "idle", 16));
    let mut process = create(&cluster, 0, "file", pages);
    let file = cluster.open(0, "file");
    let before = spilled_pages(&cluster, 0);
    assert_eq!(file.metadata().unwrap().blocks() as usize * 512, pages * PAGE);
    let stat = sandbox.ok(&["stat", cluster.path(0, "file").to_str().unwrap()]);
    assert!(stat.contains(&format!("exclusive {pages}")), "{stat}");
    let [from, to] = [100, 4100].map(|page| (page * PAGE) as u64);
    fallocate(&file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, from, to - from).unwrap();
    assert!(spilled_pages(&cluster, 0) < before - 2000);
    assert_eq!(rustix::fs::seek(&file, SeekFrom::Hole(0)), Ok(from));
    assert_eq!(rustix::fs::seek(&file, SeekFrom::Data(from)), Ok(to));
    let size = 5000 * PAGE + 7;
    process.run(&format!("truncate file {size}"));
    process.run(&format!("truncate file {}", pages * PAGE));
    assert_eq!(process.try_run(&format!("check file 0 {pages} 1")), value(1000));
    for (at, bytes) in [(from as usize, 4000 * PAGE), (size, 1000 * PAGE)] {
        assert_eq!(process.try_run(&format!("zeros file {at} {bytes}")), value(bytes));
    }
    check(&cluster, 0, "idle", 16, 1);
}

#[test]
fn a_leaving_node_hands_over_its_spilled_pages_if_they_fit() {
    let sandbox = Sandbox::new("spill-leave");
    let pages = 3 * NODE_PAGES;
    let dir = sandbox.mkdir("spill");
    let mut cluster = start(1, &dir, "");
    drop(create(&cluster, 0, "file", pages));
    // This node has room for the pages in memory, but not for the spilled ones.
    cluster.set_options("memory=24M");
    cluster.add();
    cluster.assert_fails("umount", &[], "of memory is missing");
    cluster.set_options(&format!("memory=16M,spill={dir}"));
    cluster.add();
    assert!(cluster.unmount(0));
    check(&cluster, 1, "file", pages, 1);
}

#[test]
fn an_expelled_node_returns_its_spilled_pages_unless_they_were_replaced() {
    let sandbox = Sandbox::new("spill-rejoin");
    let pages = 2 * NODE_PAGES;
    let mut cluster = start(1, &sandbox.mkdir("spill"), "");
    drop(create(&cluster, 0, "file", pages));
    for _ in 0..2 {
        cluster.add();
    }
    wait_for("the voters", || (cluster.status(1)["failures_tolerated"] == 1).then_some(()));
    let mut other = open(&cluster, 1, "file");
    cluster.signal(0, Signal::STOP);
    assert_eq!(cluster.expel_during(0, || other.try_run("pread file 0")), EIO);
    assert_eq!(other.try_run("fill file 0 8 2"), value(8));
    cluster.signal(0, Signal::CONT);
    wait_until_rejoined(&cluster, 0);
    for node in [0, 2] {
        check(&cluster, node, "file", 8, 2);
        let checked = open(&cluster, node, "file").try_run(&format!("check file 0 {pages} 1"));
        assert_eq!(checked, value(pages - 8), "node {node}");
    }
}

#[test]
fn spilled_replicas_survive_a_crash_of_the_writer() {
    let sandbox = Sandbox::new("spill-replicas");
    let pages = 2 * NODE_PAGES;
    let mut cluster = start(3, &sandbox.mkdir("spill"), "replicas=2");
    let mut writer = create(&cluster, 2, "file", pages);
    writer.run("fsync file");
    assert_eq!(writer.try_run(&format!("fill file 0 {pages} 2")), value(pages));
    writer.run("fsync file");
    cluster.crash(2);
    check(&cluster, 0, "file", pages, 2);
}

#[test]
fn a_cluster_restarts_with_more_data_than_memory() {
    let sandbox = Sandbox::new("spill-restart");
    let options = format!("memory=16M,spill={},state={}", sandbox.mkdir("spill"), sandbox.path("state"));
    let mountpoint = sandbox.mount("ant", &options);
    let data = pattern(1, 40 * MIB);
    fs::write(format!("{mountpoint}/file"), &data).unwrap();
    sandbox.ok(&["shutdown", &mountpoint]);
    sandbox.mount("ant", &options);
    assert!(fs::read(format!("{mountpoint}/file")).unwrap() == data);
}

#[test]
fn unusable_directories_are_refused() {
    let sandbox = Sandbox::new("spill-bad");
    let on_scifs = sandbox.mount("ant", "");
    let mountpoint = sandbox.mkdir("bee");
    fs::write(sandbox.path("file"), "").unwrap();
    for (dir, message) in [
        (sandbox.path("missing"), "No such file or directory"),
        (sandbox.path("file"), "Not a directory"),
        (sandbox.disk("ro"), "Read-only file system"),
        (on_scifs, "is on SciFS"),
    ] {
        sandbox.fails(&[&mountpoint, "-o", &format!("{NODE_OPTIONS},spill={dir}")], 1, message);
    }
}
