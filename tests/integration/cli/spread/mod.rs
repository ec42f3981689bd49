//! Tests of `scifs spread`, as an ordinary user on separate hosts. The programs are in `spread/tests`.

mod fixture;
mod hosts;
mod paging;
mod private;
mod processes;
mod processors;
mod threads;

use std::io::Write;

use rustix::process::Signal;
use scifs_harness::{TIMEOUT, run, run_within, signal};
use serde_json::Value;

use super::programs::command;
use hosts::{Hosts, Printed, SOURCES};

const FAILED: i32 = 32;
const ABORTED: i32 = 134;
const SEGFAULTED: i32 = 139;
const TERMINATED: i32 = 143;

/// These options keep the second of two threads on rank 1, however slow that is.
const SPREAD: &str = "--threads 1 --distribute always";

/// Starts hosts that have the program `NAME.c`.
fn hosts_with(name: &str) -> Hosts {
    let hosts = Hosts::new(name);
    hosts.compile(&format!("bin/{name}"), &format!("gcc {name}.c"));
    hosts
}

#[track_caller]
fn assert_native_output(hosts: &Hosts, threads_per_rank: usize, line: &str) -> Printed {
    let expected = hosts.run_natively(2 * threads_per_rank, line);
    assert_ne!(expected, "");
    let printed = hosts.run(&format!("--threads {threads_per_rank} --distribute always -- {line}"), 0);
    assert_eq!(printed.stdout, expected);
    printed
}

#[test]
fn muscle_and_clustal_omega_align_as_they_do_natively() {
    let hosts = Hosts::new("aligners");
    let proteins =
        run(command("awk -v count=8 -v residues=50 -f proteins.awk").current_dir(SOURCES)).unwrap();
    hosts.sandbox.file("host0/in.fa", proteins.as_bytes(), 0o644);
    // Its thousands of tiny regions lose on two ranks, so the threads leave rank 0 and return.
    let clustal = "clustalo --threads=2 -i in.fa";
    assert_eq!(hosts.run(&format!("--threads 1 -- {clustal}"), 0).stdout, hosts.run_natively(2, clustal));
    hosts.run_natively(2, "muscle -threads 2 -align in.fa -output native.fa");
    hosts.run(&format!("{SPREAD} -- muscle -threads 2 -align in.fa -output out.fa"), 0);
    assert_eq!(hosts.read("host0/out.fa"), hosts.read("host0/native.fa"));
}

#[test]
fn fortran_and_cpp_programs_print_what_they_do_natively() {
    let hosts = Hosts::new("languages");
    hosts.compile("bin/fortran", "gfortran fortran.f90");
    assert_native_output(&hosts, 2, "fortran");
    hosts.compile("bin/language", "g++ language.cpp");
    assert_native_output(&hosts, 1, "language");
}

#[test]
fn sort_holds_three_times_the_memory_of_its_node() {
    // Long lines fill the memory with few comparisons.
    const LINE_BYTES: usize = 16 << 10;
    const LINES: usize = 3 * (32 << 20) / LINE_BYTES;
    let hosts = Hosts::with_memory("sort", ["32M", "256M"]);
    let line = |key: usize| format!("{key:08}").repeat(LINE_BYTES / 8) + "\n";
    // The factor is prime to the number of lines, so this is a permutation.
    let input: String = (0..LINES).map(|index| line(index * 1009 % LINES)).collect();
    hosts.sandbox.file("host0/input", input.as_bytes(), 0o644);
    let mut sort = hosts.command(0, "scifs spread --mount /tmp/dsm -- sort -S 160M -T /nowhere input");
    let output = run_within(&mut sort, 5 * TIMEOUT).unwrap();
    assert!(output.split_inclusive('\n').eq((0..LINES).map(line)), "the output is wrong");
    hosts.assert_nothing_is_left();
}

#[test]
fn example_runs_on_a_temporary_cluster_under_the_alias_omp() {
    let hosts = Hosts::new("example");
    hosts.compile("bin/primes", "gcc ../../examples/openmp/primes.c");
    let mut job = hosts.command(0, "scifs omp --nodes 2 -o memory=128M --threads 1 -- primes 100000");
    assert_eq!(run(&mut job).unwrap(), "9592 primes below 100000\n");
    hosts.assert_nothing_is_left();
}

#[test]
fn constructs_work_on_two_ranks_of_two_threads() {
    assert_native_output(&hosts_with("constructs"), 2, "constructs");
}

#[test]
fn constructs_work_while_threads_move_at_random() {
    hosts_with("constructs").assert_native_output(
        "MOVES=1",
        "--threads 2 --distribute random-threads",
        "constructs",
    );
}

#[test]
fn tasks_run_in_the_library_on_two_ranks_of_two_threads() {
    assert_eq!(hosts_with("tasks").run("--threads 2 --distribute always tasks", 0).stderr, "");
}

