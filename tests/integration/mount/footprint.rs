//! The daemon's resident memory, threads and descriptors, compared with what `scifs status` reports.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use scifs_harness::Cluster;
use scios::sample_size;

use super::process::{Reply, Spawn, TIMEOUT};

const MIB: u64 = 1 << 20;

/// The resident memory beyond `memory=` that docs/operations/memory.md allows.
const OVERHEAD_BYTES_MAX: u64 = 128 * MIB;

/// Connections, pipes and the like, plus the memfds of idle files.
const DESCRIPTORS_MAX: usize = 64 + 256;

/// Returns a number from the daemon's `/proc/PID/status`.
fn process_status(cluster: &Cluster, node: usize, key: &str) -> u64 {
    let status = fs::read_to_string(cluster.proc_dir(node).join("status")).unwrap();
    let value = status.lines().find_map(|line| line.strip_prefix(key)?.split_whitespace().nth(1));
    value.unwrap().parse().unwrap()
}

fn resident_bytes(cluster: &Cluster, node: usize) -> u64 {
    process_status(cluster, node, "VmRSS") << 10
}

fn descriptors(cluster: &Cluster, node: usize) -> usize {
    fs::read_dir(cluster.proc_dir(node).join("fd")).unwrap().count()
}

fn reported(cluster: &Cluster, node: usize, key: &str) -> u64 {
    cluster.status(node)["memory"][key].as_u64().unwrap_or_else(|| panic!("status lacks {key}"))
}

fn used_bytes(cluster: &Cluster, node: usize) -> u64 {
    cluster.status(node)["used_bytes"].as_u64().unwrap()
}

fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !holds() {
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

fn assert_within_budget(cluster: &Cluster, node: usize) {
    let used = used_bytes(cluster, node);
    let budget = reported(cluster, node, "budget_bytes");
    assert!(used <= budget, "node {node} uses {used} of {budget} bytes");
    let resident = resident_bytes(cluster, node);
    assert!(resident <= used + OVERHEAD_BYTES_MAX, "node {node}: {resident} bytes resident, {used} reported");
}

/// Long names make the namespace grow faster.
fn name(number: usize) -> String {
    format!("{number:0200}")
}

fn contents(number: usize) -> String {
    format!("{number:100}")
}

fn write(cluster: &Cluster, node: usize, number: usize) -> io::Result<()> {
    fs::write(cluster.path(node, &name(number)), contents(number))
}

fn check(cluster: &Cluster, node: usize, files: usize) {
    for number in 0..files {
        let found = fs::read_to_string(cluster.path(node, &name(number))).unwrap();
        assert_eq!(found, contents(number), "node {node}");
    }
}

/// Calls `create` with ascending numbers until ENOSPC, and returns the number of successes.
fn create_until_full(mut create: impl FnMut(usize) -> io::Result<()>) -> usize {
    let (created, error) = (0..20_000).find_map(|n| Some((n, create(n).err()?))).expect("no ENOSPC");
    assert_eq!(error.kind(), ErrorKind::StorageFull, "after {created} files");
    created
}

fn delete_all_and_wait(cluster: &Cluster, nodes: usize) {
    for entry in fs::read_dir(cluster.mountpoint(0)).unwrap() {
        fs::remove_file(entry.unwrap().path()).unwrap();
    }
    eventually("the memory is freed", || (0..nodes).all(|node| used_bytes(cluster, node) < MIB / 4));
}

/// Node 0 writes the files, node 1 reads them, and node 2 only holds the namespace.
#[test]
fn status_accounts_for_small_files_and_they_hold_no_descriptors() {
    let files = sample_size(2000, 100_000);
    let cluster = Cluster::with_options(3, "memory=1G");
    let before = [0, 1, 2].map(|node| resident_bytes(&cluster, node));
    for number in 0..files {
        write(&cluster, 0, number).unwrap();
    }
    check(&cluster, 1, files);
    for (node, before) in before.into_iter().enumerate() {
        let grown = resident_bytes(&cluster, node).saturating_sub(before);
        let used = used_bytes(&cluster, node);
        assert!(grown <= used + 12 * MIB, "node {node} grew by {grown} bytes and reports {used}");
        assert!(descriptors(&cluster, node) <= DESCRIPTORS_MAX, "node {node}");
        assert!(reported(&cluster, node, "metadata_bytes") >= 500 * files as u64, "node {node}");
        assert_within_budget(&cluster, node);
    }
    delete_all_and_wait(&cluster, 3);
}

#[test]
fn status_accounts_for_the_page_metadata_of_a_large_file() {
    let bytes = sample_size(32, 900) * MIB;
    let cluster = Cluster::with_options(1, "memory=1G");
    let file = cluster.open(0, "large");
    let block = vec![7; MIB as usize];
    (0..bytes).step_by(block.len()).for_each(|offset| file.write_all_at(&block, offset).unwrap());
    drop(file);
    assert!((bytes / 200..bytes / 50).contains(&reported(&cluster, 0, "metadata_bytes")));
    assert_within_budget(&cluster, 0);
    delete_all_and_wait(&cluster, 1);
}

#[test]
fn small_files_fill_a_node_without_loss_until_they_are_deleted() {
    let cluster = Cluster::with_options(1, "memory=16M");
    let files = create_until_full(|number| write(&cluster, 0, number));
    assert!(files > 1500, "only {files} files fit");
    // Empty files need memory too.
    create_until_full(|number| fs::write(cluster.path(0, &name(files + 1 + number)), ""));
    assert_within_budget(&cluster, 0);
    check(&cluster, 0, files);
    delete_all_and_wait(&cluster, 1);
    write(&cluster, 0, 0).unwrap();
}

/// The small node starts out full of pages. It must make room for the namespace, and then for each file that
/// it reads.
#[test]
fn namespace_never_outgrows_the_smallest_member() {
    let mut cluster = Cluster::with_options(1, "memory=16M");
    let filler = cluster.open(0, "filler");
    let block = vec![7; 1 << 16];
    let blocks = create_until_full(|number| filler.write_all_at(&block, (number * block.len()) as u64));
    drop(filler);
    cluster.set_options("memory=256M");
    cluster.add();
    let files = create_until_full(|number| write(&cluster, 1, number));
    assert!(files > 2000, "only {files} files fit");
    eventually("the small node has made room", || reported(&cluster, 0, "free_bytes") > 0);
    check(&cluster, 0, files);
    let filler = fs::read(cluster.path(0, "filler")).unwrap();
    assert!(filler[..blocks * block.len()].iter().all(|byte| *byte == 7));
    assert_within_budget(&cluster, 0);
    delete_all_and_wait(&cluster, 2);
    write(&cluster, 1, 0).unwrap();
}

#[test]
fn files_release_their_descriptor_after_leaving_the_fast_path() {
    let cluster = Cluster::new(1);
    let mut process = cluster.spawn(0);
    let files = 2 * DESCRIPTORS_MAX;
    for number in 0..files {
        process.open(&number.to_string());
        for command in ["truncate # 4096", "share # 1", "store # 0 #", "unmap # 0 1", "close #"] {
            process.run(&command.replace('#', &number.to_string()));
        }
    }
    eventually("the memfds are closed", || descriptors(&cluster, 0) <= DESCRIPTORS_MAX);
    for number in 0..files {
        process.open(&number.to_string());
        process.run(&format!("share {number} 1"));
        assert_eq!(process.run(&format!("load {number} 0")), number.to_string());
    }
}

/// The transfers cannot finish while node 1, which has the pages, is stopped.
#[test]
fn blocked_transfers_of_one_user_exceed_no_bound_and_do_not_block_another_user() {
    const THREADS: usize = 300;
    const BLOCKS: u8 = 20;
    let expected: Vec<u8> = (1..=BLOCKS).flat_map(|byte| vec![byte; MIB as usize]).collect();
    for operation in ["write", "read"] {
        let cluster = Cluster::with_options(2, "memory=64M,allow_other,failure_timeout_ms=120000");
        let initial = if operation == "read" { expected.clone() } else { vec![0xff; expected.len()] };
        fs::write(cluster.path(1, "crowded"), initial).unwrap();
        let own = cluster.open(0, "own");
        let block = vec![7; MIB as usize];
        own.write_all_at(&block, 0).unwrap();
        let mut nobody = cluster.spawn(0);
        nobody.open("crowded");
        nobody.run("size crowded");
        nobody.run("become 65534");

        cluster.signal(1, Signal::STOP);
        nobody.run(&format!("crowd crowded {operation} {THREADS} {BLOCKS}"));
        eventually("all threads are blocked", || nobody.blocked_threads() == THREADS);
        let mut root = cluster.spawn(0);
        root.open("own");
        root.run("write_ones own 0 256");
        assert_eq!(root.run(&format!("zeros own 0 {MIB}")), "0");
        cluster.signal(1, Signal::CONT);

        assert_eq!(nobody.run("join_crowd"), THREADS.to_string(), "{operation}");
        assert!(fs::read(cluster.path(0, "crowded")).unwrap() == expected, "{operation}");
        let peak = process_status(&cluster, 0, "VmHWM") << 10;
        assert!(peak <= 64 * MIB + OVERHEAD_BYTES_MAX, "{operation}: {} MiB were resident", peak / MIB);
    }
}

#[test]
fn renames_on_another_node_add_no_threads_while_a_directory_is_locked() {
    const RENAMES: u64 = 100;
    let cluster = Cluster::new(2);
    for number in 0..RENAMES {
        fs::create_dir_all(cluster.path(1, &format!("locked/{number}"))).unwrap();
    }
    // The buffer of getdents(2) is on a mount whose daemon is stopped.
    let stopped = Cluster::new(1);
    let mut lister = stopped.spawn(0);
    lister.open("buffer");
    lister.run("truncate buffer 4096");
    lister.run("map buffer 1");
    let marker = cluster.open(0, "marker");
    let before = process_status(&cluster, 0, "Threads");
    stopped.signal(0, Signal::STOP);
    lister.send(&format!("list_into {} buffer", cluster.path(0, "locked").display()));
    // The metric appears with the first READDIR, which the kernel sends with the lock held.
    eventually("the directory has been read", || {
        cluster.status(0)["metrics"].to_string().contains("readdir")
    });

    for number in 0..RENAMES {
        let from = cluster.path(1, &format!("locked/{number}"));
        fs::rename(from, cluster.path(1, &number.to_string())).unwrap();
    }
    // Extending a file waits until the nodes that have it open have applied all earlier events.
    cluster.open(1, "marker").set_len(1).unwrap();
    let added = process_status(&cluster, 0, "Threads").saturating_sub(before);
    assert_eq!(lister.recv(Duration::ZERO), Reply::Pending);
    stopped.signal(0, Signal::CONT);
    assert!(matches!(lister.recv(TIMEOUT), Reply::Ok(_)));
    assert!(added < RENAMES / 4, "{RENAMES} renames added {added} threads");
    drop(marker);
}
