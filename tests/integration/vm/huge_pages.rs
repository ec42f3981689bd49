//! MADV_COLLAPSE on fast-path mappings. Revoking part of a huge page must not lose its contents.

use rustix::process::Signal;
use scifs_harness::Cluster;

use crate::mount::process::{Process, Spawn, value};

/// Enough for a huge page at any alignment.
const PAGES: usize = 1024;
/// An address at which a mapping of the whole file permits huge pages. The first begins with page 511.
const COLLAPSIBLE: &str = "0x300000001000";

fn with_file(mut process: Process) -> Process {
    process.open("file");
    process.run(&format!("truncate file {}", 2 * PAGES * 4096));
    process
}

/// Starts a process that maps the file at `address`, or at its cluster-wide address if that is empty.
fn attached_process(cluster: &Cluster, node: usize, address: &str) -> Process {
    let mut process = with_file(cluster.spawn(node));
    process.run(format!("share file {PAGES} 0 {address}").trim_end());
    process
}

/// Stores its number plus one in each page of a mapping, and returns whether it then became a huge page.
fn fill_and_collapse(process: &mut Process, mapping: &str, pages: usize) -> bool {
    process.run(&format!("touch {mapping} 0 1 {pages}"));
    process.run(&format!("collapse {mapping}")) == "True"
}

#[test]
fn the_usual_addresses_do_not_permit_huge_pages() {
    let cluster = Cluster::new(2);
    let mut a = attached_process(&cluster, 0, "");
    let mut b = attached_process(&cluster, 1, "");
    assert!(!fill_and_collapse(&mut a, "file", PAGES));
    assert_eq!(b.try_run("seize file 300"), value(301));

    // For this offset, the aligned address that the kernel prefers would permit them.
    let mut preloaded = with_file(Process::start_preloaded(cluster.mountpoint(0)));
    preloaded.run(&format!("map_anywhere file 511 {PAGES}"));
    let address = preloaded.run("address_of file").parse().unwrap();
    assert!(!scifs_abi::permits_huge_pages(address, 511 * 4096), "{address:#x}");
    assert!(!fill_and_collapse(&mut preloaded, "file", PAGES));
}

#[test]
fn a_mapping_that_grows_moves_to_an_address_that_does_not_permit_huge_pages() {
    let cluster = Cluster::new(1);
    let mut process = with_file(Process::start_preloaded(cluster.mountpoint(0)));
    process.run(&format!("map_anywhere file 0 {PAGES}"));
    process.run("store file 7 8");
    let address = process.run(&format!("relocate file {}", 2 * PAGES)).parse().unwrap();
    assert!(!scifs_abi::permits_huge_pages(address, 0), "{address:#x}");
    assert_eq!(process.try_run("load file 7"), value(8));
}

#[test]
fn a_program_under_scifs_exec_gets_no_huge_page_at_any_address() {
    let cluster = Cluster::new(1);
    let preloaded = Process::start_preloaded(cluster.mountpoint(0));
    let only_runtime =
        [scifs_harness::scifs_program(), "exec", "--intercept", "--", "env", "-u", "LD_PRELOAD"];
    for process in [preloaded, Process::start_under(&only_runtime, cluster.mountpoint(0))] {
        let mut process = with_file(process);
        process.run(&format!("map_anywhere file 0 {PAGES}"));
        process.run("move file 511 512 moved");
        assert!(!fill_and_collapse(&mut process, "moved", 512));
    }
}

#[test]
fn pages_are_taken_intact_from_the_huge_page_of_a_stopped_process() {
    let cluster = Cluster::new(2);
    let mut a = attached_process(&cluster, 0, COLLAPSIBLE);
    let mut b = attached_process(&cluster, 1, "");
    assert!(fill_and_collapse(&mut a, "file", PAGES));
    a.run("store file 700 701");
    a.signal(Signal::STOP);
    // After the first revocation, the kernel may keep the rest in large folios of various sizes.
    for page in [600, 700, 1000, 601] {
        assert_eq!(b.try_run(&format!("seize file {page}")), value(page + 1));
    }
    a.signal(Signal::CONT);
    assert_eq!(a.try_run(&format!("sum file 0 1 {PAGES}")), value(PAGES * (PAGES + 1) / 2));
}

/// Takes pages out of a huge page, which mremap has made possible, while a thread stores to them.
fn assert_racing_stores_survive(cluster: &Cluster) {
    let mut a = attached_process(cluster, 0, "");
    let mut b = attached_process(cluster, 1, "");
    a.run("move file 511 512 moved");
    for round in 0..scios::sample_size(20, 500) {
        let page = round * 37 % 512;
        // Later, the huge page may still exist from the previous round.
        assert!(fill_and_collapse(&mut a, "moved", 512) || round > 0);
        a.run(&format!("start_counting moved {page}"));
        if round % 2 == 0 {
            assert_eq!(b.try_run(&format!("load file {}", 511 + page)), value(page + 1));
        }
        assert_eq!(b.try_run(&format!("seize file {}", 511 + page)), value(page + 1));
        assert_eq!(a.try_run("stop_counting"), value(0), "stores were lost in round {round}");
        assert_eq!(a.try_run("sum moved 0 1 512"), value(512 * 513 / 2));
    }
}

#[test]
fn stores_that_race_with_a_revocation_survive() {
    assert_racing_stores_survive(&Cluster::new(2));
}

#[test]
fn racing_stores_survive_while_a_fuse_mapping_rules_out_write_protection() {
    let cluster = Cluster::new(2);
    let mut other = cluster.spawn(0);
    other.open("other");
    other.run("truncate other 4096");
    other.run("map other 1");
    other.run("load other 0");
    assert_racing_stores_survive(&cluster);
    assert_eq!(cluster.counter(0, "scifs_program_pages_protected_total"), 0);
}