#[test]
fn tasks_work_while_threads_move_at_random_or_stay_on_rank_0() {
    let hosts = hosts_with("tasks");
    for distribution in ["random-threads", "never"] {
        hosts.finish(hosts.launch("MOVES=1", &format!("--threads 2 --distribute {distribution} tasks")), 0);
    }
}

#[test]
fn ranks_behave_as_one_process() {
    assert_native_output(&hosts_with("process"), 1, "process");
}

#[test]
fn program_need_not_be_position_independent() {
    let hosts = Hosts::new("no-pie");
    hosts.compile("bin/process", "gcc -fno-pie -no-pie process.c");
    assert_native_output(&hosts, 1, "process hidden_state streams fork_copies_memory");
}

#[test]
fn stack_limit_can_be_lifted_by_the_caller_or_a_wrapper_script() {
    let hosts = hosts_with("large_stack");
    let launchers = hosts.launch("prlimit --stack=unlimited", &format!("{SPREAD} large_stack"));
    assert_eq!(hosts.finish(launchers, 0).stdout, "ok\n");
    hosts.sandbox.file("bin/wrapper", b"#!/bin/sh\nulimit -s unlimited\nexec large_stack\n", 0o755);
    assert_native_output(&hosts, 1, "wrapper");
}

#[test]
fn remote_thread_reads_the_standard_input_and_sets_the_exit_code() {
    let hosts = hosts_with("endings");
    let launchers = hosts.launch("", &format!("{SPREAD} endings echo_and_exit"));
    writeln!(launchers[0].0.stdin.as_ref().unwrap(), "hello").unwrap();
    assert_eq!(hosts.finish(launchers, 7).stdout, "hello\ngoodbye\n");
}

#[test]
fn signals_to_the_launcher_reach_the_program() {
    let hosts = hosts_with("endings");
    // The program's handler of SIGINT exits with 5, and it has none for SIGTERM.
    for (last, code) in [(Signal::INT, 5), (Signal::TERM, TERMINATED)] {
        let launchers = hosts.launch("", &format!("{SPREAD} endings wait_for_signals"));
        hosts.wait_for_output("waiting");
        signal(launchers[0].0.id(), Signal::USR1);
        hosts.wait_for_output("SIGUSR1");
        signal(launchers[0].0.id(), last);
        hosts.finish(launchers, code);
    }
}

#[test]
fn killed_rank_ends_the_job() {
    let hosts = hosts_with("endings");
    for victim in 0..2 {
        let mut launchers = hosts.launch("", &format!("{SPREAD} endings wait_for_signals"));
        let pids = hosts.wait_for_output("waiting");
        signal(pids.split(' ').nth(victim).unwrap().parse().unwrap(), Signal::KILL);
        assert_eq!(launchers[1].wait_for_exit(), Some(FAILED));
        hosts.finish(launchers, FAILED).assert_reported_once(&[&format!("rank {victim}"), "was killed"]);
    }
}

#[test]
fn crash_of_a_remote_thread_is_explained() {
    let hosts = hosts_with("endings");
    let crash = |scenario: &str, code: i32| {
        hosts.finish(hosts.launch("OMP_STACKSIZE=1M", &format!("{SPREAD} endings {scenario}")), code)
    };
    crash("store_to_null", SEGFAULTED).assert_reported_once(&[
        "crashed",
        "rank 1",
        "SIGSEGV",
        "store_to_null",
    ]);
    crash("store_after_unmapping", SEGFAULTED).assert_reported_once(&["crashed", "rank 1"]);
    crash("overflow_stack", SEGFAULTED).assert_reported_once(&["crashed", "rank 1", "OMP_STACKSIZE"]);
    crash("call_abort", ABORTED).assert_reported_once(&["crashed", "rank 1", "SIGABRT"]);
}

#[test]
fn exhausted_memory_ends_the_job_and_is_released() {
    let hosts = Hosts::with_memory("exhausted", ["32M", "32M"]);
    hosts.compile("bin/endings", "gcc endings.c");
    hosts
        .run(&format!("{SPREAD} endings exhaust_memory"), FAILED)
        .assert_reported_once(&["the job failed", "out of memory"]);
    assert_native_output(&hosts, 1, "echo again");
}

#[test]
fn static_and_musl_programs_are_loaded_as_by_the_kernel() {
    let hosts = Hosts::new("static");
    for line in ["gcc plain.c -static", "gcc plain.c -static-pie", "gcc runtimes.c -static"] {
        hosts.compile("bin/program", line);
        assert_native_output(&hosts, 1, "program first second");
    }
    hosts.compile_without_openmp("bin/musl", "musl-gcc plain.c");
    assert_native_output(&hosts, 1, "musl first second");
}

