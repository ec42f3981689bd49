//! Tests of processes that move to other ranks as a whole.

use std::fs;
use std::io::Write;

use rustix::process::Signal;
use scifs_harness::{TIMEOUT, run_within, signal};
use scios::sample_size;
use serde_json::Value;

use super::hosts::Hosts;
use super::{ABORTED, FAILED, SEGFAULTED, TERMINATED};

/// With these options, each process leaves rank 0 when it starts.
const REMOTE: &str = "--threads 1 --distribute remote";
/// With these options, each process keeps moving between the ranks.
const RANDOM: &str = "--threads 1 --distribute random";
/// This makes `moves.c` wait for another move wherever it would wait to be away.
const KEEPS_MOVING: &str = "MOVES=1";

/// Starts hosts that have the program `NAME.c`, which is compiled without OpenMP.
fn hosts_with(test: &str, name: &str) -> Hosts {
    compile(Hosts::new(test), name)
}

/// Does the same for a program that would be paged on the usual nodes.
fn roomy_hosts_with(test: &str, name: &str) -> Hosts {
    compile(Hosts::with_memory(test, ["2G", "2G"]), name)
}

fn compile(hosts: Hosts, name: &str) -> Hosts {
    hosts.compile_without_openmp(&format!("bin/{name}"), &format!("gcc {name}.c -DAWAY"));
    hosts
}

#[track_caller]
fn assert_native_output_away_and_moving(hosts: &Hosts, line: &str) {
    hosts.assert_native_output("", REMOTE, line);
    hosts.assert_native_output(KEEPS_MOVING, RANDOM, line);
}

/// Waits until the program has printed a line of PIDs that ends with "waiting".
#[track_caller]
fn printed_pids(hosts: &Hosts) -> Vec<u32> {
    hosts.wait_for_output("waiting").split(' ').map_while(|word| word.parse().ok()).collect()
}

/// Returns the memory of a process, in which a page that several processes map counts as a fraction.
fn proportional_kib(pid: u32) -> u64 {
    let totals = fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).unwrap();
    let size = totals.lines().find_map(|line| line.strip_prefix("Pss:")?.strip_suffix("kB")).unwrap();
    size.trim().parse().unwrap()
}

#[test]
fn fork_exec_threads_signals_and_mappings_work_away_from_rank_0() {
    hosts_with("moves-remote", "moves").assert_native_output("", REMOTE, "moves");
}

#[test]
fn fork_exec_threads_signals_and_mappings_work_while_processes_move_at_random() {
    let hosts = hosts_with("moves-random", "moves");
    for _ in 0..sample_size(1, 20) {
        hosts.assert_native_output(KEEPS_MOVING, RANDOM, "moves");
    }
}

#[test]
fn first_process_moves_whole_and_its_children_still_do_once_it_has_threads() {
    let line = "moves --direct child_of_vfork_shares_the_memory commands_can_be_spawned \
        children_of_a_threaded_parent_leave_with_their_threads";
    assert_native_output_away_and_moving(&hosts_with("moves-first", "moves"), line);
}

#[test]
fn process_need_not_be_position_independent_or_dynamic_to_move() {
    let hosts = Hosts::new("moves-static");
    hosts.compile_without_openmp("bin/moves", "gcc moves.c -static -fno-pie -no-pie");
    let line = "moves child_gets_a_snapshot_and_then_diverges threads_stay_together_and_take_turns";
    assert_native_output_away_and_moving(&hosts, line);
}

#[test]
fn memory_and_files_match_a_model_while_processes_move_at_random() {
    let hosts = hosts_with("model", "model");
    for seed in 0..sample_size(1, 50) {
        hosts.assert_native_output(&format!("MOVES=40 SEED={seed}"), RANDOM, "model");
    }
}

#[test]
fn memory_and_files_match_a_model_on_three_ranks() {
    let hosts = hosts_with("model-three-ranks", "model");
    let cluster = "--nodes 3 -o memory=128M,failure_timeout_ms=10000";
    let mut job = hosts.command(0, &format!("MOVES=40 SEED=100 scifs spread {cluster} {RANDOM} -- model"));
    assert_eq!(run_within(&mut job, 5 * TIMEOUT).unwrap(), "ok\n");
    hosts.assert_nothing_is_left();
}

