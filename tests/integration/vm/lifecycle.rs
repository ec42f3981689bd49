//! Fast-path behavior on truncation, unlink, eviction, process exit and node failure.

use std::time::{Duration, Instant};

use rustix::process::Signal;
use scifs_harness::Cluster;

use crate::mount::process::{Process, Reply, SIGBUS, Spawn, TIMEOUT, value};

fn attached_process(cluster: &Cluster, node: usize, pages: usize) -> Process {
    let mut process = cluster.spawn(node);
    process.open("file");
    process.run(&format!("truncate file {}", pages * 4096));
    process.run(&format!("share file {pages}"));
    process
}

#[test]
fn truncated_pages_raise_sigbus_until_the_file_grows() {
    let cluster = Cluster::new(2);
    let mut a = attached_process(&cluster, 0, 16);
    let mut b = attached_process(&cluster, 1, 16);
    a.run("store file 10 10");
    assert_eq!(b.try_run("load file 10"), value(10));
    b.run("truncate file 8192");
    assert_eq!(a.try_run("child load file 10"), value("died 7"));
    assert_eq!(b.try_run("child load file 2"), value("died 7"));
    assert_eq!(b.try_run("load file 1"), value(0));
    // Poison the page in the parent through a system call, which fails with EFAULT instead of killing it.
    assert_eq!(a.try_run("read_into file 10"), Reply::Errno(14));
    b.run("truncate file 65536");
    assert_eq!(a.try_run("load file 10"), value(0));
    a.run("store file 10 11");
    assert_eq!(b.try_run("load file 10"), value(11));
}

#[test]
fn an_unlinked_file_survives_while_mapped() {
    let cluster = Cluster::new(2);
    let mut a = attached_process(&cluster, 0, 4);
    a.run("store file 0 5");
    a.run("close file");
    let path = cluster.path(1, "file");
    std::fs::remove_file(&path).unwrap();
    assert_eq!(a.try_run("load file 0"), value(5));
    a.run("store file 3 6");
    assert_eq!(a.try_run("child load file 3"), value(6));
    a.run("unmap file 0 4");
}

#[test]
fn killed_processes_are_detached_and_block_no_pages() {
    let cluster = Cluster::new(2);
    let mut b = attached_process(&cluster, 1, 64);
    for round in 0..20_u64 {
        let mut a = attached_process(&cluster, 0, 64);
        a.send("store_all file 0 64 1");
        b.run(&format!("store file {} 3", round % 64));
        std::thread::sleep(Duration::from_micros(200 * round));
        assert!(a.kill());
    }
    assert_eq!(b.try_run("touch file 0 1 64"), value(64));
    let deadline = Instant::now() + TIMEOUT;
    let mut c = attached_process(&cluster, 0, 64);
    while !c.run("info file").contains("attached=1 ") {
        assert!(Instant::now() < deadline, "killed processes are still attached: {}", c.run("info file"));
        std::thread::yield_now();
    }
}

#[test]
fn pages_are_revoked_from_a_stopped_process() {
    let cluster = Cluster::new(2);
    let mut a = attached_process(&cluster, 0, 4);
    let mut b = attached_process(&cluster, 1, 4);
    a.run("store file 0 5");
    a.signal(Signal::STOP);
    assert_eq!(b.try_run("load file 0"), value(5));
    b.run("store file 0 6");
    a.signal(Signal::CONT);
    assert_eq!(a.try_run("load file 0"), value(6));
}

#[test]
fn a_peer_failure_yields_correct_data_or_sigbus() {
    let mut cluster = Cluster::new(3);
    let mut a = attached_process(&cluster, 0, 16);
    let mut b = attached_process(&cluster, 1, 16);
    for page in 0..16 {
        b.run(&format!("store file {page} {}", page + 100));
    }
    assert_eq!(a.try_run("load file 0"), value(100));
    cluster.kill(1);
    assert_eq!(a.try_run("load file 0"), value(100));
    cluster.expel_during(1, || {
        for page in 1..16 {
            let answer = a.try_run(&format!("child load file {page}"));
            let allowed = [value(page + 100), value("died 7")];
            assert!(allowed.contains(&answer), "page {page}: {answer:?}");
        }
    });
    a.run("store file 0 7");
    assert_eq!(a.try_run("load file 0"), value(7));
}

#[test]
fn a_daemon_crash_raises_sigbus() {
    let mut cluster = Cluster::new(1);
    let mut a = attached_process(&cluster, 0, 16);
    a.run("store file 0 5");
    cluster.kill(0);
    assert_eq!(a.try_run("child load file 3"), value("died 7"));
    assert_eq!(a.try_run("child load file 0"), value("died 7"));
    assert_eq!(a.try_run("load file 0"), SIGBUS);
}

#[test]
fn unmounting_the_local_node_raises_sigbus() {
    let mut cluster = Cluster::new(2);
    let mut a = attached_process(&cluster, 0, 16);
    let mut b = attached_process(&cluster, 1, 16);
    a.run("store file 0 5");
    a.run("close file");
    assert!(cluster.unmount(0));
    assert_eq!(a.try_run("child load file 3"), value("died 7"));
    assert_eq!(a.try_run("load file 0"), SIGBUS);
    assert_eq!(b.try_run("load file 0"), value(5));
}

#[test]
fn evicted_pages_keep_their_contents() {
    const PAGES: usize = 6_000;
    let cluster = Cluster::with_options(2, "memory=16M");
    let mut b = attached_process(&cluster, 1, 1);
    b.run(&format!("truncate file {}", PAGES * 4096));
    let mut a = attached_process(&cluster, 0, PAGES);
    assert_eq!(a.try_run(&format!("touch file 0 1 {PAGES}")), value(PAGES));
    assert_eq!(a.try_run(&format!("sum file 0 1 {PAGES}")), value(PAGES * (PAGES + 1) / 2));
}