#[test]
fn variables_with_their_former_names_are_refused() {
    let sandbox = scifs_harness::Sandbox::new("spread-variables");
    for part in ["LIBRARY", "PROCESS"] {
        let mut job = sandbox.command(&["spread", "--nodes", "1", "--", "true"]);
        let error = scifs_harness::run(job.env(format!("SCIFS_OMP_{part}"), "/elsewhere")).unwrap_err();
        assert!(error.to_string().contains(&format!("set SCIFS_SPREAD_{part} instead")), "{error}");
    }
}

#[test]
fn program_for_another_architecture_is_refused() {
    let hosts = Hosts::new("foreign");
    hosts.sandbox.file("bin/foreign", b"\x7fELF\x01\x01", 0o755);
    hosts.run("foreign", FAILED).assert_reported_once(&["the job failed", "not a program for x86-64"]);
}

#[test]
fn program_keeps_its_own_openmp_runtime_if_it_needs_more() {
    let hosts = Hosts::new("own-runtime");
    for (options, reason) in [
        ("-DOTHER_RUNTIME -rdynamic", "another OpenMP runtime"),
        ("-DOFFLOAD -foffload=disable", "GOMP_target_ext"),
    ] {
        hosts.compile("bin/runtimes", &format!("gcc runtimes.c {options}"));
        assert_native_output(&hosts, 1, "runtimes").assert_reported_once(&[reason, "keeps its own"]);
    }
    hosts.compile("bin/runtimes", "gcc runtimes.c");
    assert_eq!(hosts.finish(hosts.launch("OMP_CANCELLATION=true", "runtimes"), 0).stdout, "ok\n");
}

#[test]
fn profile_says_why_a_program_keeps_its_own_openmp_runtime() {
    let hosts = Hosts::new("own-runtime-profile");
    for (compiler_arguments, variable, reason) in [
        ("runtimes.c -DOFFLOAD -foffload=disable", "", Some("uses the OpenMP entry point GOMP_target_ext")),
        ("runtimes.c", "OMP_CANCELLATION=true", Some("OMP_CANCELLATION=true is set")),
        ("runtimes.c -static -s", "", Some("is not linked dynamically")),
        ("runtimes.c -DTASKS", "", None),
        ("plain.c -static", "", None),
    ] {
        hosts.compile("bin/program", &format!("gcc {compiler_arguments}"));
        let printed =
            hosts.finish(hosts.launch(variable, "--profile --profile-json profile.json program"), 0);
        let profile: Value = serde_json::from_str(&hosts.read("host0/profile.json")).unwrap();
        let reported = &profile["own_openmp_runtime"];
        if let Some(reason) = reason {
            printed.assert_reported_once(&["OpenMP: ", "own runtime", reason]);
            assert!(reported.as_str().is_some_and(|text| text.contains(reason)), "{profile:#}");
        } else {
            assert!(reported.is_null() && !printed.stderr.contains("OpenMP: "), "{}", printed.stderr);
        }
    }
}

#[test]
fn late_libraries_never_mix_two_openmp_runtimes() {
    let hosts = Hosts::new("late-libraries");
    hosts.compile("bin/plain", "gcc plain.c -DLOADS_MODULES");
    for (name, options) in [
        ("simple", ""),
        ("tasks", "-DTASKS"),
        ("deferred", "-DDEFERRED_TASK"),
        ("offload", "-DOFFLOAD -foffload=disable"),
    ] {
        hosts.compile(&format!("host0/{name}.so"), &format!("gcc runtimes.c -shared -fPIC {options}"));
    }
    assert_native_output(&hosts, 1, "plain ./offload.so ./simple.so")
        .assert_reported_once(&["keeps its own"]);
    assert_eq!(assert_native_output(&hosts, 1, "plain ./simple.so ./tasks.so ./deferred.so").stderr, "");
    let line = "plain ./simple.so ./offload.so";
    hosts.run(line, FAILED).assert_reported_once(&[
        "the job failed",
        "GOMP_target_ext",
        "SCIFS_OWN_OPENMP=1",
    ]);
    hosts.finish(hosts.launch("SCIFS_OWN_OPENMP=1", line), 0);
}

#[test]
fn memory_calls_behave_as_they_do_natively() {
    assert_native_output(&hosts_with("mappings"), 1, "mappings");
}

#[test]
fn addresses_are_random_unless_the_personality_forbids_it() {
    let hosts = hosts_with("plain");
    // The job's file may have another address each time, which must not count as randomization.
    let offsets = |prefix: &str| -> Vec<i64> {
        let printed = hosts.finish(hosts.launch(&format!("ADDRESSES=1 {prefix}"), "plain"), 0);
        let parse = |line: &str| i64::from_str_radix(line.strip_prefix("0x")?, 16).ok();
        let addresses: Vec<_> = printed.stdout.lines().filter_map(parse).collect();
        let [stack, code, program_break, shared] = addresses[..] else { panic!("{}", printed.stdout) };
        vec![code - stack, program_break - stack, shared]
    };
    let (first, second) = (offsets(""), offsets(""));
    assert!(first.iter().zip(&second).all(|(a, b)| a != b), "{first:x?} and {second:x?}");
    assert_eq!(offsets("setarch -R"), offsets("setarch -R"));
}

