//! Builds the workspace, and runs its `#[test]` functions with nextest.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::Command;

use serde_json::Value;

use super::framework::Framework;
use super::runner::Runner;
use super::scale::Scale;
use crate::cargo::{cargo, cargo_tool, run_build};
use crate::error::{Error, output_of};
use crate::install::{read, write_atomically};
use crate::paths;
use crate::setup::{self, Capability};
use crate::tools::NEXTEST;

/// Test functions that have the same needs.
#[derive(Clone, Copy)]
pub(super) struct Tests {
    /// A filterset of nextest.
    filter: &'static str,
    /// The tests that match the `filter` of one of these are left out.
    exceptions: &'static [Tests],
    /// Tests are marked `#[ignore]` if plain `cargo test` does not provide what they need.
    are_ignored: bool,
    /// `K/N`. A hash of its name assigns a test to a part, so each part has some tests of most modules.
    part: &'static str,
}

impl Tests {
    pub(super) const fn plain(filter: &'static str) -> Self {
        Self { filter, exceptions: &[], are_ignored: false, part: "1/1" }
    }

    pub(super) const fn ignored(filter: &'static str) -> Self {
        Self { filter, exceptions: &[], are_ignored: true, part: "1/1" }
    }

    pub(super) const fn part(self, part: &'static str) -> Self {
        Self { part, ..self }
    }

    pub(super) const fn except(self, exceptions: &'static [Tests]) -> Self {
        Self { exceptions, ..self }
    }

    fn filterset(self) -> String {
        let mut filter = format!("({})", self.filter);
        for exception in self.exceptions {
            filter += &format!(" - ({})", exception.filter);
        }
        filter
    }

    fn command(self, subcommand: &str, filterset: &str) -> Result<Command, Error> {
        let mut command = cargo_tool(NEXTEST.ensure()?, &["nextest", subcommand, "--color=never"]);
        command.arg("--binaries-metadata").arg(binaries_file());
        command.arg("--cargo-metadata").arg(metadata_file());
        command.args(["--filterset", filterset]).arg(format!("--partition=hash:{}", self.part));
        command.args(["--run-ignored", if self.are_ignored { "only" } else { "default" }]);
        Ok(command)
    }

    /// Runs the tests, `threads` at a time.
    pub(super) fn run(self, runner: &Runner, threads: u32) -> Result<(), Error> {
        self.run_with_profile(runner, threads, "default")
    }

    fn run_with_profile(self, runner: &Runner, threads: u32, profile: &str) -> Result<(), Error> {
        let command = |filterset: &str| {
            let mut command = self.command("run", filterset)?;
            // The option overrides NEXTEST_RETRIES, with which a failed test could count as passed.
            command.args(["--profile", runner.scale.pick(profile, "full"), "--retries=0"]);
            command.arg(format!("--test-threads={threads}")).env("SCIFS_PREBUILT", "1");
            Ok(command)
        };
        runner.count_each(Framework::Nextest, command(&self.filterset())?, |test| {
            let (binary, function) = test.split_once(' ').expect("the name has both parts");
            command(&format!("binary_id(={binary}) & test(={function})"))
        })
    }

