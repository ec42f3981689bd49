//! Self-tests of litmus, fsxr, hammer and medley on a local tmpfs. It is coherent, so they must pass, and
//! litmus must detect deliberately reordered accesses.

use std::process::{Command, Output};

struct TestDir(tempfile::TempDir);

impl TestDir {
    fn new(name: &str) -> Self {
        // /dev/shm is a tmpfs, which has no alignment requirements for O_DIRECT.
        Self(tempfile::TempDir::with_prefix_in(format!("scifs-{name}-"), "/dev/shm").unwrap())
    }

    fn run(&self, program: &str, arguments: &[&str]) -> Output {
        Command::new(program).arg("--dirs").args([self.0.path(); 2]).args(arguments).output().unwrap()
    }
}

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr)
}

#[test]
fn single_machine_produces_no_forbidden_outcome() {
    let dir = TestDir::new("litmus");
    for test in ["=MP", "=SB+mfences", "=IRIW", "=WRC+write0", "=2+2W", "=CoRR2", "=inc4", "=halves-word"] {
        let output = dir.run(env!("CARGO_BIN_EXE_litmus"), &["--only", test, "--iterations", "400"]);
        assert!(output.status.success(), "{}", text(&output));
    }
}

#[test]
fn threads_that_break_their_order_are_noticed() {
    let dir = TestDir::new("sabotage");
    for test in ["=MP", "=SB+mfences", "=LB", "=S", "=2+2W", "=CoRR", "=MP+writes+preads", "=halves-word"] {
        let arguments = ["--sabotage", "--only", test, "--iterations", "2000"];
        let output = dir.run(env!("CARGO_BIN_EXE_litmus"), &arguments);
        assert_eq!(output.status.code(), Some(1), "{}", text(&output));
        assert!(text(&output).contains("forbidden: "), "{}", text(&output));
    }
}

#[test]
fn random_steps_and_hammers_pass_on_one_machine() {
    let dir = TestDir::new("steps");
    let output = dir.run(env!("CARGO_BIN_EXE_fsxr"), &["--seeds", "4", "--ops", "400"]);
    assert!(output.status.success(), "{}", text(&output));
    let output =
        dir.run(env!("CARGO_BIN_EXE_hammer"), &["--milliseconds", "200", "--only", "s", "--kills", "40"]);
    assert!(output.status.success(), "{}", text(&output));
    assert_eq!(std::fs::read_dir(&dir.0).unwrap().count(), 0, "test files were not removed");
}

#[test]
fn medley_passes_on_one_machine() {
    let dir = TestDir::new("medley");
    // Calls on a tmpfs are too short to overlap often, least of all on a busy machine.
    let output =
        dir.run(env!("CARGO_BIN_EXE_medley"), &["--seconds", "3", "--round-ms", "300", "--races", "0"]);
    assert!(output.status.success(), "{}", text(&output));
}

#[test]
fn medley_and_fsxr_fail_if_they_have_not_reached_what_they_are_for() {
    let dir = TestDir::new("unreached");
    for (program, arguments) in [
        (env!("CARGO_BIN_EXE_medley"), &["--seconds=0", "--extension-s=0", "--round-ms=1"][..]),
        (env!("CARGO_BIN_EXE_fsxr"), &["--ops=5"]),
    ] {
        let output = dir.run(program, arguments);
        assert_eq!(output.status.code(), Some(1), "{}", text(&output));
        assert!(text(&output).contains("FAILED to reach"), "{}", text(&output));
    }
}
