//! Tests of programs without OpenMP, and of the scripts that start them.

use std::fs;
use std::io::Write;
use std::process::Stdio;

use scifs_harness::{ChildGuard, TIMEOUT, libraries, run, run_within};
use scios::sample_size;
use serde_json::Value;

use super::SPREAD;
use super::hosts::{Hosts, SOURCES};
use crate::cli::programs::command;

/// These options keep even the first thread on rank 1.
const REMOTE: &str = "--threads 1 --distribute remote-threads";
/// Each scenario of `stress.c` lasts until its threads have moved this often.
const MOVES: &str = "MOVES=12";
/// With `--ports 7100`, bash reaches rank 1 through this path.
const RANK_1: &str = "/dev/tcp/10.77.0.2/7100";

fn with_threads(hosts: Hosts) -> Hosts {
    hosts.compile_without_openmp("bin/threads", "gcc threads.c");
    hosts
}

fn hosts_with_stress(test: &str) -> Hosts {
    let hosts = Hosts::new(test);
    hosts.compile_without_openmp("bin/stress", "gcc stress.c -lm");
    hosts
}

fn install_script(hosts: &Hosts, text: &str) {
    hosts.sandbox.file("bin/wrapper", format!("#!/bin/bash\nset -e -o pipefail\n{text}\n").as_bytes(), 0o755);
}

/// Runs a job that must use rank 1, and returns its standard output.
#[track_caller]
fn run_on_both_ranks(hosts: &Hosts, options: &str, line: &str) -> String {
    let printed = hosts.run(&format!("{options} --profile-json profile.json -- {line}"), 0);
    assert_eq!(printed.stderr, "");
    let profile: Value = serde_json::from_str(&hosts.read("host0/profile.json")).unwrap();
    assert!(profile["regions"][0]["distributed_seconds"].as_f64() > Some(0.0), "{profile:#}");
    printed.stdout
}

#[test]
fn barriers_of_threads_move_no_pages_and_suit_any_threads_on_any_ranks() {
    let hosts = Hosts::new("barriers");
    hosts.compile_without_openmp("bin/barriers", "gcc barriers.c");
    hosts.assert_native_output("", "--threads 2 --distribute always", "barriers");
    hosts.assert_native_output("MOVES=1", "--threads 2 --distribute random-threads", "barriers");
}

#[test]
fn xz_and_zstd_compress_as_they_do_natively() {
    let hosts = Hosts::new("compressors");
    let input: String = (0..500_000_u64).map(|line| format!("{}\n", line * line % 1_000_003)).collect();
    hosts.sandbox.file("host0/numbers", input.as_bytes(), 0o644);
    // xz gives its output the group of its input, which must therefore be the user's.
    hosts.run_natively(1, "cp numbers input");
    for (line, output) in [
        ("xz -T0 -2 --block-size=256KiB --keep input", "host0/input.xz"),
        ("zstd -T0 -12 -B512KiB --quiet input", "host0/input.zst"),
    ] {
        let path = hosts.sandbox.path(output);
        hosts.run_natively(2, line);
        let expected = fs::read(&path).unwrap();
        fs::remove_file(&path).unwrap();
        run_on_both_ranks(&hosts, SPREAD, line);
        assert!(fs::read(&path).unwrap() == expected, "`{line}` has another output");
    }
}

#[test]
fn rayon_uses_the_cpus_of_all_ranks() {
    let hosts = Hosts::new("rayon");
    fs::copy(libraries().join("examples/collatz"), hosts.sandbox.path("bin/collatz")).unwrap();
    let output = run_on_both_ranks(&hosts, "--threads 3 --distribute always", "collatz 6");
    assert_eq!(output, hosts.run_natively(2, "collatz"));
}

#[test]
fn go_program_works_while_threads_move_at_random() {
    let hosts = Hosts::new("go");
    let mut build = command("go build -o");
    build.arg(hosts.sandbox.path("bin/channels")).arg("channels.go").current_dir(SOURCES);
    // The first build on a machine also compiles the standard library.
    run_within(&mut build, 5 * TIMEOUT).unwrap();
    hosts.assert_native_output("", "--threads 2 --distribute random-threads", "channels");
}

#[test]
fn threads_that_only_compute_leave_a_busy_rank_by_default() {
    with_threads(Hosts::new("computation")).assert_native_output("", "--threads 1", "threads computation");
}

#[test]
fn locks_signals_mappings_and_fork_work_while_threads_move_at_random() {
    let hosts = hosts_with_stress("random");
    for _ in 0..sample_size(1, 50) {
        hosts.assert_native_output(MOVES, "--threads 2 --distribute random-threads", "stress");
    }
}

#[test]
fn locks_signals_mappings_and_fork_work_without_a_thread_on_rank_0() {
    hosts_with_stress("remote").assert_native_output("", REMOTE, "stress");
}