#[test]
fn lookups_reads_and_shared_mappings_save_round_trips_and_stay_exact() {
    hosts_with("foresight-remote", "foresight").assert_native_output("", REMOTE, "foresight");
}

#[test]
fn lookups_reads_and_shared_mappings_stay_exact_while_processes_move_at_random() {
    let hosts = hosts_with("foresight-random", "foresight");
    for seed in 0..sample_size(1, 20) {
        hosts.assert_native_output(&format!("{KEEPS_MOVING} SEED={seed}"), RANDOM, "foresight");
    }
}

#[test]
fn system_calls_use_the_memory_of_a_moved_process_as_they_do_natively() {
    assert_native_output_away_and_moving(&hosts_with("away-calls", "calls"), "calls");
}

#[test]
fn memory_calls_of_a_moved_process_behave_as_they_do_natively() {
    assert_native_output_away_and_moving(&hosts_with("away-mappings", "mappings"), "mappings");
}

#[test]
fn moved_process_keeps_its_state_in_libc_and_the_kernel() {
    assert_native_output_away_and_moving(&hosts_with("away-process", "process"), "process");
}

#[test]
fn pipeline_of_debians_programs_prints_what_it_does_natively() {
    let hosts = Hosts::new("away-pipeline");
    let script = b"#!/bin/bash\nset -e -o pipefail\n\
        seq 20000 | sort -r | xz -T2 -0 --block-size=32KiB | xz -d | zstd -q | zstd -dq | sha256sum\n";
    hosts.sandbox.file("bin/pipeline", script, 0o755);
    assert_native_output_away_and_moving(&hosts, "pipeline");
}

#[test]
fn away_process_reads_the_standard_input_and_sets_the_exit_code() {
    let hosts = hosts_with("away-exit", "endings");
    let launchers = hosts.launch("", &format!("{REMOTE} endings echo_and_exit"));
    writeln!(launchers[0].0.stdin.as_ref().unwrap(), "hello").unwrap();
    assert_eq!(hosts.finish(launchers, 7).stdout, "hello\ngoodbye\n");
}

#[test]
fn signals_to_the_launcher_reach_an_away_process() {
    let hosts = hosts_with("away-signals", "endings");
    let launchers = hosts.launch("", &format!("{REMOTE} endings wait_for_signals"));
    hosts.wait_for_output("waiting");
    signal(launchers[0].0.id(), Signal::USR1);
    hosts.wait_for_output("SIGUSR1");
    signal(launchers[0].0.id(), Signal::TERM);
    hosts.finish(launchers, TERMINATED);
}

#[test]
fn away_process_that_crashes_dies_of_its_signal() {
    let hosts = hosts_with("away-crashes", "endings");
    for scenario in ["store_to_null", "store_after_unmapping", "overflow_stack"] {
        hosts.run(&format!("{REMOTE} endings {scenario}"), SEGFAULTED);
    }
    hosts.run(&format!("{REMOTE} endings call_abort"), ABORTED);
}

#[test]
fn killed_worker_ends_its_process_with_a_message() {
    let hosts = hosts_with("killed-worker", "away");
    hosts.compile_without_openmp("bin/endings", "gcc endings.c");
    // The first victim serves the job's first process, which sleeps. The second has been forked for a child that
    // computes, and ends only that child.
    for (line, status) in [("endings wait_for_signals", FAILED), ("away wait_for_a_killed_child", 0)] {
        let launchers = hosts.launch("", &format!("{REMOTE} {line}"));
        signal(printed_pids(&hosts).pop().unwrap(), Signal::KILL);
        let printed = hosts.finish(launchers, status);
        assert!(printed.stderr.contains("rank 1"), "{}", printed.stderr);
    }
}

#[test]
fn worker_is_born_stopped_and_accounted_with_its_process() {
    let line = "away child_is_born_away_in_a_worker_of_its_own cpu_time_of_other_ranks_reaches_the_parent \
        worker_stops_continues_and_ends_with_its_process";
    assert_eq!(hosts_with("worker", "away").assert_native_output("", REMOTE, line).stderr, "");
}

