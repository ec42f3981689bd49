//! Internal errors must end in a retry, EIO or SIGBUS, and never in wrong data.

use scifs_harness::{Cluster, wait_for};

use super::process::{EIO, Process, SIGBUS, Spawn, value};

fn cluster_with(failpoints: &str) -> Cluster {
    Cluster::in_environment(2, "memory=128M", &[("SCIFS_WITHHELD", failpoints)])
}

/// Starts a process that maps the file with `map` (the FUSE path) or `share` (the fast path).
fn mapper(cluster: &Cluster, node: usize, command: &str) -> Process {
    let mut process = cluster.spawn(node);
    process.open("file");
    process.run("truncate file 65536");
    process.run(&format!("{command} file 16"));
    process
}

/// Asserts that a node reports a broken invariant. It answers the access before it checks the page.
#[track_caller]
fn assert_reported(cluster: &Cluster, invariant: &str) {
    let log = cluster.sandbox().violation_log();
    wait_for(invariant, || std::fs::read_to_string(&log).ok().filter(|reports| reports.contains(invariant)));
    assert_eq!(cluster.sandbox().take_violations().unwrap().lines().count(), 1);
}

/// Otherwise this bug would show only if the writer's node failed after an fsync(2).
#[test]
fn invariant_check_catches_a_dirty_page_that_is_not_kept() {
    let options = "memory=128M,replicas=2,replicate_ms=600000";
    let cluster = Cluster::in_environment(2, options, &[("SCIFS_WITHHELD", "keep")]);
    mapper(&cluster, 0, "share").run("store file 3 33");
    assert_reported(&cluster, "a dirty or flushing page is not kept");
}

/// Otherwise this bug would show only if another node read the store after a release.
#[test]
fn invariant_check_catches_a_lazy_writer_without_a_twin() {
    let cluster = Cluster::in_environment(2, "memory=128M,consistency=lazy", &[("SCIFS_WITHHELD", "twin")]);
    let [mut a, mut b] = [0, 1].map(|node| mapper(&cluster, node, "share"));
    a.run("write_ones file 0 1");
    b.run("load file 0");
    assert_eq!(cluster.sandbox().take_violations(), None);
    b.run("store file 0 33");
    assert_reported(&cluster, "processes can write a shared page that has no twin");
}

#[test]
fn page_that_cannot_be_gathered_is_sent_later() {
    let cluster = cluster_with("gather:1");
    let [mut a, mut b] = [0, 1].map(|node| mapper(&cluster, node, "share"));
    a.run("store file 3 33");
    b.run("store file 9 99");
    assert_eq!(b.try_run("pread file 3"), value(33));
    a.run(&format!("write_ones file {} 1", 9 * 4096 + 8));
    assert_eq!(a.try_run("load file 9"), value(99));
}

#[test]
fn lock_request_does_not_overtake_the_end_of_the_previous_lock() {
    let cluster = Cluster::in_environment(1, "memory=128M", &[("SCIFS_WITHHELD", "release:1")]);
    let [mut a, mut b] = [0, 0].map(|node| cluster.spawn(node));
    a.open("file");
    b.open("file");
    a.run("flock file exclusive try");
    a.run("close file");
    b.run("flock file exclusive try");
    assert_eq!(
        cluster.counter(0, "scifs_waits_expired_total"),
        0,
        "the kernel numbers requests without gaps"
    );
}

#[test]
fn lock_query_does_not_report_a_lock_whose_file_was_closed() {
    let cluster = Cluster::in_environment(1, "memory=128M", &[("SCIFS_WITHHELD", "release:1")]);
    let [mut a, mut b] = [0, 0].map(|node| cluster.spawn(node));
    a.open("file");
    b.open("file");
    a.run("lock file ofd try write 0 10");
    a.run("close file");
    assert_eq!(b.run("lock file ofd get read 0 10"), "none 0 10");
}

#[test]
fn failed_invalidation_is_repeated() {
    let cluster = cluster_with("invalidate:3");
    let [mut a, mut b] = [0, 1].map(|node| mapper(&cluster, node, "map"));
    a.run("store file 3 33");
    assert_eq!(b.try_run("load file 3"), value(33));
    b.run("store file 3 34");
    assert_eq!(a.try_run("load file 3"), value(34));
}

#[test]
fn page_that_cannot_be_zeroed_or_stored_is_unreadable() {
    let cluster = cluster_with("store:1");
    let [mut a, mut b] = [0, 1].map(|node| mapper(&cluster, node, "map"));
    assert_eq!(a.try_run("pwrite file 3 33"), EIO);
    a.run("fill file 3 1 7");
    assert_eq!(b.try_run("pread file 3"), EIO);
    assert_eq!(a.try_run("check file 3 1 7"), value(1));
    a.run("pwrite file 3 34");
    assert_eq!(b.try_run("pread file 3"), value(34));
}

#[test]
fn failed_writeback_poisons_one_page_on_all_nodes_until_it_is_overwritten() {
    let cluster = cluster_with("writeback:1");
    let [mut a, mut b] = [0, 1].map(|node| mapper(&cluster, node, "map"));
    a.run("fill file 0 16 7");
    a.run("store file 3 33");
    assert_eq!(a.try_run("pread file 3"), EIO);
    assert_eq!(b.try_run("check file 0 16 7"), EIO);
    assert_eq!(b.try_run("check file 0 3 7"), value(3));
    assert_eq!(b.try_run("check file 4 12 7"), value(12));
    for (node, command) in [(0, "share"), (1, "share"), (1, "map"), (0, "map")] {
        let mut process = mapper(&cluster, node, command);
        // Sequential faults map the following pages too.
        for page in 1..3 {
            process.run(&format!("load file {page}"));
        }
        assert_eq!(process.try_run("load file 3"), SIGBUS, "{command} on node {node}");
    }
    b.run("fill file 3 1 7");
    assert_eq!(a.try_run("check file 0 16 7"), value(16));
}

#[test]
fn writable_mapping_is_refused_without_the_writeback_barrier() {
    let environment = [("SCIFS_WITHHELD", "barrier"), ("SCIFS_FORCE_WRITEBACK_BARRIER", "1")];
    let cluster = Cluster::in_environment(1, "memory=128M", &environment);
    assert_eq!(mapper(&cluster, 0, "map").try_run("store file 3 33"), SIGBUS);
    mapper(&cluster, 0, "share").run("store file 3 33");
}
