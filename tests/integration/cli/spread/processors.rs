//! Tests of ranks with different processors. Rank 1 pretends to have another one, so its registers and instructions
//! are really the same. `tests/guest/processors.sh` emulates processors that differ in those.

use super::hosts::{Hosts, Printed};

const ILLEGAL_INSTRUCTION: i32 = 132;

/// Runs a command, and takes the processor that it pretends to have on the second host.
const PRETEND: &[u8] =
    b"#!/bin/sh\n[ $(uname -n) = h0 ] || export SCIFS_PRETENDED_PROCESSOR=$1\nshift\nexec \"$@\"\n";
const WITHOUT_RDRAND: &str = "HIDES_RDRAND=1 pretend no-rdrand";

fn hosts(test: &str, options: &str) -> Hosts {
    let hosts = Hosts::new(test);
    hosts.sandbox.file("bin/pretend", PRETEND, 0o755);
    hosts.compile_without_openmp("bin/processors", &format!("gcc processors.c {options}"));
    hosts
}

#[track_caller]
fn run(hosts: &Hosts, prefix: &str, arguments: &str) -> Printed {
    hosts.finish(hosts.launch(prefix, &format!("--threads 1 {arguments}")), 0)
}

#[test]
fn program_sees_only_the_common_features_wherever_it_runs() {
    for (test, options) in [("common", ""), ("common-static", "-static")] {
        let hosts = hosts(test, options);
        for distribution in ["random", "random-threads"] {
            let printed = run(&hosts, WITHOUT_RDRAND, &format!("--distribute {distribution} processors"));
            assert_eq!(printed.stderr, "");
        }
    }
}

#[test]
fn process_stays_on_rank_0_once_it_runs_code_that_may_ask_the_real_processor() {
    let hosts = hosts("unchecked", "-DUNCHECKED");
    for distribution in ["remote", "remote-threads"] {
        for (scenario, code) in [
            ("writable_code", "code that it generates"),
            ("code_that_is_protected_and_moved", "code that it generates"),
            ("code_beside_a_table", "bin/processors may"),
        ] {
            run(&hosts, WITHOUT_RDRAND, &format!("--distribute {distribution} processors {scenario}"))
                .assert_reported_once(&["stays on rank 0", code]);
        }
    }
}

#[test]
fn instruction_that_no_rank_has_is_tried_on_rank_0_and_then_ends_the_program() {
    let hosts = hosts("illegal", "-DUNCHECKED");
    for distribution in ["remote", "remote-threads"] {
        let arguments = format!("--threads 1 --distribute {distribution} processors illegal_instruction");
        let printed = hosts.run(&arguments, ILLEGAL_INSTRUCTION);
        printed.assert_reported_once(&["returns to rank 0", "the processor of h1 lacks"]);
        printed.assert_reported_once(&["crashed", "SIGILL", "rank 0"]);
    }
}

#[test]
fn host_with_an_unfit_processor_is_named_and_gets_no_threads() {
    let hosts = hosts("unfit", "");
    for (pretence, reason) in
        [("no-lzcnt", "lacks lzcnt"), ("no-xsave", "lacks xsave"), ("vendor=Other", "--mix")]
    {
        let printed = run(&hosts, &format!("pretend {pretence}"), "--distribute remote-threads nproc");
        assert_eq!(printed.stdout, "1\n");
        printed.assert_reported_once(&["h1 (rank 1) gives only its memory", reason]);
    }
    let printed = run(&hosts, "pretend vendor=Other", "--mix-vendors --distribute random processors");
    assert_eq!(printed.stderr, "");
}

#[test]
fn host_with_an_unfit_processor_still_holds_pages() {
    let hosts = Hosts::with_memory("unfit-memory", ["32M", "256M"]);
    hosts.sandbox.file("bin/pretend", PRETEND, 0o755);
    hosts.compile_without_openmp("bin/paging", "gcc paging.c");
    run(&hosts, "MIB=64 STEPS=0 pretend no-xsave", "paging fill_and_check")
        .assert_reported_once(&["MiB on other nodes"]);
}
