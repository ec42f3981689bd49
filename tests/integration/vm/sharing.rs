//! Coherence among fast-path mappings, and between them and the FUSE path.

use std::collections::HashMap;

use scifs_harness::Cluster;

use crate::mount::process::{Process, Spawn, value};

/// Starts a process that has opened, but not mapped, a file of `pages` pages.
fn with_file(cluster: &Cluster, node: usize, pages: usize) -> Process {
    let mut process = cluster.spawn(node);
    process.open("file");
    if process.run("size file") == "0" {
        process.run(&format!("truncate file {}", pages * 4096));
    }
    process
}

fn attached_process(cluster: &Cluster, node: usize, pages: usize) -> Process {
    let mut process = with_file(cluster, node, pages);
    process.run(&format!("share file {pages}"));
    process
}

fn counts(process: &mut Process) -> HashMap<String, u64> {
    let info = process.run("info file");
    let pair = |pair: &str| pair.split_once('=').map(|(name, count)| (name.into(), count.parse().unwrap()));
    info.split(' ').filter_map(pair).collect()
}

#[test]
fn stores_are_visible_across_nodes() {
    let cluster = Cluster::new(2);
    let mut a = attached_process(&cluster, 0, 16);
    let mut b = attached_process(&cluster, 1, 16);
    for round in 0..50 {
        a.run(&format!("store file 3 {round}"));
        assert_eq!(b.try_run("load file 3"), value(round));
        b.run(&format!("store file 3 {}", round + 1000));
        assert_eq!(a.try_run("load file 3"), value(round + 1000));
    }
    assert_eq!(counts(&mut a)["attached"], 1);
}

#[test]
fn three_nodes_read_a_writable_page_without_further_faults() {
    let cluster = Cluster::new(3);
    let mut all: Vec<_> = (0..3).map(|node| attached_process(&cluster, node, 4)).collect();
    all[0].run("store file 1 42");
    for process in &mut all {
        assert_eq!(process.try_run("load file 1"), value(42));
    }
    let before: Vec<_> = all.iter_mut().map(|process| counts(process)["faults"]).collect();
    for _ in 0..10 {
        for process in &mut all {
            assert_eq!(process.try_run("load file 1"), value(42));
        }
    }
    let after: Vec<_> = all.iter_mut().map(|process| counts(process)["faults"]).collect();
    assert_eq!(before, after);
}

#[test]
fn fast_path_fuse_path_and_file_io_are_coherent() {
    let cluster = Cluster::new(2);
    let mut accessors: Vec<(Process, &str, &str)> = Vec::new();
    for node in 0..2 {
        accessors.push((attached_process(&cluster, node, 8), "load", "store"));
        let mut mapped = with_file(&cluster, node, 8);
        mapped.run("map file 8");
        accessors.push((mapped, "load", "store"));
        accessors.push((with_file(&cluster, node, 8), "pread", "pwrite"));
    }
    let mut number = 0;
    for round in 0..6 {
        for writer in 0..accessors.len() {
            number += 1;
            let (process, _, store) = &mut accessors[writer];
            process.run(&format!("{store} file 5 {number}"));
            for reader in 0..accessors.len() {
                let (process, load, _) = &mut accessors[(reader + round) % 6];
                assert_eq!(process.try_run(&format!("{load} file 5")), value(number), "{writer} wrote");
            }
        }
    }
}

#[test]
fn local_and_remote_processes_share_a_page() {
    let cluster = Cluster::new(2);
    let mut all: Vec<_> = [0, 0, 1].into_iter().map(|node| attached_process(&cluster, node, 2)).collect();
    for number in 0..60 {
        all[number % 3].run(&format!("store file 0 {number}"));
        for process in &mut all {
            assert_eq!(process.try_run("load file 0"), value(number));
        }
    }
}

