//! Checks that the chaos test can fail. It needs root, so run it with `cargo xtask test chaos`.

use std::process::Command;

#[test]
#[ignore = "mounts: cargo xtask test chaos"]
fn killed_node_fails_the_run_and_leaves_only_logs() {
    let dir = tempfile::tempdir().unwrap();
    let mut chaos = Command::new(env!("CARGO_BIN_EXE_chaos"));
    chaos.args(["--kinds=kill", "--faults=1", "--nodes=3", "--json"]).env("TMPDIR", dir.path());
    let output = chaos.output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert!(report["failure"].as_str().unwrap().contains("/cold-n"), "{report:#}");
    let left = std::fs::read_dir(report["logs"].as_str().unwrap()).unwrap();
    let mut left: Vec<_> = left.map(|entry| entry.unwrap().file_name()).collect();
    left.sort();
    assert_eq!(left, ["n1.log", "n2.log", "n3.log", "postgres.keys", "postgres.log"]);
}
