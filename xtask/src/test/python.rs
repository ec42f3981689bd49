//! Checks the Python sources, and tests the package against live clusters.

use super::framework::{Framework, function_of};
use super::mounts::{scifs_program, with_timeout};
use super::runner::Runner;
use crate::error::{Context, Error};
use crate::once::Once;
use crate::paths;
use crate::python::{PACKAGE, Venv};
use crate::setup::{self, Capability};

const TESTS_AND_BENCHMARKS: [&str; 4] =
    ["bindings/python/tests", "tests/hosts", "tests/wheel", "bench/python"];
/// The sources that mypy checks too.
const TYPED: [&str; 8] = [
    "bindings/python/python/scifs",
    "bindings/python/backend",
    "examples/load_array.py",
    "examples/shared_array.py",
    "examples/ray_embeddings.py",
    "examples/whiteboard",
    "tests/containers",
    "tests/hosts/on_hosts.py",
];

/// Returns the environment with the package of this build. Installing again would disturb a running suite.
pub(super) fn installed() -> Result<Venv, Error> {
    static INSTALLED: Once = Once::new();
    let venv = Venv::ensure()?;
    INSTALLED.run(|| venv.install(&paths::debug()))?;
    Ok(venv)
}

fn pytest(runner: &Runner, tests: &str, options: &[&str]) -> Result<(), Error> {
    let venv = installed()?;
    let command = |tests: &str| {
        let mut pytest = venv.command("pytest");
        pytest.env("SCIFS_BINARY", scifs_program());
        pytest.env("SCIFS_SCREENSHOTS", paths::target().join("whiteboard"));
        pytest.args(["--durations=0", "--durations-min=1", tests]).args(options);
        pytest
    };
    runner.count_each(Framework::Pytest, command(tests), |test| Ok(command(test)))
}

pub(super) fn package(runner: &Runner) -> Result<(), Error> {
    let venv = installed()?;
    let config = format!("{PACKAGE}/pyproject.toml");
    for ruff in [&["check"][..], &["format", "--check"]] {
        let mut command = venv.command("ruff");
        command.args(ruff).args(["--no-cache", "--config", &config]);
        runner.lint(command.args(TYPED).args(TESTS_AND_BENCHMARKS))?;
    }
    let mut mypy = venv.command("mypy");
    mypy.args(["--config-file", &config, "--cache-dir"]).arg(paths::target().join("mypy"));
    runner.lint(mypy.args(TYPED))?;
    pytest(runner, PACKAGE, &[])
}

pub(super) fn jobs_on_hosts(runner: &Runner) -> Result<(), Error> {
    over_ssh(runner, "tests/hosts/test_jobs.py")
}

pub(super) fn watched_jobs(runner: &Runner) -> Result<(), Error> {
    over_ssh(runner, "tests/hosts/test_watch.py")
}

pub(super) fn outages_of_hosts(runner: &Runner) -> Result<(), Error> {
    over_ssh(runner, "tests/hosts/test_outages.py")
}

pub(super) fn memory_of_hosts(runner: &Runner) -> Result<(), Error> {
    over_ssh(runner, "tests/hosts/test_memory.py")
}

pub(super) fn setup_of_hosts(runner: &Runner) -> Result<(), Error> {
    over_ssh(runner, "tests/hosts/test_setup.py")
}

fn over_ssh(runner: &Runner, tests: &str) -> Result<(), Error> {
    setup::ensure(&[Capability::Hosts])?;
    crate::java::build_adapter()?;
    pytest(runner, tests, &["-p", "no:cacheprovider"])
}

/// The benchmark checks every sum that it reads.
pub(super) fn benchmarks(runner: &Runner) -> Result<(), Error> {
    runner.check(installed()?.benchmark(&scifs_program())?.args(["--mib=8", "--rounds=1"]))
}

/// Runs the tests that drive Chromium, and leaves their screenshots in `target/whiteboard`.
pub(super) fn whiteboard(runner: &Runner) -> Result<(), Error> {
    setup::ensure(&[Capability::Monitoring])?;
    pytest(runner, PACKAGE, &["-m", "browser"])
}

/// An ordinary user installs the wheel, and uses it alone and under Ray and Dask.
pub(super) fn wheel(runner: &Runner) -> Result<(), Error> {
    setup::ensure(&[Capability::Namespaces, Capability::Languages])?;
    let venv = Venv::ensure()?;
    let (python, dependencies) = (venv.base_interpreter()?, venv.download()?);
    let out = tempfile::tempdir().context(|| "create a temporary directory".into())?;
    let wheel = crate::wheel::build("dev", &paths::debug(), "This wheel is only for tests.", out.path())?;
    let script = paths::workspace().join("tests/wheel/run.sh");
    let command = |options: &[&str]| {
        let mut command = with_timeout(&script);
        command.args([&python, &wheel, &dependencies]).args(options);
        command
    };
    runner.count_each(Framework::Pytest, command(&[]), |test| Ok(command(&["-k", function_of(test)])))
}