#[test]
fn locks_signals_mappings_and_fork_work_on_three_ranks() {
    let hosts = hosts_with_stress("three-ranks");
    let options = "--nodes 3 -o memory=128M,failure_timeout_ms=10000 --threads 1 --distribute random-threads";
    let mut job = hosts.command(0, &format!("{MOVES} scifs spread {options} -- stress"));
    assert_eq!(run_within(&mut job, 5 * TIMEOUT).unwrap(), hosts.run_natively(1, "stress"));
    hosts.assert_nothing_is_left();
}

#[test]
fn program_sees_the_cpus_of_all_ranks() {
    let hosts = with_threads(Hosts::new("cpus"));
    // The mask of so many CPUs has more than one word.
    for distribution in ["auto", "remote-threads", "remote"] {
        hosts.assert_native_output(
            "CPUS=70",
            &format!("--threads 35 --distribute {distribution}"),
            "threads cpus",
        );
    }
    let own: usize = run(&mut hosts.command(0, "nproc")).unwrap().trim().parse().unwrap();
    assert_eq!(hosts.run("nproc", 0).stdout, format!("{}\n", 2 * own));
}

#[test]
fn children_of_a_wrapper_script_are_spread() {
    let hosts = with_threads(Hosts::new("wrapper"));
    hosts.compile_without_openmp("host0/libversion.so", "gcc library.c -shared -fPIC -DLIBRARY_VERSION=1");
    install_script(
        &hosts,
        r#"threads computation
        threads computation | { threads computation; cat; }
        timeout 600 threads computation
        [ "$NATIVE" ] || [ $(nproc) = 2 ]
        export LD_LIBRARY_PATH=/tmp LD_PRELOAD=libversion.so
        threads computation
        grep --only-matching --max-count=1 /tmp/libversion.so /proc/self/maps
        printenv LD_LIBRARY_PATH LD_PRELOAD"#,
    );
    assert_eq!(hosts.assert_native_output("", SPREAD, "wrapper").stderr, "");
}

#[test]
fn program_is_spread_again_after_an_exec_beside_remote_threads() {
    with_threads(Hosts::new("exec")).assert_native_output("", REMOTE, "threads exec_beside_remote_thread");
}

#[test]
fn program_is_spread_again_after_an_exec_without_the_first_thread() {
    with_threads(Hosts::new("late-exec")).assert_native_output("", SPREAD, "threads exec_after_first_thread");
}

#[test]
fn program_that_is_still_being_written_fares_as_it_does_natively() {
    let hosts = Hosts::new("busy-text");
    install_script(&hosts, "cp /bin/true /tmp/new; /tmp/new 3>>/tmp/new 2>&1 || echo $?; /tmp/new");
    // Older kernels do not tell, and the program then runs.
    let release = rustix::system::uname().release().to_str().unwrap().to_owned();
    let version: Vec<u32> = release.split(['.', '-']).take(2).map(|part| part.parse().unwrap()).collect();
    let expected = if version >= vec![6, 8] { hosts.run_natively(1, "wrapper") } else { String::new() };
    assert_eq!(hosts.run("wrapper", 0).stdout, expected);
}

#[test]
fn program_is_not_affected_by_changes_to_its_name() {
    let hosts = with_threads(Hosts::new("replaced"));
    hosts.assert_native_output("", SPREAD, "threads spawned_file_can_be_replaced");
}

#[test]
fn remote_threads_notice_nothing_of_remapping_and_vfork() {
    let line = "threads mapping_is_replaced_in_one_step child_of_vfork_wakes_a_thread";
    with_threads(Hosts::new("remapping")).assert_native_output("", REMOTE, line);
}

#[test]
fn low_resource_limits_do_no_harm() {
    let hosts = with_threads(Hosts::new("limits"));
    hosts.assert_native_output("", REMOTE, "threads shared_mapping_needs_no_descriptor");
    let redirections = "for n in {3..9}; do eval \"exec $n>/tmp/file; echo $n >&$n\"; cat /tmp/file; done";
    install_script(&hosts, &format!("{redirections}; threads files_may_be_forbidden 2>&1 | grep ^ok"));
    hosts.assert_native_output("prlimit --nofile=256", SPREAD, "wrapper");
}

#[test]
fn libraries_can_use_malloc_in_fork_handlers_and_for_thread_local_variables() {
    let hosts = Hosts::new("modules");
    for name in ["early", "late"] {
        let line = format!("gcc modules.c -DIS_LIBRARY -shared -fPIC -Wl,-soname,/tmp/{name}.so");
        hosts.compile_without_openmp(&format!("host0/{name}.so"), &line);
    }
    let early = hosts.sandbox.path("host0/early.so");
    hosts.compile_without_openmp("bin/modules", &format!("gcc modules.c -Wl,--no-as-needed {early}"));
    hosts.assert_native_output("", "--distribute never", "modules");
}

#[test]
fn thread_with_the_smallest_stack_can_allocate() {
    let hosts = with_threads(Hosts::new("small-stack"));
    for options in [SPREAD, "--profile"] {
        hosts.assert_native_output("", options, "threads smallest_stack");
    }
}

