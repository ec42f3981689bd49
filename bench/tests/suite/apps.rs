//! Runs the programs of the apps benchmark on real mounts. The benchmark fails if a result is wrong.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Output};

use serde_json::Value;

use crate::{BENCH, scifs};

fn run(scifs: &Path, arguments: &str) -> Output {
    let mut command = Command::new(BENCH);
    command.args(["apps", "--quick", "--rounds=1", "--json", "--scifs"]).arg(scifs);
    command.args(arguments.split(' ')).output().unwrap()
}

fn comparisons(arguments: &str) -> Vec<Value> {
    let output = run(scifs(), arguments);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice::<Value>(&output.stdout).unwrap()["comparisons"].as_array().unwrap().clone()
}

/// One run covers both consistency models, so that each program is compiled only once.
fn verify_on_three_nodes(path: &str) {
    let comparisons = comparisons(&format!("--nodes=3 --consistency=strict,lazy --path={path}"));
    assert_eq!(comparisons.len(), 11);
    for comparison in comparisons {
        for (index, consistency) in ["strict", "lazy"].into_iter().enumerate() {
            let line = &comparison["lines"][index];
            assert_eq!(line["name"], consistency);
            for counter in ["faults", "messages", "bytes"] {
                assert!(line["counters"][counter].as_u64().unwrap() > 0, "{comparison}");
            }
        }
    }
}

#[test]
fn programs_verify_under_both_models_with_scifs_exec() {
    verify_on_three_nodes("exec");
}

#[test]
fn programs_verify_under_both_models_with_libscifs() {
    verify_on_three_nodes("libscifs");
}

#[test]
fn programs_verify_under_both_models_with_plain_mmap() {
    verify_on_three_nodes("mmap");
}

#[test]
fn two_nodes_are_compared_with_tmpfs_and_mpi() {
    let comparisons = comparisons("--nodes=2 --consistency=strict --only=sor,radix");
    assert_eq!(comparisons.len(), 2);
    for comparison in comparisons {
        let lines = comparison["lines"].as_array().unwrap();
        let names: Vec<_> = lines.iter().map(|line| &line["name"]).collect();
        assert_eq!(names, ["sequential", "tmpfs", "MPI", "strict"]);
        assert_eq!(lines[1]["ratio"], 1.0);
    }
}

#[test]
fn wrong_result_fails_the_benchmark() {
    let dir = tempfile::tempdir().unwrap();
    let wrapper = dir.path().join("scifs");
    let real = scifs().display();
    // Replaces the last argument of a program, STEPS, with 1.
    let script = format!("#!/bin/bash\n[ $1 = exec ] && set -- \"${{@:1:$#-1}}\" 1\nexec '{real}' \"$@\"\n");
    std::fs::write(&wrapper, script).unwrap();
    std::fs::set_permissions(&wrapper, PermissionsExt::from_mode(0o755)).unwrap();
    let output = run(&wrapper, "--nodes=3 --consistency=strict --only=sor");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && stderr.contains("computed a wrong result"), "{stderr}");
}
