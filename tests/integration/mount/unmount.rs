//! Unmounting while the mount is in use.

use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::mount::{UnmountFlags, unmount};
use rustix::process::Signal;
use scifs_harness::Cluster;

use super::process::{Process, Reply, SIGBUS, Spawn, TIMEOUT};

/// Starts a process on node 1 with a dirty mapping of a file whose home is node 0.
fn start_dirty_mapper(cluster: &Cluster) -> Process {
    let mut first = cluster.spawn(0);
    first.open("file");
    first.run("pwrite file 9 9");
    let mut process = cluster.spawn(1);
    process.open("file");
    process.run("truncate file 65536");
    process.run("map file 16");
    process.run("store file 3 33");
    process
}

fn wait_for_exit(cluster: &mut Cluster, node: usize) {
    let deadline = Instant::now() + TIMEOUT;
    while cluster.is_running(node) {
        assert!(Instant::now() < deadline, "the daemon did not exit");
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Checks that node 0 can still read, write and lock the file that node 1 was using.
fn check_survivor(cluster: &Cluster) {
    let mut other = cluster.spawn(0);
    other.open("file");
    assert_eq!(other.run("pread file 9"), "9");
    other.run("pwrite file 9 34");
    other.run("flock file exclusive try");
}

/// Makes debug builds use the writeback barrier on every kernel.
const FORCE_BARRIER: &[(&str, &str)] = &[("SCIFS_FORCE_WRITEBACK_BARRIER", "1")];

/// Starts two processes that store to one page alternately until both daemons have opened the file for the
/// writeback barrier.
fn start_contenders(cluster: &Cluster) -> [Process; 2] {
    let mut processes = [0, 1].map(|node| {
        let mut process = cluster.spawn(node);
        process.open("file");
        process.run("truncate file 65536");
        process.run("map file 16");
        process.run("pwrite file 9 9");
        process
    });
    let deadline = Instant::now() + TIMEOUT;
    let mut stored = 0;
    while stored < 100 || cfg!(debug_assertions) && !(0..2).all(|node| has_open(cluster, node)) {
        for process in &mut processes {
            assert_eq!(process.run("load file 3"), stored.to_string());
            stored += 1;
            process.run(&format!("store file 3 {stored}"));
        }
        assert!(Instant::now() < deadline, "the daemons never opened the file");
    }
    processes
}

#[test]
fn daemons_own_descriptor_does_not_block_unmount() {
    let mut cluster = Cluster::in_environment(2, "memory=128M", FORCE_BARRIER);
    let [_other, mut process] = start_contenders(&cluster);
    assert_eq!(unmount(cluster.mountpoint(1), UnmountFlags::empty()), Err(Errno::BUSY), "still in use");
    assert!(process.kill());
    unmount(cluster.mountpoint(1), UnmountFlags::empty()).unwrap();
    wait_for_exit(&mut cluster, 1);
    check_survivor(&cluster);
}

#[test]
fn killed_daemon_exits_despite_a_descriptor_on_its_own_mount() {
    let mut cluster = Cluster::in_environment(2, "memory=128M", FORCE_BARRIER);
    let [_other, mut process] = start_contenders(&cluster);
    cluster.kill(1);
    assert_eq!(process.try_run("store file 5 5"), SIGBUS);
}

#[test]
fn sigterm_unmounts_and_mapped_accesses_raise_sigbus() {
    let mut cluster = Cluster::new(2);
    let mut process = start_dirty_mapper(&cluster);
    let mut reader = start_dirty_mapper(&cluster);
    // `scifs dev down` and `systemctl stop` send this signal.
    cluster.signal(1, Signal::TERM);
    wait_for_exit(&mut cluster, 1);
    assert!(!matches!(reader.try_run("pread file 3"), Reply::Ok(_) | Reply::Pending));
    assert_eq!(process.try_run("store file 5 5"), SIGBUS);
    check_survivor(&cluster);
}

#[test]
fn lazy_unmount_keeps_serving_until_the_last_user_exits() {
    let mut cluster = Cluster::new(2);
    let mut process = start_dirty_mapper(&cluster);
    unmount(cluster.mountpoint(1), UnmountFlags::DETACH).unwrap();
    assert_eq!(process.run("load file 3"), "33");
    process.run("store file 3 44");
    assert_eq!(process.run("pread file 3"), "44");
    assert!(cluster.is_running(1), "still in use");
    assert!(process.kill());
    wait_for_exit(&mut cluster, 1);
    check_survivor(&cluster);
}

#[test]
fn forced_unmount_stops_the_daemon_and_mapped_accesses_raise_sigbus() {
    let mut cluster = Cluster::new(2);
    let mut process = start_dirty_mapper(&cluster);
    unmount(cluster.mountpoint(1), UnmountFlags::FORCE | UnmountFlags::DETACH).unwrap();
    wait_for_exit(&mut cluster, 1);
    assert_eq!(process.try_run("store file 5 5"), SIGBUS);
    check_survivor(&cluster);
}

/// Returns whether a daemon has a file of its own mount open.
fn has_open(cluster: &Cluster, node: usize) -> bool {
    let is_private = |target: std::path::PathBuf| target.to_string_lossy().starts_with("/.scifs-private-");
    let mut files = std::fs::read_dir(cluster.proc_dir(node).join("fd")).unwrap().flatten();
    files.any(|file| std::fs::read_link(file.path()).is_ok_and(is_private))
}