#[test]
fn fault_around_maps_pages_that_another_local_process_has() {
    let cluster = Cluster::new(2);
    let mut all: Vec<_> = [0, 0, 1].into_iter().map(|node| attached_process(&cluster, node, 64)).collect();
    let [first, second, remote] = all.as_mut_slice() else { unreachable!() };
    // In this order, most pages are accessed before their predecessors, so sequential fault-around misses them.
    let pages = || (0..64).map(|n| n * 37 % 64);
    for page in pages() {
        drop(first.run(&format!("store file {page} {page}")));
    }
    let before = counts(second)["faults"];
    for page in pages() {
        assert_eq!(second.try_run(&format!("load file {page}")), value(page));
    }
    // Fault-around maps only the following pages, so the gaps between its runs cost a few more faults.
    assert!(counts(second)["faults"] - before <= 16);
    // Pages mapped by fault-around must be revoked like any others.
    for page in pages() {
        remote.run(&format!("store file {page} {}", page + 100));
        assert_eq!(second.try_run(&format!("load file {page}")), value(page + 100));
    }
}

/// mprotect splits the VMA, and UFFDIO_CONTINUE fails for a range that spans the split.
#[test]
fn fault_around_works_next_to_a_vma_split() {
    let cluster = Cluster::new(1);
    let mut first = attached_process(&cluster, 0, 32);
    let mut second = attached_process(&cluster, 0, 32);
    for page in 0..32 {
        drop(first.run(&format!("store file {page} {page}")));
    }
    second.run("protect file 16 16 read");
    for page in [15, 8, 31, 16] {
        assert_eq!(second.try_run(&format!("load file {page}")), value(page));
    }
    second.run("store file 14 7");
    assert_eq!(first.try_run("load file 14"), value(7));
}

#[test]
fn forked_children_stay_coherent() {
    let cluster = Cluster::new(2);
    let mut a = attached_process(&cluster, 0, 8);
    let mut b = attached_process(&cluster, 1, 8);
    a.run("store file 0 1");
    b.run("store file 1 2");
    assert_eq!(a.try_run("child load file 0"), value(1));
    assert_eq!(a.try_run("child load file 1"), value(2));
    a.run("child store file 0 7");
    assert_eq!(a.try_run("load file 0"), value(7));
    assert_eq!(b.try_run("load file 0"), value(7));
    b.run("store file 0 8");
    assert_eq!(a.try_run("child child load file 0"), value(8));
    for number in 0..20 {
        a.run(&format!("child store file 2 {number}"));
        assert_eq!(b.try_run("load file 2"), value(number));
        b.run(&format!("child store file 2 {}", number + 100));
        assert_eq!(a.try_run("child load file 2"), value(number + 100));
    }
}

#[test]
fn two_mappings_in_one_process_are_coherent() {
    let cluster = Cluster::new(2);
    let mut a = with_file(&cluster, 0, 16);
    let mut b = attached_process(&cluster, 1, 16);
    a.run("share file 16 0 0x300100000000");
    a.open_as("file", "rw");
    a.run("share file 16");
    a.run("store file 3 1");
    assert_eq!(b.try_run("load file 3"), value(1));
    b.run("store file 3 2");
    assert_eq!(a.try_run("load file 3"), value(2));
    // The first mapping still exists, although the script no longer tracks it. Revocation must cover both.
    a.run("move file 3 1 moved");
    assert_eq!(a.try_run("load moved 0"), value(2));
    b.run("store file 3 3");
    assert_eq!(a.try_run("load moved 0"), value(3));
}

#[test]
fn munmap_mremap_madvise_and_mprotect_preserve_coherence() {
    let cluster = Cluster::new(2);
    let mut a = attached_process(&cluster, 0, 32);
    let mut b = attached_process(&cluster, 1, 32);
    for page in 0..32 {
        a.run(&format!("store file {page} {page}"));
    }
    a.run("msync file");
    a.run("unmap file 8 4");
    assert_eq!(a.try_run("child load file 9"), value("died 11"));
    assert_eq!(a.try_run("load file 12"), value(12));
    b.run("store file 12 1012");
    assert_eq!(a.try_run("load file 12"), value(1012));
    a.run("move file 16 8 moved");
    assert_eq!(a.try_run("load moved 1"), value(17));
    b.run("store file 17 1017");
    assert_eq!(a.try_run("load moved 1"), value(1017));
    a.run("store moved 1 2017");
    assert_eq!(b.try_run("load file 17"), value(2017));
    a.run("dontneed file 0 4");
    assert_eq!(a.try_run("load file 2"), value(2));
    a.run("protect file 0 2 read");
    assert_eq!(a.try_run("load file 1"), value(1));
    assert_eq!(a.try_run("child store file 1 5"), value("died 11"));
    b.run("store file 1 1001");
    assert_eq!(a.try_run("load file 1"), value(1001));
    a.run("protect file 0 2 write");
    a.run("store file 1 2001");
    assert_eq!(b.try_run("load file 1"), value(2001));
}

