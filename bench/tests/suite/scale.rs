//! Runs the scale benchmark by both measures, and through a launcher.

use std::path::Path;
use std::process::{Command, Output};

use scifs_harness::{Cluster, Sandbox, assert_success};
use serde_json::Value;

use crate::{BENCH, scifs};

const MPIEXEC: &str = "--launcher=mpiexec.mpich -launcher fork -hosts 127.0.0.1";

fn run(scifs: &Path, arguments: &[&str]) -> Output {
    let mut command = Command::new(BENCH);
    command.args(["scale", "--rounds=1", "--json", "--scifs"]).arg(scifs).args(arguments).output().unwrap()
}

fn report(scifs: &Path, arguments: &[&str]) -> Value {
    serde_json::from_str(&assert_success(&run(scifs, arguments), "the benchmark")).unwrap()
}

#[track_caller]
fn number(value: &Value) -> f64 {
    value.as_f64().unwrap()
}

fn points(curve: &Value) -> &[Value] {
    curve["points"].as_array().unwrap()
}

/// Creates a `scifs` that finds the sandbox's nodes by default, and runs the bash command `edit` before each
/// `scifs exec`.
fn wrapper(sandbox: &Sandbox, edit: &str) -> String {
    let runtime =
        format!(": \"${{SCIFS_RUNTIME_DIR:={}}}\"; export SCIFS_RUNTIME_DIR", sandbox.runtime().display());
    let script =
        format!("#!/bin/bash\n{runtime}\n[ $1 = exec ] && {edit}\nexec '{}' \"$@\"\n", scifs().display());
    sandbox.file("wrapper", script.as_bytes(), 0o755)
}

#[test]
fn cpu_time_is_that_of_the_busiest_worker_and_its_daemon() {
    let report = report(scifs(), &["--quick", "--nodes=3", "--only=jacobi,broadcast"]);
    let [jacobi, broadcast] = &report["programs"].as_array().unwrap()[..] else { panic!("{report:#}") };
    let [tmpfs, lazy, strict] = points(jacobi) else { panic!("{jacobi:#}") };
    assert_eq!([tmpfs, lazy, strict].map(|point| &point["platform"]), ["tmpfs", "lazy", "strict"]);
    for point in [lazy, strict] {
        let is_close = |a: f64, b: f64| (a / b - 1.0).abs() < 1e-9;
        let total = |node: &Value| number(&node["worker_ms"]) + number(&node["daemon_ms"]);
        let most = point["usage"].as_array().unwrap().iter().map(total).fold(0.0, f64::max);
        assert!(is_close(total(&point["busiest"]), most), "{point:#}");
        assert!(is_close(number(&point["speedup"]), number(&jacobi["sequential_ms"]) / most), "{point:#}");
        assert!(is_close(number(&point["efficiency"]), number(&point["busiest"]["worker_ms"]) / most));
        assert!(number(&point["typical_daemon_ms"]) > 0.0, "{point:#}");
        assert!(number(&point["busiest"]["counters"]["messages"]) > 0.0, "{point:#}");
    }
    for point in &points(broadcast)[1..] {
        // Rank 0's node sends the data to one or both of the others.
        assert!((0.9..2.5).contains(&number(&point["copies"])), "{point:#}");
    }
}

#[test]
fn quota_throttles_the_ranks_and_its_cgroups_are_removed() {
    let arguments = ["--measure=quota", "--nodes=2", "--only=nbody", "--effort=1", "--consistency=lazy"];
    let output = run(scifs(), &arguments);
    let report: Value = serde_json::from_str(&assert_success(&output, "the benchmark")).unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stderr), "");
    let [tmpfs, lazy] = points(&report["programs"][0]) else { panic!("{report:#}") };
    for point in [tmpfs, lazy] {
        // The quota makes this ten times, less the last burst. A busy machine only adds to it.
        assert!(number(&point["milliseconds"]) > 2.0 * number(&point["busiest"]["worker_ms"]), "{point:#}");
    }
}

#[test]
fn launcher_runs_the_ranks_on_an_existing_cluster() {
    let cluster =
        Cluster::start(Sandbox::with_program(scifs(), "launcher").unwrap(), 2, "memory=128M").unwrap();
    // On one machine the nodes have different mountpoints.
    let scifs = wrapper(cluster.sandbox(), r#"set -- "${@/\/n1\///n$((PMI_RANK + 1))/}""#);
    let mount = format!("--mount={}", cluster.mountpoint(0).display());
    let report = report(Path::new(&scifs), &["--quick", "--nodes=2", "--only=kmeans", MPIEXEC, &mount]);
    assert_eq!(report["measure"], "machines");
    let [lazy, strict] = points(&report["programs"][0]) else { panic!("{report:#}") };
    assert!(number(&lazy["speedup"]) > 0.0 && number(&strict["speedup"]) > 0.0, "{report:#}");
    assert!(cluster.counter(1, "scifs_twins_total") > 0, "rank 1 wrote no lazy page on the second node");
    assert_eq!(std::fs::read_dir(cluster.mountpoint(0)).unwrap().count(), 0);
}

#[test]
fn launcher_refuses_another_file_system() {
    let dir = tempfile::tempdir().unwrap();
    let output = run(scifs(), &["--quick", MPIEXEC, &format!("--mount={}", dir.path().display())]);
    assert!(!output.status.success() && String::from_utf8_lossy(&output.stderr).contains(" status "));
}

#[test]
fn wrong_result_fails_the_benchmark() {
    let sandbox = Sandbox::with_program(scifs(), "wrong").unwrap();
    // Replaces the last argument of a program, STEPS, with 1.
    let scifs = wrapper(&sandbox, r#"set -- "${@:1:$#-1}" 1"#);
    let output = run(Path::new(&scifs), &["--quick", "--nodes=1", "--only=kmeans"]);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && stderr.contains("computed a wrong result"), "{stderr}");
}
