//! Behaviour when a node or the whole cluster runs out of memory.

use std::fs::File;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::time::{Duration, Instant};

use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;
use rustix::process::Signal;
use scifs_harness::{Cluster, wait_for};

use super::map::PAGE;
use super::process::{ENOSPC, Process, Reply, SIGBUS, Spawn, TIMEOUT, value};

/// The memory budget of one node.
const NODE_PAGES: usize = 4096;
const OPTIONS: &str = "memory=16M";

fn start_process(cluster: &Cluster, node: usize, file: &str) -> Process {
    let mut process = cluster.spawn(node);
    process.open(file);
    process
}

/// Sets a file's final size up front. Growing it page by page involves all nodes each time, which takes
/// minutes on a loaded machine.
fn set_size(process: &mut Process, file: &str, pages: usize) {
    process.run(&format!("truncate {file} {}", pages * PAGE));
}

/// Waits until `pages` are free. A deleted file's memory is freed only after all nodes have released it.
fn wait_for_free_pages(process: &mut Process, cluster: &Cluster, pages: u64) {
    let deadline = Instant::now() + TIMEOUT;
    let command = format!("free {}", cluster.mountpoint(0).display());
    loop {
        let free: u64 = process.run(&command).parse().unwrap();
        if free >= pages {
            return;
        }
        assert!(Instant::now() < deadline, "only {free} pages are free");
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn file_larger_than_one_node_spills_to_other_nodes() {
    let cluster = Cluster::with_options(3, OPTIONS);
    let pages = NODE_PAGES * 2;
    let mut writer = start_process(&cluster, 1, "file");
    set_size(&mut writer, "file", pages);
    assert_eq!(writer.try_run(&format!("fill file 0 {pages} 1")), value(pages));
    for node in 0..3 {
        let mut reader = start_process(&cluster, node, "file");
        assert_eq!(reader.try_run(&format!("check file 0 {pages} 1")), value(pages), "node {node}");
    }
}

#[test]
fn write_waits_for_a_slow_member_that_has_room() {
    let mut cluster = Cluster::with_options(1, "memory=16M,failure_timeout_ms=60000");
    let mut writer = start_process(&cluster, 0, "file");
    let pages = NODE_PAGES * 2;
    set_size(&mut writer, "file", pages);
    // This node becomes the home of every extent, so that it needs the other one only for its memory.
    for page in (0..pages).step_by(512) {
        writer.run(&format!("fill file {page} 1 1"));
    }
    cluster.set_options("memory=64M,failure_timeout_ms=60000");
    cluster.add();
    writer.run(&format!("fill file 0 {} 1", NODE_PAGES / 2));
    cluster.signal(1, Signal::STOP);
    writer.send(&format!("fill file 0 {pages} 1"));
    // A full cluster fails a write within five seconds.
    let early = writer.recv(Duration::from_secs(6));
    cluster.signal(1, Signal::CONT);
    assert_eq!(early, Reply::Pending);
    assert_eq!(writer.recv(TIMEOUT), value(pages));
    assert_eq!(writer.try_run(&format!("check file 0 {pages} 1")), value(pages));
}

/// A nearly full node must stop making itself the home of new extents.
#[test]
fn slow_writer_spills_to_other_nodes() {
    let cluster = Cluster::with_options(2, "memory=256M");
    let mut writer = start_process(&cluster, 0, "file");
    let step = 1024;
    let steps = 92;
    set_size(&mut writer, "file", step * steps);
    for number in 0..steps {
        assert_eq!(
            writer.try_run(&format!("fill file {} {step} 1", number * step)),
            value(step),
            "step {number}"
        );
        // Give the members time to advertise their free memory.
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[test]
fn mapping_larger_than_one_node_spills_to_other_nodes() {
    let cluster = Cluster::with_options(3, OPTIONS);
    let pages = NODE_PAGES * 3 / 2;
    let mut writer = start_process(&cluster, 1, "file");
    set_size(&mut writer, "file", pages);
    writer.run(&format!("map file {pages}"));
    assert_eq!(writer.try_run(&format!("store_all file 0 {pages} 1")), value(pages));
    let mut reader = start_process(&cluster, 2, "file");
    assert_eq!(reader.try_run(&format!("check file 0 {pages} 1")), value(pages));
}

/// A read-only copy must be evictable even if its home is full, as long as another node has the page.
#[test]
fn full_cluster_is_readable_from_all_nodes() {
    let cluster = Cluster::with_options(3, OPTIONS);
    let step = 16;
    let mut writers = [0, 1, 2].map(|node| {
        let file = format!("file{node}");
        let mut process = start_process(&cluster, node, &file);
        set_size(&mut process, &file, 2 * NODE_PAGES);
        (process, file, Some(0), 0)
    });
    while writers.iter().any(|(.., next, _)| next.is_some()) {
        for (process, file, next, filled) in &mut writers {
            let Some(at) = *next else { continue };
            let reply = process.run(&format!("fill {file} {at} {step} 1"));
            let pages: usize = reply.split(' ').next().unwrap().parse().unwrap();
            *filled += pages;
            *next = (pages == step).then_some(at + step);
        }
    }
    for node in 0..3 {
        for (_, file, _, filled) in &writers {
            let mut reader = start_process(&cluster, node, file);
            let read = reader.try_run(&format!("check {file} 0 {filled} 1"));
            assert_eq!(read, value(filled), "{file} on node {node}");
        }
    }
}

/// Creates one spare file per node, to delete once the cluster is full, and one file that is kept.
fn prepare(cluster: &Cluster) -> [Process; 2] {
    [0, 1].map(|node| {
        let mut process = start_process(cluster, node, "kept");
        set_size(&mut process, "kept", 2 * SPARE_PAGES);
        process.run(&format!("fill kept {} {SPARE_PAGES} 1", node * SPARE_PAGES));
        let spare = format!("spare{node}");
        process.open(&spare);
        set_size(&mut process, &spare, SPARE_PAGES);
        assert_eq!(process.try_run(&format!("fill {spare} 0 {SPARE_PAGES} 9")), value(SPARE_PAGES));
        process.run(&format!("close {spare}"));
        process
    })
}

const SPARE_PAGES: usize = NODE_PAGES / 4;

/// A free page count that is reached only after both spare files have been freed. Each node reserves a
/// sixteenth of its memory, and one spare file plus both reserves is less than this.
const BOTH_SPARES: u64 = (SPARE_PAGES * 2 - SPARE_PAGES / 4) as u64;

/// Checks that all data is readable on both nodes of a full cluster, and that deleting files makes it
/// writable again.
fn check_intact_and_recovers(cluster: &Cluster, mut processes: [Process; 2], filled: usize) {
    check_contents(&mut processes, filled);
    for node in 0..2 {
        processes[0].run(&format!("unlink {}", cluster.path(0, &format!("spare{node}")).display()));
    }
    wait_for_free_pages(&mut processes[0], cluster, BOTH_SPARES);
    check_contents(&mut processes, filled);
    fill_with_retry(&mut processes[1], "kept", 100, 4);
    assert_eq!(processes[0].try_run("check kept 0 100 4"), value(100));
    let few = SPARE_PAGES / 8;
    processes[0].open("again");
    fill_with_retry(&mut processes[0], "again", few, 5);
    assert_eq!(processes[0].try_run(&format!("check again 0 {few} 5")), value(few));
}

/// Fills pages, retrying on `ENOSPC`: a node's view of its peers' free memory may be stale.
pub(super) fn fill_with_retry(process: &mut Process, file: &str, pages: usize, seed: usize) {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match process.run(&format!("fill {file} 0 {pages} {seed}")) {
            reply if reply == pages.to_string() => return,
            reply => assert!(reply.ends_with(" errno 28") && Instant::now() < deadline, "{reply}"),
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Writes from page `first` until `ENOSPC` and returns the number of pages written.
fn fill_up(process: &mut Process, first: usize) -> usize {
    let reply = process.run(&format!("fill filler {first} {} 2", 4 * NODE_PAGES - first));
    let (filled, error) = reply.split_once(' ').unwrap_or_else(|| panic!("expected ENOSPC, got {reply}"));
    assert_eq!(error, "errno 28", "after {filled} pages");
    filled.parse().unwrap()
}

fn check_contents(processes: &mut [Process; 2], filled: usize) {
    for (process, node) in processes.iter_mut().zip(0..) {
        process.open_as("filler", "r");
        assert_eq!(
            process.try_run(&format!("check kept 0 {} 1", 2 * SPARE_PAGES)),
            value(2 * SPARE_PAGES),
            "node {node}"
        );
        assert_eq!(process.try_run(&format!("check filler 0 {filled} 2")), value(filled), "node {node}");
    }
}

#[test]
fn writes_to_a_full_cluster_fail_with_enospc_until_a_file_is_deleted() {
    let cluster = Cluster::with_options(2, OPTIONS);
    let mut processes = prepare(&cluster);
    processes[0].open("partial");
    processes[0].run("pwrite partial 0 7");
    processes[0].open("filler");
    set_size(&mut processes[0], "filler", 4 * NODE_PAGES);
    let mut filled = fill_up(&mut processes[0], 0);
    // Only the write's first page has memory. None of the failed write's data may appear when the file is
    // extended later. Eviction to the other node can free memory temporarily, so refill until the write
    // fails.
    let failure = loop {
        match processes[0].try_run("write_ones partial 8 256") {
            Reply::Ok(_) => processes[0].run("truncate partial 8"),
            failure => break failure,
        };
        filled += fill_up(&mut processes[0], filled);
    };
    assert_eq!(failure, ENOSPC);
    assert!(
        filled + 4 * SPARE_PAGES > NODE_PAGES * 5 / 4,
        "only {filled} pages fit, barely more than one node holds"
    );
    processes[0].run("close filler");
    assert_eq!(processes[0].run("size partial"), "8");
    processes[0].run("truncate partial 8192");
    assert_eq!(processes[0].try_run("zeros partial 8 8184"), value(8184));
    check_intact_and_recovers(&cluster, processes, filled);
}

/// A deleted file keeps its memory for about a second, and two of these do not fit.
#[test]
fn deleting_a_file_makes_room_for_the_next_at_once() {
    for nodes in [1, 2] {
        let cluster = Cluster::with_options(nodes, OPTIONS);
        let pages = nodes * NODE_PAGES * 5 / 8;
        let mut writer = cluster.spawn(0);
        for seed in 1..4 {
            writer.open("file");
            set_size(&mut writer, "file", pages);
            assert_eq!(writer.try_run(&format!("fill file 0 {pages} {seed}")), value(pages), "{nodes} nodes");
            writer.run("close file");
            std::fs::remove_file(cluster.path(nodes - 1, "file")).unwrap();
        }
    }
}

/// Punching a hole must not allocate memory.
#[test]
fn holes_can_be_punched_in_a_full_cluster() {
    let cluster = Cluster::with_options(2, OPTIONS);
    let mut processes = prepare(&cluster);
    processes[0].open("filler");
    set_size(&mut processes[0], "filler", 4 * NODE_PAGES);
    fill_up(&mut processes[0], 0);
    // An aligned hole, an unaligned one that spans pages, and one inside a single page.
    let holes = [(PAGE, 100 * PAGE), (200 * PAGE + 7, 20 * PAGE), (300 * PAGE + 7, 70)];
    for (node, spare) in [(0, "spare0"), (1, "spare0"), (0, "spare1"), (1, "spare1")] {
        let file = File::options().write(true).open(cluster.path(node, spare)).unwrap();
        for (offset, bytes) in holes {
            let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            let punched = fallocate(&file, flags, offset as u64, bytes as u64);
            punched.unwrap_or_else(|error| panic!("{spare} on node {node} at {offset}: {error}"));
        }
        processes[1 - node].open(spare);
        for (offset, bytes) in holes {
            let zeros = processes[1 - node].try_run(&format!("zeros {spare} {offset} {bytes}"));
            assert_eq!(zeros, value(bytes), "{spare} at {offset}");
        }
    }
}

#[test]
fn stores_to_a_full_cluster_raise_sigbus_without_data_loss() {
    let cluster = Cluster::with_options(2, OPTIONS);
    let processes = prepare(&cluster);
    let pages = 4 * NODE_PAGES;
    let mut victim = start_process(&cluster, 1, "filler");
    set_size(&mut victim, "filler", pages);
    victim.run(&format!("map filler {pages}"));
    victim.send(&format!("store_all filler 0 {pages} 2"));
    assert_eq!(victim.recv(TIMEOUT), SIGBUS);
    let mut reader = start_process(&cluster, 0, "filler");
    let stored: usize = reader.run(&format!("check_stores filler 0 {pages} 2")).parse().unwrap();
    assert!(
        stored + 4 * SPARE_PAGES > NODE_PAGES * 5 / 4,
        "only {stored} pages fit, barely more than one node holds"
    );
    drop(reader);
    check_intact_and_recovers(&cluster, processes, stored);
}

fn allocate(
    cluster: &Cluster,
    node: usize,
    name: &str,
    flags: FallocateFlags,
    pages: usize,
) -> Result<(), Errno> {
    fallocate(cluster.open(node, name), flags, 0, (pages * PAGE) as u64)
}

#[test]
fn allocated_pages_can_be_written_from_any_node_of_a_full_cluster() {
    let cluster = Cluster::with_options(3, OPTIONS);
    let pages = NODE_PAGES * 5 / 4;
    let mut processes = [0, 1, 2].map(|node| start_process(&cluster, node, "reserved"));
    // Neither existing data nor holes that were only read may stop the rest from being allocated.
    set_size(&mut processes[0], "reserved", pages / 2);
    processes[1].run("fill reserved 0 8 1");
    processes[1].run(&format!("zeros reserved {} {}", 8 * PAGE, pages / 4 * PAGE));
    allocate(&cluster, 0, "reserved", FallocateFlags::empty(), pages).unwrap();
    allocate(&cluster, 1, "appended", FallocateFlags::KEEP_SIZE, 300).unwrap();
    assert_eq!(processes[2].try_run("check reserved 0 8 1"), value(8));
    for process in processes.iter_mut() {
        process.open("filler");
    }
    set_size(&mut processes[0], "filler", 4 * NODE_PAGES);
    let filled = processes.iter_mut().fold(0, |filled, process| filled + fill_up(process, filled));
    assert!(filled + pages < 3 * NODE_PAGES, "{filled} pages were written besides the allocated ones");
    assert_eq!(allocate(&cluster, 2, "more", FallocateFlags::empty(), NODE_PAGES / 4), Err(Errno::NOSPC));
    assert_eq!(allocate(&cluster, 2, "reserved", FallocateFlags::empty(), pages), Ok(()));

    assert_eq!(processes[2].try_run(&format!("fill reserved 0 {pages} 3")), value(pages));
    processes[1].run(&format!("map reserved {pages}"));
    assert_eq!(processes[1].try_run(&format!("store_all reserved 0 {pages} 4")), value(pages));
    assert_eq!(processes[0].try_run(&format!("check reserved 0 {pages} 4")), value(pages));
    processes[0].open("appended");
    assert_eq!(processes[0].try_run("fill appended 0 300 5"), value(300));
    assert_eq!(processes[2].try_run(&format!("check filler 0 {filled} 2")), value(filled));
}

#[test]
fn allocation_that_cannot_fit_takes_no_memory_and_truncation_frees_one_that_does() {
    let cluster = Cluster::with_options(2, OPTIONS);
    let used = || [0, 1].map(|node| cluster.status(node)["memory"]["segments_bytes"].as_u64().unwrap());
    assert_eq!(allocate(&cluster, 0, "file", FallocateFlags::empty(), 2 * NODE_PAGES), Err(Errno::NOSPC));
    assert_eq!((used(), cluster.path(0, "file").metadata().unwrap().len()), ([0, 0], 0));
    allocate(&cluster, 0, "file", FallocateFlags::empty(), 1).unwrap();
    allocate(&cluster, 0, "file", FallocateFlags::KEEP_SIZE, NODE_PAGES).unwrap();
    assert!(used().iter().sum::<u64>() >= (NODE_PAGES * PAGE) as u64);
    cluster.open(1, "file").set_len(0).unwrap();
    wait_for("the allocated pages to be freed", || (used() == [0, 0]).then_some(()));
}

#[test]
fn overwriting_whole_pages_does_not_fetch_them() {
    let cluster = Cluster::new(3);
    let mut expected = vec![1; 600 * PAGE];
    std::fs::write(cluster.path(0, "file"), &expected).unwrap();
    cluster.open(2, "file").read_exact_at(&mut [0; 8 * PAGE], 0).unwrap();
    let file = cluster.open(1, "file");
    let single_pages = (0..40).map(|page| (page * PAGE, PAGE));
    for (offset, bytes) in single_pages.chain([(40 * PAGE, 200 * PAGE), (400 * PAGE + 1, 100 * PAGE)]) {
        file.write_all_at(&vec![2; bytes], offset as u64).unwrap();
        expected[offset..offset + bytes].fill(2);
    }
    let received = cluster.counter(1, "scifs_pages_received_total");
    assert_eq!(received, 2, "only the ends of the unaligned write need their old contents");
    assert!((0..3).all(|node| std::fs::read(cluster.path(node, "file")).unwrap() == expected));
}

#[test]
fn allocation_includes_the_replicas_that_the_cluster_has_nodes_for() {
    let mut cluster = Cluster::with_options(1, "memory=16M,replicas=2");
    allocate(&cluster, 0, "alone", FallocateFlags::empty(), 1).unwrap();
    cluster.add();
    allocate(&cluster, 0, "file", FallocateFlags::empty(), 1000).unwrap();
    assert!(cluster.status(1)["memory"]["segments_bytes"].as_u64() >= Some(1000 * PAGE as u64));
}

/// RocksDB reserves room for its logs in this way, and gives it back when it closes them.
#[test]
fn reservation_past_eof_is_counted_and_truncation_to_the_same_size_frees_it() {
    const RESERVED: u64 = 4 << 20;
    let cluster = Cluster::with_options(2, "memory=64M,replicas=2");
    let stored = || [0, 1].map(|node| cluster.status(node)["memory"]["segments_bytes"].as_u64().unwrap());
    let file = cluster.open(0, "log");
    file.write_all_at(b"abc", 0).unwrap();
    fallocate(&file, FallocateFlags::KEEP_SIZE, 0, RESERVED).unwrap();
    assert_eq!(file.metadata().unwrap().blocks() * 512, RESERVED);
    assert_eq!(stored(), [RESERVED; 2]);
    file.set_len(3).unwrap();
    assert_eq!(file.metadata().unwrap().blocks() * 512, PAGE as u64);
    wait_for("both replicas to be freed", || (stored() == [PAGE as u64; 2]).then_some(()));
    assert_eq!(std::fs::read(cluster.path(1, "log")).unwrap(), b"abc");
}
