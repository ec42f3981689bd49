//! Tests of private memory that is paged to other nodes. The programs need 96 MiB, and may keep a third of
//! that.

use std::fs::{self, File};
use std::io::Write;
use std::process::Stdio;

use rustix::process::Signal;
use scifs_harness::{ChildGuard, MemoryGroup, TIMEOUT, run, run_within, signal, wait_for};
use scios::sample_size;
use serde_json::Value;

use super::FAILED;
use super::hosts::{Hosts, Printed};

const MIB: u64 = 1 << 20;
const SPREAD: &str = "scifs spread --mount /tmp/dsm";
const LAST_LINE: [&str; 3] = ["the job kept", "MiB on other nodes", "waited"];

/// Starts hosts that have the program `paging.c`, and a script that runs it as a child.
fn hosts_with_memory(test: &str, memory: [&str; 2]) -> Hosts {
    let hosts = Hosts::with_memory(&format!("paging-{test}"), memory);
    hosts.compile_without_openmp("bin/paging", "gcc paging.c");
    hosts.sandbox.file("bin/script", b"#!/bin/sh\npaging \"$@\"\necho ended with $?\n", 0o755);
    hosts
}

fn small_hosts(test: &str) -> Hosts {
    hosts_with_memory(test, ["32M", "768M"])
}

/// Starts a job with a single rank, so that the other node has none.
fn start(hosts: &Hosts, line: &str) -> ChildGuard {
    let log = |name: &str| File::create(hosts.sandbox.path(&format!("{name}0.log"))).unwrap();
    let mut job = hosts.command(0, line);
    ChildGuard(job.stdin(Stdio::piped()).stdout(log("stdout")).stderr(log("stderr")).spawn().unwrap())
}

#[track_caller]
fn finish(hosts: &Hosts, mut job: ChildGuard, code: i32) -> Printed {
    drop(job.0.stdin.take());
    assert_eq!(job.wait_for_exit(), Some(code));
    hosts.assert_nothing_is_left();
    Printed { stdout: hosts.read("stdout0.log"), stderr: hosts.read("stderr0.log") }
}

/// Runs scenarios natively and then in a job, which must have paged.
#[track_caller]
fn assert_pages(hosts: &Hosts, prefix: &str, scenarios: &str) {
    let expected = hosts.run_natively(1, &format!("{prefix} script {scenarios}"));
    assert!(expected.ends_with("ended with 0\n"), "{expected}");
    let printed = finish(hosts, start(hosts, &format!("{prefix} {SPREAD} -- script {scenarios}")), 0);
    assert_eq!(printed.stdout, expected, "{prefix}");
    printed.assert_reported_once(&LAST_LINE);
}

fn used_bytes(hosts: &Hosts) -> u64 {
    let report = run(&mut hosts.command(0, "df --output=used -B1 /tmp/dsm")).unwrap();
    report.lines().nth(1).unwrap().trim().parse().unwrap()
}

#[test]
fn every_byte_matches_a_model_while_threads_fork_and_remap() {
    let hosts = small_hosts("model");
    for seed in 0..sample_size(1, 100) {
        assert_pages(&hosts, &format!("SEED={seed}"), "threads_fork_and_remap");
    }
}

#[test]
fn every_byte_matches_the_model_while_the_process_also_moves() {
    let hosts = small_hosts("model-moving");
    for seed in 0..sample_size(1, 20) {
        let prefix = format!("SEED={seed} MIB=48 STEPS=0");
        let printed =
            hosts.assert_native_output(&prefix, "--distribute random", "script threads_fork_and_remap");
        printed.assert_reported_once(&LAST_LINE);
    }
}

#[test]
fn children_have_the_far_memory_of_their_parents() {
    let scenarios = "children_inherit_far_memory child_outlives_the_owner_of_its_memory";
    assert_pages(&small_hosts("children"), "", scenarios);
}

#[test]
fn system_calls_and_locks_work_on_far_memory() {
    let scenarios = "mapping_at_a_chosen_address_is_paged kernel_finds_the_words_of_locks \
        process_still_has_a_single_thread many_threads_make_progress failed_mapping_leaves_no_units_behind";
    assert_pages(&small_hosts("calls"), "", scenarios);
}