#[test]
fn signal_interrupts_only_the_thread_that_handles_it() {
    let hosts = with_threads(Hosts::new("signals"));
    hosts.assert_native_output("", REMOTE, "threads signal_for_the_process own_timer");
    hosts.assert_native_output("", SPREAD, "threads signal_for_the_process");
}

#[test]
fn signals_of_faults_are_not_lost_if_a_process_sends_them() {
    let line = "threads new_child_dies_of_a_sent_fault sent_fault_waits_while_it_is_blocked";
    with_threads(Hosts::new("sent-faults")).assert_native_output("", REMOTE, line);
}

#[test]
fn clock_of_a_stalled_rank_is_not_behind_that_of_another_thread() {
    let line = "threads clock_is_not_behind_another_thread";
    with_threads(Hosts::new("stalled-clock")).assert_native_output("", SPREAD, line);
}

#[test]
fn clocks_of_ranks_that_share_a_node_are_in_order() {
    let hosts = with_threads(Hosts::new("shared-node"));
    let launchers =
        hosts.launch_on([0, 0], "", &format!("{SPREAD} threads clock_keeps_up_with_another_thread"));
    assert_eq!(hosts.finish(launchers, 0).stdout, "ok clock_keeps_up_with_another_thread\n");
}

#[test]
fn time_is_not_ahead_of_the_clock_that_stamps_files() {
    let hosts = with_threads(Hosts::new("seconds"));
    for options in [SPREAD, REMOTE] {
        let printed = hosts.run(&format!("{options} threads seconds_are_not_ahead_of_the_kernel"), 0);
        assert_eq!(printed.stdout, "ok seconds_are_not_ahead_of_the_kernel\n");
    }
}

#[test]
fn program_that_drops_privileges_loses_the_other_ranks() {
    let hosts = with_threads(Hosts::of_root("privileges"));
    let warning = ["scifs spread: ", "changed its privileges"];
    hosts.assert_native_output("", REMOTE, "threads dropped_privileges").assert_reported_once(&warning);
    install_script(&hosts, &format!(": <>{RANK_1}; threads dropped_privileges; ! : <>{RANK_1}"));
    let printed = hosts.run(&format!("{REMOTE} --ports 7100 wrapper"), 0);
    printed.assert_reported_once(&warning);
    printed.assert_reported_once(&["connect: Connection refused"]);
}

#[test]
fn limit_of_cpu_time_gets_a_warning() {
    let hosts = with_threads(Hosts::new("cpu-limit"));
    install_script(&hosts, "ulimit -t 1000; exec threads computation");
    hosts.assert_native_output("", SPREAD, "wrapper").assert_reported_once(&["`ulimit -t`", "rank 0"]);
}

#[test]
fn strangers_at_the_port_of_a_rank_do_no_harm() {
    let hosts = with_threads(Hosts::new("strangers"));
    // There are more idle connections than a rank keeps, and they stay open while the program connects.
    let script = format!(
        "for bytes in 0 1 31 32 33 100 1000000; do head -c $bytes /dev/urandom >{RANK_1} || true; done
        for _ in {{1..200}}; do exec {{idle}}<>{RANK_1}; done
        printf x >&$idle
        threads computation"
    );
    install_script(&hosts, &script);
    assert_eq!(hosts.run(&format!("{SPREAD} --ports 7100 wrapper"), 0).stdout, "ok computation\n");
}

#[test]
fn ctrl_c_also_ends_the_script_that_has_started_the_job() {
    let hosts = Hosts::new("ctrl-c");
    let job = "scifs spread --nodes 2 -o memory=128M sh -c 'echo waiting; exec sleep 600'";
    install_script(&hosts, &format!("{job} || echo continued"));
    let mut script =
        hosts.command(0, "env --default-signal=INT script --quiet --return /dev/null --command wrapper");
    let log = fs::File::create(hosts.sandbox.path("stdout0.log")).unwrap();
    let mut terminal = ChildGuard(script.stdin(Stdio::piped()).stdout(log).spawn().unwrap());
    hosts.wait_for_output("waiting");
    terminal.0.stdin.as_ref().unwrap().write_all(b"\x03").unwrap();
    assert_eq!(terminal.wait_for_exit(), Some(130), "{}", hosts.read("stdout0.log"));
}

#[test]
fn job_says_how_many_cpus_it_kept_busy_only_on_a_terminal() {
    let hosts = with_threads(Hosts::new("summary"));
    assert_eq!(hosts.run(&format!("{SPREAD} threads computation"), 0).stderr, "");
    install_script(&hosts, "threads computation; threads computation");
    for program in ["threads computation", "wrapper"] {
        let job = format!("scifs spread --nodes 2 -o memory=128M {SPREAD} {program}");
        let screen = run(hosts.command(0, "script --quiet --return /dev/null --command").arg(job)).unwrap();
        let last = screen.lines().last().unwrap();
        assert!(
            last.starts_with("scifs spread: the job kept ") && last.contains(" of 2 CPUs busy"),
            "{screen}"
        );
        assert_eq!(screen.matches("the job kept").count(), 1, "{screen}");
    }
}
