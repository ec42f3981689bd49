//! The huge folios that a daemon allocates for long sequences, together with the features that take frames apart.

use std::fs;
use std::os::unix::fs::MetadataExt;

use scifs_harness::{Cluster, libraries, wait_for};

use crate::cli::programs::compile_program;
use crate::mount::process::{Process, Reply, Spawn, value};

pub(super) const PAGES: usize = 4096;
/// A page whose frame comes from a huge folio when the file is filled.
const HUGE_PAGE: usize = 2000;
const FOLIOS: &str = "scifs_huge_folios_total";

pub(super) fn attach(cluster: &Cluster, node: usize, pages: usize) -> Process {
    let mut process = cluster.spawn(node);
    process.open("file");
    process.run(&format!("truncate file {}", pages * 4096));
    process.run(&format!("share file {pages}"));
    process
}

/// Fills a file on the first node with the pattern of seed 1.
fn fill(cluster: &Cluster, pages: usize) -> Process {
    let mut process = attach(cluster, 0, pages);
    process.run(&format!("store_all file 0 {pages} 1"));
    assert!(cluster.counter(0, FOLIOS) > 0, "{}", cluster.status(0)["no_huge_folios"]);
    process
}

#[track_caller]
fn assert_pattern(cluster: &Cluster, node: usize, pages: usize) {
    let mut process = cluster.spawn(node);
    process.open("file");
    assert_eq!(process.try_run(&format!("check file 0 {pages} 1")), value(pages));
}

/// Returns the pages that the kernel has allocated for a daemon's files.
pub(super) fn allocated_pages(cluster: &Cluster, node: usize) -> u64 {
    let mut blocks = 0;
    for entry in fs::read_dir(cluster.proc_dir(node).join("fd")).unwrap().flatten() {
        let target = entry.path().read_link().unwrap_or_default();
        if let Some(inode) = target.to_string_lossy().strip_prefix("/memfd:scifs-")
            && inode.starts_with(char::is_numeric)
        {
            blocks += entry.path().metadata().unwrap().blocks();
        }
    }
    blocks / 8
}

fn wait_until_all_frames_are_charged(cluster: &Cluster) {
    wait_for("the charge to cover the kernel's frames", || {
        let charged = cluster.status(0)["memory"]["segments_bytes"].as_u64()? / 4096;
        (allocated_pages(cluster, 0) <= charged).then_some(())
    });
}

#[test]
fn a_revocation_harms_neither_racing_stores_nor_output_in_progress() {
    libraries();
    let cluster = Cluster::with_options(2, "memory=64M");
    let program = compile_program(cluster.sandbox(), "huge_folios", "-pthread");
    let [local, remote] = [0, 1].map(|node| cluster.path(node, "file").display().to_string());
    cluster.sandbox().ok(&["exec", "--", &program, &local, &remote]);
    assert!(cluster.counter(0, FOLIOS) > 0);
}

#[test]
fn a_sparse_file_costs_one_small_frame_for_each_page() {
    let cluster = Cluster::with_options(1, "memory=64M");
    let mut process = attach(&cluster, 0, 100 * 256);
    process.run("touch file 0 256 100");
    assert_eq!(allocated_pages(&cluster, 0), 100);
}

#[test]
fn a_reader_and_a_prefetch_get_huge_folios_too() {
    let cluster = Cluster::with_options(3, "memory=64M");
    let mut writer = attach(&cluster, 0, PAGES);
    writer.run(&format!("touch file 0 1 {PAGES}"));
    let mut readers = [1, 2].map(|node| attach(&cluster, node, PAGES));
    readers[1].run(&format!("prefetch file 0 {PAGES} read"));
    wait_for("the prefetch", || (cluster.counter(2, FOLIOS) > 4).then_some(()));
    writer.run(&format!("store file {HUGE_PAGE} 0"));
    for reader in &mut readers {
        assert_eq!(
            reader.try_run(&format!("sum file 0 1 {PAGES}")),
            value(PAGES * (PAGES + 1) / 2 - HUGE_PAGE - 1)
        );
    }
    assert!(cluster.counter(1, FOLIOS) > 0);
}