#[test]
fn scattered_pages_and_zeros_do_not_fill_the_cluster() {
    let hosts = hosts_with_memory("sparse", ["32M", "64M"]);
    let printed = finish(
        &hosts,
        start(&hosts, &format!("{SPREAD} -- paging scattered_touches_and_zeros_take_little")),
        0,
    );
    assert_eq!(printed.stdout, "ok scattered_touches_and_zeros_take_little\n");
}

#[test]
fn the_parts_of_a_split_unit_are_fetched_together() {
    let hosts = small_hosts("split");
    let line = format!("{SPREAD} --profile-json profile.json -- paging every_other_page_is_discarded");
    finish(&hosts, start(&hosts, &line), 0);
    let profile: Value = serde_json::from_str(&hosts.read("host0/profile.json")).unwrap();
    assert!(profile["far_memory"]["fetched_bytes"].as_u64().unwrap() < 4 * 96 * MIB, "{profile}");
}

#[test]
fn processes_and_large_calls_stay_within_a_control_group() {
    // Only the group limits the job here.
    let hosts = hosts_with_memory("cgroup", ["1G", "1G"]);
    let group = MemoryGroup::new(80 * MIB);
    let scenarios = "children_inherit_far_memory sleeping_parent_makes_room_for_a_command one_call_transfers_all_of_the_memory";
    let job = hosts.command(0, &format!("MIB=120 {SPREAD} -- script {scenarios}"));
    let output = run_within(&mut group.confine(&job), 5 * TIMEOUT).unwrap();
    assert_eq!(output.lines().filter(|line| line.starts_with("ok ")).count(), 3, "{output}");
    assert_eq!(group.oom_kills(), 0);
}

#[test]
fn fork_works_on_a_host_without_room() {
    let hosts = hosts_with_memory("full-fork", ["1G", "1G"]);
    let group = MemoryGroup::new(80 * MIB);
    let job = hosts.command(0, &format!("MIB=80 BALLAST_MIB=52 {SPREAD} -- paging fork_in_full_host"));
    assert_eq!(run_within(&mut group.confine(&job), 5 * TIMEOUT).unwrap(), "ok fork_in_full_host\n");
}

#[test]
fn shared_memory_becomes_private_for_a_fork_that_cannot_copy_it() {
    let hosts = hosts_with_memory("large-fork", ["1G", "1G"]);
    let group = MemoryGroup::new(80 * MIB);
    let site = format!("MIB=100 {SPREAD} --job test --size 2 --distribute always");
    let program = "paging spread_memory_is_too_large_to_copy";
    let _other = ChildGuard(hosts.command(1, &format!("{site} --rank 1 -- {program}")).spawn().unwrap());
    let job = hosts.command(0, &format!("{site} --rank 0 -- {program}"));
    let output = run_within(&mut group.confine(&job), 5 * TIMEOUT).unwrap();
    assert_eq!(output, "ok spread_memory_is_too_large_to_copy\n");
}

#[test]
fn threads_spread_after_their_memory_has_been_far() {
    let line = "script threads_spread_afterwards";
    let printed = small_hosts("spread").assert_native_output("", "--threads 1 --distribute always", line);
    printed.assert_reported_once(&LAST_LINE);
}

#[test]
fn memory_that_threads_have_shared_becomes_private_again_when_it_does_not_fit() {
    let hosts = small_hosts("unshare");
    let scenarios = "spread_memory_becomes_private_again threads_fork_and_remap";
    let job = hosts.launch("STEPS=0", &format!("--threads 1 -- paging {scenarios}"));
    wait_for("the notice", || hosts.read("stderr0.log").contains("does not fit on rank 0").then_some(()));
    job[0].0.stdin.as_ref().unwrap().write_all(b"\n").unwrap();
    let printed = hosts.finish(job, 0);
    assert_eq!(printed.stdout.lines().count(), 2, "{}", printed.stdout);
    printed.assert_reported_once(&LAST_LINE);
}

