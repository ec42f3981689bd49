//! Runs the mount, vm and bulk benchmarks. Checks the reports, and that no mount or directory is left
//! behind however a run ends.

use std::path::Path;
use std::process::{Command, Output, Stdio};

use rustix::process::Signal;
use scifs_harness::{ChildGuard, Sandbox, assert_success, is_mounted, signal, wait_for};
use serde_json::Value;

use crate::{BENCH, scifs};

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
        let mut command = Command::new(BENCH);
        command.args(arguments).args(["--effort=1", "--scifs"]).arg(scifs);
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
        let mut command = self.bench(scifs(), &["mount", "--rounds=1000"]);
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
fn every_workload_on_plain_mappings_reports_a_baseline() {
    let tmp = TempDir::new("plain");
    assert_eq!(lines_of(&mut tmp.bench(scifs(), &["plain", "--rounds=1"])).len(), 7);
    assert_eq!(tmp.leftovers(), Vec::<String>::new());
}

#[test]
fn every_transaction_workload_reports_a_baseline() {
    let tmp = TempDir::new("transactions");
    assert_eq!(lines_of(&mut tmp.bench(scifs(), &["transactions", "--rounds=1"])).len(), 3);
    assert_eq!(tmp.leftovers(), [""; 0]);
}

#[test]
fn every_mount_workload_reports_a_baseline() {
    let tmp = TempDir::new("mount");
    let lines = lines_of(&mut tmp.bench(scifs(), &["mount", "--rounds=2"]));
    // Spinning and blocking.
    assert_eq!(lines.len(), 2 * 14);
    assert_eq!(tmp.leftovers(), [""; 0]);
}

#[test]
fn every_vm_workload_reports_a_baseline() {
    let tmp = TempDir::new("vm");
    assert_eq!(lines_of(&mut tmp.bench(scifs(), &["vm", "--rounds=1", "--only=blocking"])).len(), 13);
    assert_eq!(tmp.leftovers(), [""; 0]);
}

#[test]
fn bulk_workloads_report_their_baselines_and_the_busiest_thread() {
    let tmp = TempDir::new("bulk");
    let mut command = tmp.bench(scifs(), &["bulk", "--rounds=1", "--mib=3200", "--json"]);
    let report: Value = serde_json::from_str(&assert_success(&command.output().unwrap(), "bulk")).unwrap();
    let lines = report["lines"].as_array().unwrap();
    assert_eq!(lines.len(), 5);
    for line in lines {
        let result = line["scifs"]["median"].as_f64().unwrap();
        if line["unit"] == "%" {
            assert!(result > 0.0 && result < 100.0, "{line}");
        } else {
            assert!(result > 0.0 && line["floor"]["median"].as_f64().unwrap() > 0.0, "{line}");
        }
    }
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
    assert_fails(&tmp.bench(fake.as_ref(), &["mount"]).output().unwrap(), "no cluster today");
    assert_eq!(tmp.leftovers(), [""; 0]);
}

#[test]
fn vm_benchmark_rejects_memory_outside_the_fast_path() {
    let dir = tempfile::tempdir().unwrap();
    let mut worker = Command::new(BENCH);
    worker.args(["vm-worker", "--pages=1", "--make"]).arg(dir.path().join("file"));
    assert_fails(&worker.output().unwrap(), "is not on a SciFS mount");
}
