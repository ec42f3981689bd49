//! Tests of the scripts that make hosts for the tests and the benchmarks.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use scifs_harness::{ChildGuard, Sandbox, run, wait_for};

use super::hosts::FIXTURE;

const TWO_NODES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../bench/two-nodes.sh");

#[test]
fn killed_fixture_leaves_no_process() {
    let sandbox = Sandbox::new("hosts-killed");
    let lock = sandbox.file("lock", b"", 0o644);
    // The lock is free only when every process that has inherited it is gone.
    let script = "on 1 setsid --fork sleep 600; setsid --fork sleep 600; echo ready; sleep 600";
    for option in ["--ssh", "--share-pids"] {
        let mut locked = Command::new("flock");
        locked.args(["--no-fork", &lock, FIXTURE, option, "sh", "-ec", script]);
        let mut fixture = ChildGuard(locked.stdout(Stdio::piped()).spawn().unwrap());
        let line = BufReader::new(fixture.0.stdout.take().unwrap()).lines().next();
        assert_eq!(line.unwrap().unwrap(), "ready");
        fixture.0.kill().unwrap();
        wait_for("the processes to end", || File::open(&lock).unwrap().try_lock().ok());
    }
}

#[test]
fn slow_link_delays_both_directions() {
    let output = run(Command::new(FIXTURE).args(["--link", "slow", "round-trip"])).unwrap();
    let milliseconds: f64 = output.strip_suffix(" ms\n").unwrap().parse().unwrap();
    assert!(milliseconds >= 0.38, "{output}");
}

#[test]
fn benchmarked_job_has_the_files_environment_and_input_of_the_caller() {
    let sandbox = Sandbox::new("two-nodes");
    let input = File::open(sandbox.file("input", b"hello\n", 0o644)).unwrap();
    let script = "read word; echo $word $NAME >output; exit 7";
    let mut job = sandbox.external(TWO_NODES);
    job.arg(sandbox.program()).args(["spread", "--", "sh", "-c", script]);
    job.current_dir(&sandbox.dir).env("NAME", "world").stdin(input);
    assert_eq!(ChildGuard(job.spawn().unwrap()).wait_for_exit(), Some(7));
    assert_eq!(fs::read_to_string(sandbox.path("output")).unwrap(), "hello world\n");
}

#[test]
fn comparison_gives_each_run_the_whole_input_or_refuses() {
    let sandbox = Sandbox::new("two-nodes-compare");
    let compare = |input: Stdio| {
        let mut job = sandbox.external(TWO_NODES);
        job.arg("--compare").arg(sandbox.program()).args(["spread", "--", "cat"]);
        job.stdin(input).output().unwrap()
    };
    let output = compare(File::open(sandbox.file("input", b"hello\n", 0o644)).unwrap().into());
    assert_eq!(output.stdout, b"hello\nhello\nhello\n", "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("two nodes: "), "{output:?}");

    let output = compare(Stdio::piped());
    assert_eq!(output.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&output.stderr).contains("redirect the input"), "{output:?}");
}
