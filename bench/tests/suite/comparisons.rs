//! Runs the pages, files, memory and transactions benchmarks. Checks the reports, and that no mount or
//! directory is left behind however a run ends.

use std::path::Path;
use std::process::{Command, Output, Stdio};

use rustix::process::Signal;
use scifs_harness::{ChildGuard, Sandbox, assert_success, is_mounted, signal, wait_for};
use serde_json::Value;

use crate::{BENCH, scifs};

/// With this effort, a transfer has 32 MiB, and so spans many extents and all lanes.
const BULK_EFFORT: u32 = 12;

/// The benchmark's TMPDIR, inside a sandbox that removes whatever the benchmark fails to.
struct TempDir {
    path: String,
    sandbox: Sandbox,
}

impl TempDir {
    fn new(test: &str) -> Self {
        let sandbox = Sandbox::with_program(scifs(), test).unwrap();
        Self { path: sandbox.mkdir("tmp"), sandbox }
    }

    fn bench(&self, scifs: &Path, arguments: &[&str]) -> Command {
        self.bench_with_effort(scifs, arguments, 1)
    }

    fn bench_with_effort(&self, scifs: &Path, arguments: &[&str], percent: u32) -> Command {
        let mut command = Command::new(BENCH);
        command.args(arguments).arg(format!("--effort={percent}")).arg("--scifs").arg(scifs);
        command.env("TMPDIR", &self.path).stdin(Stdio::null());
        command
    }

    /// Lists the entries. If there are none, no mount is left either.
    fn leftovers(&self) -> Vec<String> {
        let entries = std::fs::read_dir(&self.path).unwrap();
        entries.map(|entry| entry.unwrap().path().display().to_string()).collect()
    }

    /// Starts a very long benchmark and waits until its cluster is mounted.
    fn start_long_run(&self) -> ChildGuard {
        let mut command = self.bench(scifs(), &["pages", "--rounds=1000"]);
        let child = ChildGuard(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap());
        wait_for("the mounts", || self.leftovers().into_iter().find(|dir| is_mounted(&format!("{dir}/n2"))));
        child
    }
}

fn assert_fails(output: &Output, message: &str) {
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && stderr.contains(message), "{output:?}");
}

/// Runs a benchmark, checks that every line has a baseline and a result, and returns the lines.
fn lines_of(command: &mut Command) -> Vec<Value> {
    let stdout = assert_success(&command.arg("--json").output().unwrap(), "the benchmark");
    let report: Value = serde_json::from_str(&stdout).unwrap();
    let lines = report["lines"].as_array().unwrap();
    for line in lines {
        for key in ["floor", "scifs"] {
            assert!(line[key]["median"].as_f64().unwrap() > 0.0, "{line}");
        }
    }
    lines.clone()
}

#[test]
fn every_workload_on_files_reports_a_baseline() {
    let tmp = TempDir::new("files");
    assert_eq!(lines_of(&mut tmp.bench(scifs(), &["files", "--rounds=1"])).len(), 6);
    assert_eq!(tmp.leftovers(), Vec::<String>::new());
}

#[test]
fn every_transaction_workload_reports_a_baseline() {
    let tmp = TempDir::new("transactions");
    assert_eq!(lines_of(&mut tmp.bench(scifs(), &["transactions", "--rounds=1"])).len(), 3);
    assert_eq!(tmp.leftovers(), [""; 0]);
}

#[test]
fn programs_on_two_hosts_are_compared_with_local_memory() {
    let tmp = TempDir::new("memory");
    let arguments =
        ["memory", "--rounds=1", "--only=sort,threads", "--share=all", "--link=loopback", "--json"];
    let stdout = assert_success(&tmp.bench(scifs(), &arguments).output().unwrap(), "the benchmark");
    let report: Value = serde_json::from_str(&stdout).unwrap();
    let lines = report["lines"].as_array().unwrap();
    assert_eq!(lines.len(), 3);
    assert!(lines.iter().all(|line| line["scifs"]["peak_mib"].as_f64() > Some(0.0)), "{report:#}");
    assert_eq!(tmp.leftovers(), [""; 0]);
}

