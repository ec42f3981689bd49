//! The info, prefetch, pin and release ioctls of `scifs_client::abi`.

use std::time::{Duration, Instant};

use rustix::process::Signal;
use scifs_client::abi::CONTROL_NAME;
use scifs_harness::Cluster;

use super::process::{EBADF, EINTR, EINVAL, EIO, ENOTTY, Process, Reply, Spawn, TIMEOUT};

fn info_field(process: &mut Process, file: &str, name: &str) -> u64 {
    let info = process.run(&format!("info {file}"));
    let field = info.split(' ').find_map(|field| field.strip_prefix(name)?.strip_prefix('='));
    field.unwrap_or_else(|| panic!("no {name} in {info}")).parse().unwrap()
}

#[test]
fn info_describes_the_node_and_cluster_for_files_and_directories() {
    let cluster = Cluster::new(2);
    for (node, expected) in [(0, 1), (1, 2)] {
        let mut process = cluster.spawn(node);
        process.open("file");
        process.open_as(".", "r");
        for file in ["file", "."] {
            assert_eq!(info_field(&mut process, file, "node"), expected);
            assert_eq!(info_field(&mut process, file, "nodes"), 2);
            assert_eq!(info_field(&mut process, file, "version"), 2);
            assert_eq!(info_field(&mut process, file, "budget"), 128 << 20);
        }
    }
}

#[test]
fn prefetch_transfers_pages_before_they_are_accessed() {
    const PAGES: u64 = 5_000;
    let cluster = Cluster::new(2);
    let mut both = [cluster.spawn(0), cluster.spawn(1)];
    for process in both.iter_mut() {
        process.open("file");
    }
    both[0].run(&format!("truncate file {}", PAGES * 4096));
    both[0].run(&format!("fill file 0 {PAGES} 7"));
    let before = info_field(&mut both[1], "file", "received");
    both[1].run(&format!("prefetch file 0 {PAGES} read"));
    let deadline = Instant::now() + TIMEOUT;
    while info_field(&mut both[1], "file", "received") < before + PAGES {
        assert!(Instant::now() < deadline, "prefetch is incomplete: {}", both[1].run("info file"));
        std::thread::sleep(Duration::from_millis(1));
    }
    let prefetched = info_field(&mut both[1], "file", "received");
    assert_eq!(both[1].run(&format!("check file 0 {PAGES} 7")), PAGES.to_string());
    assert_eq!(
        info_field(&mut both[1], "file", "received"),
        prefetched,
        "the read must not fetch more pages"
    );
    both[1].run("prefetch file 4000 5000 write");
    both[1].run("prefetch file 9000 1 read");
}

/// Returns two nodes and a process on the first, which has opened a file that the second has written.
fn with_remote_pages(options: &str, pages: u64) -> (Cluster, Process) {
    let cluster = Cluster::with_options(2, options);
    let mut reader = cluster.spawn(0);
    let mut writer = cluster.spawn(1);
    writer.open("file");
    writer.run(&format!("fill file 0 {pages} 7"));
    writer.run("close file");
    reader.open_as("file", "r");
    (cluster, reader)
}

#[test]
fn vectored_prefetch_returns_once_all_ranges_have_arrived() {
    // The ranges do not fit in the first windows.
    let (_cluster, mut reader) = with_remote_pages("memory=128M", 7 * 700);
    let before = info_field(&mut reader, "file", "received");
    reader.run("prefetchv file 128 1 700");
    assert_eq!(info_field(&mut reader, "file", "received") - before, 4 * 700);
}

#[test]
fn blocked_prefetch_is_interruptible_and_reports_lost_pages() {
    let (mut cluster, mut reader) = with_remote_pages("memory=128M", 4);
    cluster.signal(1, Signal::STOP);
    reader.run_until_blocked("prefetchv file 2 1 1");
    reader.signal(Signal::INT);
    assert_eq!(reader.recv(TIMEOUT), EINTR);
    cluster.kill(1);
    assert_eq!(cluster.expel_during(1, || reader.try_run("prefetchv file 2 1 1")), EIO);
}

#[test]
fn pin_needs_read_access_and_pages_within_the_file() {
    let cluster = Cluster::with_options(2, "memory=128M,consistency=lazy");
    let mut reader = cluster.spawn(0);
    let mut writer = cluster.spawn(1);
    writer.open("file");
    writer.open_as("file", "w");
    reader.open_as("file", "r");
    reader.open_as(CONTROL_NAME, "r");
    reader.run("key file");
    writer.run("truncate file 5000");
    assert_eq!(writer.try_run("pin_range file 0 1"), EBADF);
    for command in ["pin_range", "keyed_pin"] {
        reader.run(&format!("{command} file 0 8192"));
        for (offset, bytes) in [(0, 0), (0, 8193), (1 << 44, 1), (u64::MAX, 2), (0, u64::MAX)] {
            assert_eq!(reader.try_run(&format!("{command} file {offset} {bytes}")), EINVAL);
        }
    }
    reader.run(&format!("set_key file {}", "0".repeat(32)));
    assert_eq!(reader.try_run("keyed_pin file 0 1"), Reply::Errno(13));
}

#[test]
fn release_fails_if_the_stores_cannot_reach_their_home() {
    let cluster = Cluster::with_options(2, "memory=128M,consistency=lazy,failure_timeout_ms=1000");
    let mut home = cluster.spawn(0);
    let mut writer = cluster.spawn(1);
    for name in ["earlier", "file"] {
        home.open(name);
        home.run(&format!("fill {name} 0 1 7"));
        writer.open(name);
        writer.run(&format!("map {name} 1"));
    }
    writer.run("store earlier 0 1");
    writer.run("raw_ioctl earlier 0xF50D");
    assert_eq!(home.run("pread earlier 0"), "1");
    // A store could make the writer this page's only holder, which has nothing to publish.
    writer.run("load file 0");
    cluster.signal(0, Signal::STOP);
    writer.run("store file 0 3");
    assert_eq!(writer.try_run("raw_ioctl file 0xF50D"), EIO);
}

#[test]
fn invalid_ioctls_are_rejected() {
    let cluster = Cluster::new(1);
    let mut process = cluster.spawn(0);
    process.open("file");
    process.open_as(".", "r");
    assert_eq!(process.try_run("raw_ioctl file 0x4010F577"), ENOTTY);
    assert_eq!(process.try_run("raw_ioctl . 0x4010F577"), ENOTTY);
    assert_eq!(process.try_run("prefetch . 0 1 read"), ENOTTY);
    assert_eq!(process.try_run("prefetch file 0 1 both"), EINVAL);
    assert_eq!(process.try_run("prefetchv file 129 1 1"), EINVAL);
    assert_eq!(process.try_run("prefetchv file 1 2 1"), EINVAL);
    process.run("close file");
    process.open_as("file", "r");
    assert_eq!(process.try_run("prefetch file 0 1 write"), EBADF);
}