#[test]
fn rank_0_does_not_keep_the_memory_of_an_away_process() {
    let line = "away rank_0_does_not_keep_the_memory rank_0_frees_the_memory_after_a_visit";
    hosts_with("away-memory", "away").assert_native_output("", REMOTE, line);
}

#[test]
fn eight_workers_share_what_they_inherit() {
    const TABLE_KIB: u64 = 256 << 10;
    let hosts = roomy_hosts_with("inherited-table", "away");
    for scenario in ["table_of_a_parent_on_rank_0", "table_of_a_parent_that_is_away"] {
        let mut launchers = hosts.launch("", &format!("{REMOTE} away {scenario}"));
        let workers = printed_pids(&hosts);
        assert_eq!(workers.len(), 8);
        let used: u64 = workers.into_iter().map(proportional_kib).sum();
        // The lower bound shows that the measurement includes the table.
        assert!((TABLE_KIB / 2..=TABLE_KIB * 13 / 10).contains(&used), "{scenario}: {used} KiB");
        drop(launchers[0].0.stdin.take());
        hosts.finish(launchers, 0);
    }
}

#[test]
fn computing_process_leaves_by_default_only_if_rank_0_is_full() {
    let line = "away only_computing_process_stays one_of_two_computing_processes_leaves";
    hosts_with("away-auto", "away").assert_native_output("", "--threads 1", line);
}

#[test]
fn process_returns_before_its_worker_runs_out_of_mappings() {
    roomy_hosts_with("many-mappings", "away").assert_native_output(
        "",
        REMOTE,
        "away worker_does_not_run_out_of_mappings",
    );
}

#[test]
fn background_processes_return_to_rank_0_and_outlive_the_job() {
    let hosts = hosts_with("background", "away");
    let [mut first, mut second] = hosts.launch("", &format!("{REMOTE} away leave_children_behind"));
    let input = first.0.stdin.take();
    assert_eq!([first.wait_for_exit(), second.wait_for_exit()], [Some(0); 2]);
    drop(input);
    hosts.wait_for_output("survived\nsurvived\n");
    hosts.assert_nothing_is_left();
    assert_eq!(hosts.read("stderr0.log"), "");
}

#[test]
fn warnings_stay_out_of_output_that_a_parent_captures() {
    let hosts = hosts_with("captured", "moves");
    // The scenario sets a timer of CPU time, which causes a warning.
    let script = b"#!/bin/sh\necho \"[$(moves advice_for_fork_moves_with_the_process 2>&1)]\"\n";
    hosts.sandbox.file("bin/capture", script, 0o755);
    hosts.assert_native_output("", REMOTE, "capture");
}

#[test]
fn profile_stays_out_of_output_that_a_parent_captures() {
    let hosts = Hosts::new("captured-profile");
    hosts.compile("bin/primes", "gcc ../../examples/openmp/primes.c");
    let script = b"#!/bin/sh\necho \"[$(primes 1000 2>&1)]\"\n";
    hosts.sandbox.file("bin/capture", script, 0o755);
    let printed = hosts.run("--profile capture", 0);
    assert!(
        printed.stdout.contains("primes") && !printed.stdout.contains("Profile of"),
        "{}",
        printed.stdout
    );
    assert!(printed.stderr.contains("Profile of"), "{}", printed.stderr);
}

#[test]
fn profile_counts_the_moves_and_round_trips_of_processes() {
    let hosts = Hosts::new("moves-profile");
    hosts.sandbox.file("bin/twice", b"#!/bin/sh\n/bin/echo one\n/bin/echo two\n", 0o755);
    let processes_with = |options: &str| {
        let printed = hosts.run(&format!("{options} --profile --profile-json profile.json twice"), 0);
        let profile: Value = serde_json::from_str(&hosts.read("host0/profile.json")).unwrap();
        (printed.stderr.contains("Whole processes:"), profile["processes"].clone())
    };
    let (is_printed, away) = processes_with(REMOTE);
    assert!(is_printed && away["departures"].as_u64() >= Some(3), "{away:#}");
    assert!(away["round_trips"].as_u64() > away["departures"].as_u64(), "{away:#}");
    let (is_printed, home) = processes_with("--distribute never");
    assert!(!is_printed && home["departures"] == 0 && home["round_trips"] == 0, "{home:#}");
}