#[test]
fn first_objects_of_a_site_get_their_own_pages_and_a_name() {
    let hosts = Hosts::new("allocation");
    hosts.compile("bin/allocation", "g++ allocation.cpp");
    assert_native_output(&hosts, 1, "allocation").assert_reported_once(&["mallinfo does not count"]);
    let printed = hosts.run(&format!("{SPREAD} --profile allocation contended_object"), 0);
    // The profile is sampled, so it may also charge some of the transfers to the time between regions.
    assert!(printed.stderr.contains("contended: memory allocated by make_counter"), "{}", printed.stderr);
}

#[test]
fn all_ranks_run_the_libraries_of_rank_0() {
    let hosts = Hosts::new("libraries");
    for host in 0..2 {
        let line = format!("gcc library.c -shared -fPIC -DLIBRARY_VERSION={}", host + 1);
        hosts.compile(&format!("host{host}/libversion.so"), &line);
    }
    let dir = hosts.sandbox.path("host0");
    hosts.compile("bin/library", &format!("gcc library.c -Wl,-rpath,/tmp -L{dir} -lversion"));
    assert_eq!(hosts.run("--threads 1 --distribute always library", 0).stdout, "version 1\nversion 1\n");
}

/// Returns the entry of `profile.json` for a region whose function's name starts with `function`.
#[track_caller]
fn profiled_region(hosts: &Hosts, function: &str) -> Value {
    let profile: Value = serde_json::from_str(&hosts.read("host0/profile.json")).unwrap();
    assert!(profile["ranks"] == 2 && profile["seconds"].as_f64() > Some(0.0), "{profile:#}");
    let regions = profile["regions"].as_array().unwrap();
    let region = regions.iter().find(|region| region["function"].as_str().unwrap().starts_with(function));
    region.unwrap_or_else(|| panic!("{function} is not in {profile:#}")).clone()
}

#[test]
fn losing_regions_return_to_rank_0_with_their_team_and_threadprivate_data() {
    const SLOWER: [&str; 1] = ["scifs spread: the threads were slower on several ranks"];
    let hosts = hosts_with("placement");
    let printed = hosts.run("--threads 1 --profile-json profile.json placement short_regions", 0);
    printed.assert_reported_once(&SLOWER);
    let region = profiled_region(&hosts, "short_regions");
    assert!(region["speedup"].as_f64().is_some_and(|speedup| speedup < 1.0), "{region:#}");
    hosts.run("--threads 1 placement long_region", 0).assert_reported_once(&SLOWER);
    hosts.run("--threads 2 --distribute never --profile-json profile.json placement stays_local", 0);
    assert_eq!(profiled_region(&hosts, "stays_local")["placement"], "rank 0");
}

#[test]
fn threads_of_a_team_take_turns_at_a_file() {
    let hosts = hosts_with("placement");
    for distribution in ["auto", "always"] {
        hosts.run(&format!("--threads 2 --distribute {distribution} placement bursts_of_output"), 0);
    }
}

#[test]
fn region_that_touches_a_shared_mapping_continues_on_rank_0() {
    let printed = assert_native_output(&hosts_with("placement"), 1, "placement shared_mapping");
    printed.assert_reported_once(&["scifs spread: ", "mmap", "MAP_SHARED"]);
}

#[test]
fn profile_names_regions_and_contended_data() {
    let hosts = hosts_with("placement");
    let printed =
        hosts.run(&format!("{SPREAD} --profile --profile-json profile.json placement contended_counter"), 0);
    assert!(printed.stderr.contains("contended_counter._omp_fn."), "{}", printed.stderr);
    let region = profiled_region(&hosts, "contended_counter._omp_fn.");
    assert!(region["calls"] == 300 && region["placement"] == "distributed", "{region:#}");
    assert!(region["distributed_seconds"].as_f64() > Some(0.0), "{region:#}");
    let is_counter = |entry: &Value| entry["data"] == "counter" && entry["transfers"].as_u64() > Some(0);
    assert!(region["contended"].as_array().unwrap().iter().any(is_counter), "{region:#}");
}

#[test]
fn system_calls_use_memory_as_they_do_natively() {
    let printed = assert_native_output(&hosts_with("calls"), 1, "calls");
    printed.assert_reported_once(&["scifs spread: ", "system call 1000", "not supported"]);
    printed.assert_reported_once(&["scifs spread: ", "0xc0087a7f of ioctl", "not supported"]);
}
