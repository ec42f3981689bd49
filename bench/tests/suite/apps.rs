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

fn verify_on_three_nodes(consistency: &str) {
    for path in ["exec", "libscifs", "mmap"] {
        let comparisons = comparisons(&format!("--nodes=3 --consistency={consistency} --path={path}"));
        assert_eq!(comparisons.len(), 11);
        for comparison in comparisons {
            let line = &comparison["lines"][0];
            assert_eq!(line["name"], consistency);
            for counter in ["faults", "messages", "bytes"] {
                assert!(line["counters"][counter].as_u64().unwrap() > 0, "{path}: {comparison}");
            }
        }
    }
}

#[test]
fn programs_verify_through_every_access_path_under_strict_coherence() {
    verify_on_three_nodes("strict");
}

#[test]
fn programs_verify_through_every_access_path_under_lazy_consistency() {
    verify_on_three_nodes("lazy");
}

#[test]
fn two_nodes_are_compared_with_tmpfs_and_mpi() {
    for program in ["sor", "radix"] {
        let comparisons = comparisons(&format!("--nodes=2 --consistency=strict --only={program}"));
        let lines = comparisons[0]["lines"].as_array().unwrap();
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
