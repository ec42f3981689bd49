//! Nodes that are killed, or are stopped or isolated for longer than the failure timeout.

use std::fs;
use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::program::{Answer, EAGAIN, EIO, PATIENCE, Program, SIGBUS, value};
use crate::support::Cluster;

const OPTIONS: &str = "memory=64M,failure_timeout_ms=4000";
/// An upper bound for accessing a resident page, even on a loaded machine.
const LOCAL_ACCESS_TIMEOUT: Duration = Duration::from_secs(5);

/// Starts one process per node with the test file open and mapped.
fn start_processes(cluster: &Cluster, nodes: usize) -> Vec<Program> {
    let start = |node| {
        let mut process = cluster.program(node);
        process.open("file");
        if node == 0 {
            process.get("truncate file 65536");
        }
        process.get("map file 16");
        process
    };
    (0..nodes).map(start).collect()
}

/// Runs a command that must succeed or fail with `EIO`.
fn expect_ok_or_eio(process: &mut Program, command: &str) -> Answer {
    let answer = process.ask(command);
    assert!(matches!(answer, Answer::Ok(_)) || answer == EIO, "{command}: {answer:?}");
    answer
}

/// Waits until a node has rejoined. Until then it returns `EIO`.
fn wait_until_rejoined(cluster: &Cluster, node: usize) {
    let deadline = Instant::now() + PATIENCE;
    while let Err(error) = fs::write(cluster.path(node, "served"), b"again") {
        assert_eq!(error.raw_os_error(), Some(5), "{error}");
        assert!(Instant::now() < deadline, "node {node} did not rejoin");
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Runs a command that must succeed or report that its page was lost with the failed node.
fn expect_ok_or_lost(process: &mut Program, command: &str) {
    let answer = process.ask(command);
    assert!(matches!(answer, Answer::Ok(_)) || [EIO, SIGBUS].contains(&answer), "{command}: {answer:?}");
}

#[test]
fn expelled_node_rejoins_without_stale_data() {
    let cluster = Cluster::with(3, OPTIONS);
    let mut all = start_processes(&cluster, 2);
    all[0].get("store file 1 11");
    all[1].get("store file 6 22");
    let mut writer = cluster.program(0);
    writer.open("other");
    writer.get("fill other 0 4 1");
    // Populate node 2's frames, page cache, sizes and directory entries.
    let mut reader = cluster.program(2);
    for name in ["file", "other"] {
        reader.open_as(name, "r");
        reader.get(&format!("map {name} {}", if name == "file" { 16 } else { 4 }));
    }
    assert_eq!([reader.get("load file 1"), reader.get("load file 6")], ["11", "22"]);
    assert_eq!((reader.get("check other 0 4 1"), reader.get("size other")), ("4".into(), "16384".into()));
    let mut waiter = cluster.program(2);
    waiter.open("file");

    cluster.signal(2, Signal::STOP);
    waiter.begin_waiting("pread file 1");
    assert_eq!(expect_ok_or_eio(&mut all[0], "store file 1 111"), value(0));
    assert_eq!(expect_ok_or_eio(&mut all[1], "pwrite file 6 222"), value(8));
    assert_eq!(expect_ok_or_eio(&mut all[1], "store file 12 333"), value(0));
    assert_eq!(expect_ok_or_eio(&mut writer, "truncate other 4096"), value(0));
    assert_eq!(expect_ok_or_eio(&mut writer, "truncate other 8192"), value(0));
    fs::write(cluster.path(0, "new"), b"made meanwhile").unwrap();
    cluster.signal(2, Signal::CONT);

    let outcome = waiter.answer(PATIENCE);
    assert!(outcome == EIO || outcome == value(111), "read blocked on the stopped node: {outcome:?}");
    wait_until_rejoined(&cluster, 2);
    // Descriptors and mappings from the previous incarnation must see the new data too.
    for (page, expected) in [(1, "111"), (6, "222"), (12, "333")] {
        assert_eq!(reader.get(&format!("load file {page}")), expected);
        assert_eq!(waiter.get(&format!("pread file {page}")), expected);
    }
    assert_eq!(reader.get("size other"), "8192");
    assert_eq!([reader.get("check other 0 4 1"), reader.get("pread other 1")], ["1", "0"]);
    assert_eq!([reader.get("load other 1"), reader.get("pread other 2")], ["0", "0"]);
    assert_eq!(reader.get(&format!("stat {}", cluster.path(2, "other").display())), "8192");
    assert_eq!(fs::read(cluster.path(2, "new")).unwrap(), b"made meanwhile");
    // Coherence works in both directions again.
    waiter.get("map file 16");
    waiter.get("store file 1 5");
    assert_eq!(all[0].get("load file 1"), "5");
    all[1].get("store file 6 6");
    assert_eq!([waiter.get("load file 6"), reader.get("load file 6")], ["6", "6"]);
    waiter.get("flock file exclusive try");
}

#[test]
fn pages_lost_with_a_stopped_node_can_be_overwritten() {
    let cluster = Cluster::with(3, OPTIONS);
    let mut all = start_processes(&cluster, 3);
    (0..4).for_each(|page| drop(all[2].get(&format!("store file {page} 22"))));
    all[2].get("flock file exclusive try");
    let mut sharer = cluster.program(2);
    sharer.open("file");
    sharer.get("share file 16");
    cluster.signal(2, Signal::STOP);
    expect_ok_or_lost(&mut all[0], "pread file 1");
    expect_ok_or_lost(&mut all[1], "load file 2");
    assert_eq!(expect_ok_or_eio(&mut all[0], "flock file exclusive wait"), value(0));
    assert_eq!(expect_ok_or_eio(&mut all[0], "fill file 1 1 7"), value(1), "full-page overwrite");
    assert_eq!(expect_ok_or_eio(&mut all[0], "check file 1 1 7"), value(1));
    cluster.signal(2, Signal::CONT);
    wait_until_rejoined(&cluster, 2);
    // Node 2 has lost its lock, so its existing descriptors and mappings of the file must fail.
    assert_eq!([all[2].ask("pread file 1"), all[2].ask("pwrite file 1 22")], [EIO, EIO]);
    assert_eq!(all[2].ask("flock file none try"), EIO, "unlocking a lost lock");
    assert_eq!([all[2].ask("load file 1"), sharer.ask("load file 1")], [SIGBUS, SIGBUS]);
    let mut fresh = cluster.program(2);
    fresh.open("file");
    assert_eq!(fresh.get("check file 1 1 7"), "1");
    assert_eq!(fresh.ask("flock file exclusive try"), EAGAIN);
}

#[test]
fn unlinked_file_on_an_expelled_node_never_shows_another_files_data() {
    let cluster = Cluster::with(3, OPTIONS);
    let mut process = cluster.program(2);
    process.open("gone");
    process.get("fill gone 0 4 1");
    cluster.signal(2, Signal::STOP);
    fs::remove_file(cluster.path(0, "gone")).unwrap();
    let mut others = start_processes(&cluster, 1);
    expect_ok_or_eio(&mut others[0], "pwrite file 1 1");
    cluster.signal(2, Signal::CONT);
    // The node may serve its own copy until it learns that it was expelled.
    let deadline = Instant::now() + PATIENCE;
    let answer = loop {
        match process.ask("check gone 0 1 1") {
            Answer::Ok(matching) if matching == "1" && Instant::now() < deadline => {}
            other => break other,
        }
    };
    assert!(matches!(answer, Answer::Errno(_)), "{answer:?}");
    wait_until_rejoined(&cluster, 2);
    // The other nodes free the inode asynchronously after the unlink.
    while process.ask("check gone 0 1 1") == value(0) {
        assert!(Instant::now() < deadline);
    }
    assert!(matches!(process.ask("check gone 0 1 1"), Answer::Errno(_)));
}

#[test]
fn survivors_make_progress_after_a_node_is_killed() {
    for victim in [0, 2] {
        let cluster = Cluster::with(3, OPTIONS);
        let mut all = start_processes(&cluster, 3);
        for page in 0..8 {
            all[victim].get(&format!("store file {page} {page}"));
        }
        all[victim].get("lock file posix try write 0 0");
        cluster.signal(victim, Signal::KILL);
        for node in (0..3).filter(|node| *node != victim) {
            for command in ["pread file 1", "pwrite file 2 2", "lock file posix wait write 0 0", "size file"]
            {
                expect_ok_or_lost(&mut all[node], command);
            }
            expect_ok_or_eio(&mut all[node], "lock file posix try none 0 0");
            expect_ok_or_eio(&mut all[node], &format!("list {}", cluster.mountpoint(node).display()));
        }
    }
}

#[test]
fn node_without_quorum_blocks_until_its_peers_return() {
    let cluster = Cluster::with(3, OPTIONS);
    let mut all = start_processes(&cluster, 3);
    all[2].get("store file 1 11");
    all[2].get("store file 2 12");
    cluster.signal(0, Signal::STOP);
    cluster.signal(1, Signal::STOP);
    // When node 2's lease expires, it invalidates its page cache and loads start to block.
    let deadline = Instant::now() + PATIENCE;
    loop {
        all[2].begin("load file 1");
        match all[2].answer(LOCAL_ACCESS_TIMEOUT) {
            Answer::Ok(value) => assert!(value == "11" && Instant::now() < deadline, "{value}"),
            Answer::Nothing => break,
            other => panic!("{other:?}"),
        }
    }
    let mut late = cluster.program(2);
    late.begin(&format!("stat {}", cluster.path(2, "file").display()));
    assert!(!matches!(late.answer(Duration::from_millis(300)), Answer::Ok(_)));
    cluster.signal(0, Signal::CONT);
    cluster.signal(1, Signal::CONT);
    // The blocked load succeeds, or raises SIGBUS if a node was expelled.
    let outcome = all[2].answer(PATIENCE);
    assert!([value(11), Answer::Died(7)].contains(&outcome), "{outcome:?}");
    (0..3).for_each(|node| wait_until_rejoined(&cluster, node));
    let mut fresh = start_processes(&cluster, 3);
    fresh[0].get("store file 1 100");
    assert_eq!(fresh[1].get("load file 1"), "100");
    assert_eq!(fresh[2].get("pread file 1"), "100");
}
