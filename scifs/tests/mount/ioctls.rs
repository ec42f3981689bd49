//! The info and prefetch ioctls of `scifs_client::abi`.

use std::time::{Duration, Instant};

use super::process::{EBADF, EINVAL, ENOTTY, Process, TIMEOUT};
use super::support::Cluster;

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
            assert_eq!(info_field(&mut process, file, "version"), 1);
            assert_eq!(info_field(&mut process, file, "budget"), 128 << 20);
        }
    }
}

#[test]
fn prefetch_transfers_pages_before_they_are_accessed() {
    const PAGES: u64 = 5_000;
    let cluster = Cluster::new(2);
    let mut both = [cluster.spawn(0), cluster.spawn(1)];
    both.iter_mut().for_each(|process| process.open("file"));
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
    process.run("close file");
    process.open_as("file", "r");
    assert_eq!(process.try_run("prefetch file 0 1 write"), EBADF);
}