#[test]
fn page_workloads_report_baselines_with_spinning_receivers() {
    let tmp = TempDir::new("pages");
    let lines = lines_of(&mut tmp.bench(scifs(), &["pages", "--rounds=2", "--path=mmap,exec"]));
    // The workloads that make only system calls have no access path.
    assert_eq!(lines.len(), 2 * 11 + 4);
    assert_eq!(tmp.leftovers(), [""; 0]);
}

#[test]
fn page_workloads_report_baselines_with_blocking_receivers() {
    let tmp = TempDir::new("blocking");
    let arguments = ["pages", "--rounds=2", "--mode=blocking", "--path=mmap,libscifs"];
    assert_eq!(lines_of(&mut tmp.bench(scifs(), &arguments)).len(), 2 * 11 + 4);
    assert_eq!(tmp.leftovers(), [""; 0]);
}

#[test]
fn long_encrypted_transfers_arrive_intact() {
    let tmp = TempDir::new("bulk");
    let arguments = ["pages", "--rounds=1", "--path=libscifs", "--only=in sequence"];
    for lanes in ["-olanes=1", "-olanes=4"] {
        assert_eq!(lines_of(tmp.bench_with_effort(scifs(), &arguments, BULK_EFFORT).arg(lanes)).len(), 2);
    }
    assert_eq!(tmp.leftovers(), [""; 0]);
}

#[test]
fn unencrypted_transfer_over_four_lanes_is_compared_with_plain_tcp() {
    let tmp = TempDir::new("unencrypted");
    let arguments = ["pages", "--rounds=2", "--unencrypted", "-olanes=4"];
    let mut command = tmp.bench_with_effort(scifs(), &arguments, BULK_EFFORT);
    let lines = lines_of(command.args(["--path=libscifs", "--only=cold read in sequence"]));
    assert_eq!(lines.len(), 1);
    assert_eq!(lines[0]["floor_name"], "plain TCP");
    assert_eq!(tmp.leftovers(), [""; 0]);
}

#[test]
fn interrupted_benchmark_fails_and_cleans_up() {
    let tmp = TempDir::new("interrupted");
    let mut child = tmp.start_long_run();
    signal(child.0.id(), Signal::INT);
    assert_eq!(child.wait_for_exit(), Some(1));
    assert_eq!(tmp.leftovers(), [""; 0]);
}

#[test]
fn cluster_is_removed_when_the_benchmark_is_killed() {
    let tmp = TempDir::new("killed");
    drop(tmp.start_long_run());
    wait_for("the cleanup", || tmp.leftovers().is_empty().then_some(()));
}

#[test]
fn cluster_startup_failure_reports_the_cause() {
    let tmp = TempDir::new("refused");
    let fake = tmp.sandbox.file("scifs", b"#!/bin/sh\necho 'no cluster today' >&2\nexit 32\n", 0o755);
    assert_fails(&tmp.bench(fake.as_ref(), &["pages"]).output().unwrap(), "no cluster today");
    assert_eq!(tmp.leftovers(), [""; 0]);
}

#[test]
fn load_generator_rejects_memory_outside_the_fast_path() {
    let file = tempfile::NamedTempFile::new().unwrap();
    file.as_file().set_len(4096).unwrap();
    let mut worker = Command::new(BENCH);
    worker.args(["pages-worker", "--libscifs"]).arg(file.path());
    assert_fails(&worker.output().unwrap(), "is not on a SciFS mount");
}

#[test]
fn exec_that_misses_the_fast_path_fails_the_benchmark() {
    let tmp = TempDir::new("fallback");
    let real = scifs().display();
    let script = format!("#!/bin/sh\n[ $1 = exec ] && shift 2 && exec \"$@\"\nexec '{real}' \"$@\"\n");
    let wrapper = tmp.sandbox.file("scifs", script.as_bytes(), 0o755);
    let mut command =
        tmp.bench(wrapper.as_ref(), &["pages", "--rounds=1", "--path=exec", "--only=read miss"]);
    assert_fails(&command.output().unwrap(), "did not use the fast path");
}