#[test]
fn a_file_that_exceeds_the_memory_of_all_nodes_is_evicted_and_spilled() {
    let cluster = Cluster::with_options(2, &format!("memory=16M,spill={}", env!("CARGO_TARGET_TMPDIR")));
    let _process = fill(&cluster, 3 * PAGES);
    wait_until_all_frames_are_charged(&cluster);
    assert_pattern(&cluster, 1, 3 * PAGES);
}

#[test]
fn truncation_in_a_folio_frees_and_zeroes_only_the_tail() {
    let cluster = Cluster::with_options(1, "memory=64M");
    let mut process = fill(&cluster, PAGES);
    process.run(&format!("truncate file {}", HUGE_PAGE * 4096));
    wait_until_all_frames_are_charged(&cluster);
    process.run(&format!("truncate file {}", PAGES * 4096));
    assert_eq!(process.try_run(&format!("sum file {HUGE_PAGE} 1 1000")), value(0));
    assert_pattern(&cluster, 0, HUGE_PAGE);
}

#[test]
fn a_replica_and_a_checkpoint_have_the_stores_to_huge_folios() {
    let mut cluster = Cluster::with_options(3, "memory=64M,replicas=2");
    let image = cluster.sandbox().path("image");
    let mountpoint = cluster.mountpoint(1).display().to_string();
    let mut process = fill(&cluster, PAGES);
    // The second checkpoint and the second sync must notice the stores that follow the first.
    for seed in [2, 1] {
        process.run(&format!("store_all file {HUGE_PAGE} 700 {seed}"));
        cluster.sandbox().ok(&["checkpoint", &mountpoint, &image]);
        cluster.open(0, "file").sync_all().unwrap();
    }
    let expected = fs::read(cluster.path(0, "file")).unwrap();
    cluster.kill(0);
    let read = || wait_for("the replica", || fs::read(cluster.path(1, "file")).ok());
    assert!(cluster.expel_during(0, read) == expected);

    let restored = Cluster::with_options(2, "memory=64M");
    restored.sandbox().ok(&["restore", &image, &restored.mountpoint(0).display().to_string()]);
    assert_pattern(&restored, 0, PAGES);
}

#[test]
fn only_root_can_truncate_the_frames_and_that_harms_no_other_file() {
    let cluster = Cluster::with_options(2, "memory=64M,encrypt=off");
    fs::write(cluster.path(0, "other"), "intact").unwrap();
    let mut hostile = fill(&cluster, PAGES);
    assert_eq!(hostile.try_run("child shrink_reopened file 65534"), value("errno 13"));
    for node in [0, 1] {
        hostile.run("shrink_reopened file 0");
        let mut reader = cluster.spawn(node);
        reader.open("file");
        assert!(matches!(reader.try_run(&format!("pread file {HUGE_PAGE}")), Reply::Ok(_)));
        assert_eq!(fs::read(cluster.path(node, "other")).unwrap(), b"intact");
    }
}

#[test]
fn a_daemon_without_huge_folios_says_so_and_uses_small_frames() {
    // This makes the allocator disable transparent huge pages for the whole process.
    let cluster = Cluster::in_environment(1, "memory=64M", &[("MIMALLOC_ALLOW_THP", "0")]);
    let status = String::from_utf8(cluster.command("status", 0, &[]).stdout).unwrap();
    assert!(status.contains("huge folios off: the kernel has allocated no huge folio"), "{status}");
    let mut process = attach(&cluster, 0, PAGES);
    process.run(&format!("store_all file 0 {PAGES} 1"));
    assert_eq!(cluster.counter(0, FOLIOS), 0);
    assert_eq!(process.try_run("shrink file"), Reply::Errno(1));
    assert_pattern(&cluster, 0, PAGES);
}