#[test]
fn far_memory_counts_in_df_and_survives_the_departure_of_its_node() {
    let hosts = small_hosts("leave");
    let job = start(&hosts, &format!("{SPREAD} --profile-json profile.json -- paging pause_with_far_memory"));
    hosts.wait_for_output("filled");
    wait_for("df to count the units", || (used_bytes(&hosts) >= 60 * MIB).then_some(()));
    hosts.mount_further_node("/tmp/further", "memory=256M");
    run_within(&mut hosts.command(1, "scifs leave /tmp/dsm"), 3 * TIMEOUT).unwrap();
    assert_eq!(finish(&hosts, job, 0).stdout, "filled\nok pause_with_far_memory\n");
    wait_for("the units to be freed", || (used_bytes(&hosts) < 16 * MIB).then_some(()));

    let profile: Value = serde_json::from_str(&hosts.read("host0/profile.json")).unwrap();
    let far = &profile["far_memory"];
    for name in ["peak_bytes", "written_bytes", "fetched_bytes"] {
        assert!(far[name].as_u64().unwrap() >= 60 * MIB, "{far}");
    }
    assert!(far["waited_seconds"].as_f64().unwrap() > 0.0, "{far}");
}

#[test]
fn a_spill_file_holds_what_the_memory_of_the_nodes_cannot() {
    let hosts = hosts_with_memory("spill", ["32M", "32M"]);
    fs::create_dir(hosts.sandbox.path("host1/spill")).unwrap();
    std::os::unix::fs::chown(hosts.sandbox.path("host1/spill"), Some(4242), None).unwrap();
    hosts.mount_further_node("/tmp/further", "memory=32M,spill=/tmp/spill");
    assert_pages(&hosts, "MIB=192", "fill_and_check");
}

#[test]
fn a_full_cluster_ends_the_whole_job_and_not_only_a_child() {
    let hosts = hosts_with_memory("full", ["32M", "32M"]);
    let printed =
        finish(&hosts, start(&hosts, &format!("MIB=192 {SPREAD} -- script fill_and_check")), FAILED);
    assert_eq!(printed.stdout, "");
    printed.assert_reported_once(&["the job failed", "the cluster is out of memory", "add hosts"]);
}

#[test]
fn lost_units_end_the_job() {
    let hosts = small_hosts("lost");
    let further = hosts.mount_further_node("/tmp/further", "memory=1G");
    let job = start(&hosts, &format!("{SPREAD} -- script pause_with_far_memory"));
    hosts.wait_for_output("filled");
    signal(further, Signal::KILL);
    let printed = finish(&hosts, job, FAILED);
    assert_eq!(printed.stdout, "filled\n");
    printed.assert_reported_once(&["the job failed"]);
    // The launcher may notice the failure of the node before the program does.
    assert!(
        ["is lost", "node further has failed"].iter().any(|it| printed.stderr.contains(it)),
        "{}",
        printed.stderr
    );
}

#[test]
fn a_damaged_unit_ends_the_job() {
    let hosts = small_hosts("damaged");
    let job = start(&hosts, &format!("{SPREAD} -- paging pause_with_far_memory"));
    hosts.wait_for_output("filled");
    // The file has no name, but is the last on the mount that the program has opened. This changes some units
    // in the way in which faulty memory could.
    let script = "for process in $(grep -lzx \"SANDBOX=$SANDBOX\" /proc/[0-9]*/environ 2>/dev/null); do
            [ \"$(cat ${process%environ}comm)\" != paging ] || files=${process%environ}fd
        done
        file=$(find $files -lname '/tmp/dsm/*' | sort -V | tail -1)
        dd if=/dev/zero of=$file bs=1M count=32 conv=notrunc,fsync";
    run(hosts.command(0, "sh -ec").arg(script)).unwrap();
    let printed = finish(&hosts, job, FAILED);
    assert_eq!(printed.stdout, "filled\n");
    printed.assert_reported_once(&["the job failed", "damaged"]);
}

#[test]
fn a_thrashing_program_gets_one_notice() {
    let hosts = small_hosts("thrashing");
    let mut job = start(&hosts, &format!("{SPREAD} --profile -- paging thrash_until_told"));
    wait_for("the notice", || hosts.read("stderr0.log").contains("thrashing").then_some(()));
    job.0.stdin.as_ref().unwrap().write_all(b"\n").unwrap();
    assert_eq!(job.wait_for_exit(), Some(0));
    let printed = finish(&hosts, job, 0);
    printed.assert_reported_once(&["thrashing"]);
    printed.assert_reported_once(&["Far memory:", "MiB on other nodes"]);
    assert!(
        LAST_LINE.iter().all(|part| printed.stderr.lines().last().unwrap().contains(part)),
        "{}",
        printed.stderr
    );
}
