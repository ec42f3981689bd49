//! Tests of memory that is private until a thread leaves rank 0.

use scios::sample_size;

use super::hosts::{Hosts, Printed};

/// With these options, the seventh thread of a script's child is the first to leave.
const LATE: &str = "--threads 6 --distribute always";

fn hosts_with_private(test: &str, compiler_options: &str) -> Hosts {
    let hosts = Hosts::new(test);
    hosts.compile_without_openmp("bin/private", &format!("gcc private.c {compiler_options}"));
    hosts.sandbox.file("bin/each", b"#!/bin/sh -e\nfor name; do private $name; done\n", 0o755);
    hosts
}

/// Runs each of the scenarios in a process of its own.
#[track_caller]
fn run_each(hosts: &Hosts, scenarios: &str) -> Printed {
    hosts.assert_native_output("", LATE, &format!("each {scenarios}"))
}

#[test]
fn fork_copies_nothing_and_files_are_mapped() {
    let hosts = hosts_with_private("private-fork", "");
    hosts.assert_native_output("", "--threads 4", "private fork_copies_nothing files_are_mapped");
    run_each(&hosts, "fork_copies_nothing files_are_mapped");
}

#[test]
fn malloc_takes_little_more_memory_than_the_program_uses() {
    let hosts = Hosts::new("private-footprint");
    hosts.compile_without_openmp("bin/footprint", "gcc footprint.c -fno-builtin");
    hosts.assert_native_output("", "", "footprint");
}

#[test]
fn memory_calls_behave_as_they_do_natively_in_private_memory() {
    let hosts = Hosts::new("private-mappings");
    hosts.compile_without_openmp("bin/mappings", "gcc mappings.c");
    hosts.assert_native_output("", "", "mappings");
}

#[test]
fn mappings_are_the_same_when_private_shared_and_forked() {
    let scenarios =
        "maps_name_the_stack_the_heap_and_the_libraries mappings_keep_their_contents_protection_and_advice";
    for (test, options) in [("private-pie", ""), ("private-no-pie", "-fno-pie -no-pie")] {
        assert_eq!(run_each(&hosts_with_private(test, options), scenarios).stderr, "");
    }
}

#[test]
fn threads_notice_nothing_while_their_memory_is_shared() {
    let hosts = hosts_with_private("private-busy", "");
    let scenario = "threads_notice_nothing_while_their_memory_is_shared ";
    assert_eq!(run_each(&hosts, &scenario.repeat(sample_size(2, 20))).stderr, "");
}

#[test]
fn process_whose_memory_cannot_be_shared_stays_on_rank_0_and_says_so() {
    let hosts = hosts_with_private("private-staying", "");
    for (scenario, cause) in [
        ("undumpable_process_stays_home", "Permission denied"),
        ("process_without_high_descriptors_stays_home", "Too many open files"),
    ] {
        run_each(&hosts, scenario).assert_reported_once(&["scifs spread: ", "stays on rank 0", cause]);
    }
}

#[test]
fn threads_stay_on_rank_0_after_a_vfork_child_has_changed_its_user() {
    let hosts = Hosts::of_root("private-vfork");
    hosts.compile_without_openmp("bin/private", "gcc private.c");
    let line = "private threads_stay_home_after_a_vfork_child_has_changed_its_user";
    hosts.assert_native_output("", "--threads 1", line).assert_reported_once(&["changed its privileges"]);
}

#[test]
fn program_survives_a_write_to_its_executable() {
    let hosts = hosts_with_private("private-overwritten", "");
    let script = b"#!/bin/sh -e\ncp /mnt/bin/private own\n./own executable_can_be_overwritten\n";
    hosts.sandbox.file("bin/overwrite", script, 0o755);
    hosts.assert_native_output("", "", "overwrite");
}

#[test]
fn limit_on_data_does_not_count_what_malloc_has_reserved() {
    let hosts = hosts_with_private("private-limit", "");
    let line = "private limit_on_data_does_not_count_reservations";
    for prefix in ["", "prlimit --data=4000000000"] {
        hosts.assert_native_output(prefix, "", line);
    }
}
