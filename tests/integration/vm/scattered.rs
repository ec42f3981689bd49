//! What scattered accesses to another node's pages cost, counted in faults and pages.

use scifs_harness::Cluster;

use super::huge_folios::{PAGES, allocated_pages, attach};
use crate::mount::process::{Process, value};

const FAULTS: &str = "scifs_program_faults_total";

/// Stores to one page in `step` on the first node, and returns a process on the second.
fn remote_table(step: usize) -> (Cluster, Process) {
    let cluster = Cluster::with_options(2, "memory=64M");
    attach(&cluster, 0, PAGES).run(&format!("touch file 0 {step} {}", PAGES / step));
    let reader = attach(&cluster, 1, PAGES);
    (cluster, reader)
}

#[test]
fn a_table_that_is_read_in_random_order_arrives_in_bulk() {
    let (cluster, mut reader) = remote_table(1);
    assert_eq!(reader.try_run("visit file 0"), value(PAGES * (PAGES + 1) / 2));
    let faults = cluster.counter(1, FAULTS);
    assert!(faults < PAGES as u64 / 4, "{faults}");
}

#[test]
fn a_few_lookups_fetch_only_their_pages() {
    let (cluster, mut reader) = remote_table(1);
    reader.run("sum file 0 64 64");
    assert_eq!(cluster.counter(1, "scifs_pages_received_total"), 64);
}

#[test]
fn lookups_in_a_sparse_table_fill_no_holes() {
    let (cluster, mut reader) = remote_table(16);
    assert_eq!(reader.try_run("sum file 0 16 256"), value(256 * 257 / 2));
    assert_eq!(allocated_pages(&cluster, 1), 256);
}

#[test]
fn most_scattered_increments_fault_only_once() {
    let (cluster, mut process) = remote_table(1);
    process.run("visit file 1");
    let faults = cluster.counter(1, FAULTS);
    assert!(faults < PAGES as u64 * 5 / 4, "{faults}");
    assert_eq!(attach(&cluster, 0, PAGES).try_run("visit file 0"), value(PAGES * (PAGES + 3) / 2));
}

#[test]
fn the_loads_of_a_process_that_has_never_stored_are_not_taken_for_stores() {
    let cluster = Cluster::with_options(2, "memory=64M");
    let mut owner = attach(&cluster, 0, PAGES);
    owner.run(&format!("touch file 0 1 {PAGES}"));
    let mut reader = attach(&cluster, 1, PAGES);
    let mut writer = attach(&cluster, 1, PAGES);
    for page in (0..200).step_by(10) {
        writer.run(&format!("load file {page}"));
        writer.run(&format!("store file {page} 0"));
    }
    assert_eq!(reader.run("sum file 1024 64 8"), owner.run("sum file 1024 64 8"));
    assert_eq!(cluster.counter(0, "scifs_pages_received_total"), 0);
}