    pub(super) fn list(self) -> Result<BTreeSet<TestName>, Error> {
        let output = output_of(self.command("list", &self.filterset())?.arg("--message-format=oneline"))?;
        let text = String::from_utf8_lossy(&output.stdout);
        let pairs = text.lines().filter_map(|line| line.split_once(' '));
        Ok(pairs
            .map(|(binary, function)| TestName { binary: binary.into(), function: function.into() })
            .collect())
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TestName {
    binary: String,
    pub(super) function: String,
}

/// Returns the list of test binaries. Given this file, nextest does not ask Cargo to build, and so does not
/// wait for the build directory while another suite compiles.
fn binaries_file() -> PathBuf {
    paths::target().join("test-binaries.json")
}

/// Returns the output of `cargo metadata`, which nextest would otherwise ask for on each start.
fn metadata_file() -> PathBuf {
    paths::target().join("cargo-metadata.json")
}

/// Builds everything at once. Selecting single packages would change feature sets and compile crates again.
pub(super) fn build(scale: Scale) -> Result<(), Error> {
    setup::ensure(&[Capability::Fuse, Capability::Languages])?;
    run_build(scale.export(&mut cargo(&[
        "build",
        "--workspace",
        "--lib",
        "--bins",
        "--examples",
        "--tests",
    ])))?;
    let metadata =
        output_of(&mut cargo(&["metadata", "--format-version=1", "--filter-platform=host-tuple"]))?;
    write_atomically(&metadata_file(), &metadata.stdout, 0o644)?;
    let list = ["nextest", "list", "--workspace", "--list-type=binaries-only", "--message-format=json"];
    let binaries = output_of(scale.export(&mut cargo_tool(NEXTEST.ensure()?, &list)))?;
    write_atomically(&binaries_file(), &binaries.stdout, 0o644)
}

/// Returns the path of the executable that contains a library's unit tests.
pub(super) fn unit_test_binary(package: &str) -> Result<String, Error> {
    let list: Value = serde_json::from_slice(&read(&binaries_file())?).unwrap_or_default();
    let path = list["rust-binaries"][package]["binary-path"].as_str().map(str::to_owned);
    path.ok_or_else(|| Error::Usage(format!("nextest lists no unit tests for {package}")))
}

/// Fails unless the selections together have every test function exactly once.
pub(super) fn check_coverage(runner: &Runner, selections: impl Iterator<Item = Tests>) -> Result<(), Error> {
    let mut unclaimed = Tests::plain("all()").list()?;
    unclaimed.extend(Tests::ignored("all()").list()?);
    if unclaimed.is_empty() {
        return Err(Error::Usage("nextest lists no tests; its output format may have changed".into()));
    }
    let hint = "correct the table in xtask/src/test/suites.rs";
    for selection in selections {
        for test in selection.list()? {
            if !unclaimed.remove(&test) {
                runner.fail(&format!("{} {} belongs to two suites; {hint}", test.binary, test.function));
            }
        }
    }
    if unclaimed.is_empty() {
        runner.pass();
    }
    for TestName { binary, function } in unclaimed {
        runner.fail(&format!("{binary} {function} belongs to no tier; remove its #[ignore], or {hint}"));
    }
    Ok(())
}

fn prepare_host() -> Result<(), Error> {
    use Capability::{Bindfs, Languages, Lmdb, Monitoring, Mpi, Namespaces, Nbd};
    setup::ensure(&[Mpi, Nbd, Monitoring, Namespaces, Bindfs, Lmdb, Languages])
}

/// Many of these tests wait for timeouts, so more of them run at once than a small machine has CPUs.
pub(super) fn on_host(runner: &Runner, tests: Tests) -> Result<(), Error> {
    prepare_host()?;
    tests.run(runner, 4)
}

/// An average scenario uses about a quarter of a CPU. For the rest of its time it waits, mostly for leases.
pub(super) fn scenarios(runner: &Runner, tests: Tests) -> Result<(), Error> {
    prepare_host()?;
    tests.run(runner, runner.scale.pick(6, 4))
}

/// Runs tests that only compute, in a suite that gets only idle CPU time.
pub(super) fn in_background(runner: &Runner, tests: Tests) -> Result<(), Error> {
    let cpus = std::thread::available_parallelism().map_or(1, |cpus| cpus.get().min(4));
    tests.run_with_profile(runner, cpus as u32, "background")
}

pub(super) fn one_by_one(runner: &Runner, tests: Tests) -> Result<(), Error> {
    tests.run(runner, 1)
}

pub(super) fn exec(runner: &Runner, tests: Tests) -> Result<(), Error> {
    setup::ensure(&[Capability::Exec])?;
    // The litmus tests need a CPU for their threads to overlap.
    tests.run(runner, 2)
}

pub(super) fn spread(runner: &Runner, tests: Tests) -> Result<(), Error> {
    setup::ensure(&[Capability::Spread, Capability::Hosts])?;
    tests.run(runner, 2)
}

pub(super) fn documentation(runner: &Runner) -> Result<(), Error> {
    runner.count(&cargo(&["test", "--quiet", "--workspace", "--doc", "--", "--include-ignored"]))
}

/// Runs the targets without coverage feedback. `scios/fuzz/README.md` explains real fuzzing.
pub(super) fn fuzz(runner: &Runner) -> Result<(), Error> {
    for target in ["frames", "handshake"] {
        let mut command = Command::new(paths::debug().join(target));
        runner.check(command.current_dir(paths::target()).args(["-runs=2000", "-seed=1", "-verbosity=0"]))?;
    }
    Ok(())
}