#[test]
fn a_mapping_grown_in_place_is_coherent() {
    let cluster = Cluster::new(2);
    let mut a = with_file(&cluster, 0, 32);
    let mut b = attached_process(&cluster, 1, 32);
    a.run("share file 8");
    a.run("store file 7 7");
    a.run("enlarge file 32");
    b.run("store file 20 20");
    assert_eq!(a.try_run("load file 20"), value(20));
    a.run("store file 31 31");
    assert_eq!(b.try_run("load file 31"), value(31));
    b.run("store file 20 21");
    assert_eq!(a.try_run("load file 20"), value(21));
}

#[test]
fn system_calls_fault_pages_in_and_fail_with_efault_beyond_eof() {
    let cluster = Cluster::new(2);
    let mut a = attached_process(&cluster, 0, 4);
    let mut b = attached_process(&cluster, 1, 8);
    b.run("store file 2 9");
    assert_eq!(a.try_run("read_into file 2"), value(8));
    assert_eq!(b.try_run("load file 2"), value(0));
    assert_eq!(b.try_run("child read_into file 6"), value("errno 14"));
}

/// The full run touches more pages than the default `vm.max_map_count` of 65,530.
#[test]
fn scattered_pages_do_not_split_the_vma() {
    let total: usize = scios::sample_size(10_000, 100_000);
    let cluster = Cluster::with_options(1, "memory=600M");
    let mut a = attached_process(&cluster, 0, 3 * total);
    let before: usize = a.run("mappings").parse().unwrap();
    // Use batches so that no command times out on a loaded machine.
    for part in 0..10 {
        let first = part * 3 * total / 10;
        let pages = total / 10;
        assert_eq!(a.try_run(&format!("touch file {first} 3 {pages}")), value(pages));
    }
    let after: usize = a.run("mappings").parse().unwrap();
    assert!(after <= before + 2, "{before} mappings, then {after}");
    for part in 0..10 {
        let first = part * 3 * total / 10;
        let pages = total / 10;
        assert_eq!(a.try_run(&format!("sum file {first} 3 {pages}")), value(pages * (pages + 1) / 2));
    }
}

#[test]
fn sequential_fault_around_is_coherent() {
    const PAGES: usize = 3_000;
    let cluster = Cluster::new(2);
    let mut a = attached_process(&cluster, 0, PAGES);
    let mut b = attached_process(&cluster, 1, PAGES);
    assert_eq!(a.try_run(&format!("touch file 0 1 {PAGES}")), value(PAGES));
    assert_eq!(b.try_run(&format!("sum file 0 1 {PAGES}")), value(PAGES * (PAGES + 1) / 2));
    let before = counts(&mut b)["faults"];
    let _ = b.run(&format!("sum file 0 1 {PAGES}"));
    assert_eq!(counts(&mut b)["faults"], before);
    // Pages mapped by fault-around must be revoked like any others.
    for page in [0, 1, 30, 31, 700, 2_999] {
        a.run(&format!("store file {page} 0"));
        assert_eq!(b.try_run(&format!("load file {page}")), value(0));
    }
    assert_eq!(b.try_run(&format!("touch file 0 1 {PAGES}")), value(PAGES));
    assert_eq!(a.try_run(&format!("sum file 0 1 {PAGES}")), value(PAGES * (PAGES + 1) / 2));
}

/// If the unmap event unlinked the process from the file, revocation would skip it and lose its stores.
#[test]
fn concurrent_munmap_and_mmap_keep_the_process_attached() {
    let cluster = Cluster::new(2);
    let mut process = with_file(&cluster, 0, 1);
    process.run(&format!("open remote {} r", cluster.path(1, "file").display()));
    let rounds = scios::sample_size(300, 1500);
    assert_eq!(process.try_run(&format!("race_remap file remote {rounds}")), value(rounds));
}
