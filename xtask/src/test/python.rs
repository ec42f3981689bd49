//! Checks the Python sources, and tests the package against live clusters.

use std::process::Command;

use super::mounts::{scifs_program, with_timeout};
use super::runner::Runner;
use crate::error::{Context, Error};
use crate::once::Once;
use crate::paths;
use crate::python::{PACKAGE, Venv};
use crate::setup::{self, Capability};

const TESTS_AND_BENCHMARKS: [&str; 3] = ["bindings/python/tests", "tests/wheel", "bench/python"];
/// The sources that mypy checks too.
const TYPED: [&str; 6] = [
    "bindings/python/python/scifs",
    "bindings/python/backend",
    "examples/shared_array.py",
    "examples/ray_embeddings.py",
    "examples/whiteboard",
    "tests/containers",
];

/// Returns the environment with the package of this build. Installing again would disturb a running suite.
pub(super) fn installed() -> Result<Venv, Error> {
    static INSTALLED: Once = Once::new();
    let venv = Venv::ensure()?;
    INSTALLED.run(|| venv.install(&paths::debug()))?;
    Ok(venv)
}

fn pytest() -> Result<Command, Error> {
    let mut pytest = installed()?.command("pytest");
    pytest.env("SCIFS_BINARY", scifs_program()).args(["--durations=0", "--durations-min=1", PACKAGE]);
    Ok(pytest)
}

pub(super) fn package(runner: &Runner) -> Result<(), Error> {
    let venv = installed()?;
    let config = format!("{PACKAGE}/pyproject.toml");
    for ruff in [&["check"][..], &["format", "--check"]] {
        let mut command = venv.command("ruff");
        command.args(ruff).args(["--no-cache", "--config", &config]);
        runner.check(command.args(TYPED).args(TESTS_AND_BENCHMARKS))?;
    }
    let mut mypy = venv.command("mypy");
    mypy.args(["--config-file", &config, "--cache-dir"]).arg(paths::target().join("mypy"));
    runner.check(mypy.args(TYPED))?;
    runner.count(&pytest()?)
}

/// The benchmark checks every sum that it reads.
pub(super) fn benchmarks(runner: &Runner) -> Result<(), Error> {
    runner.check(installed()?.benchmark(&scifs_program())?.args(["--mib=8", "--rounds=1"]))
}

/// Runs the tests that drive Chromium, and leaves their screenshots in `target/whiteboard`.
pub(super) fn whiteboard(runner: &Runner) -> Result<(), Error> {
    setup::ensure(&[Capability::Monitoring])?;
    runner
        .count(pytest()?.env("SCIFS_SCREENSHOTS", paths::target().join("whiteboard")).args(["-m", "browser"]))
}

/// An ordinary user installs the wheel, and uses it alone and under Ray and Dask.
pub(super) fn wheel(runner: &Runner) -> Result<(), Error> {
    setup::ensure(&[Capability::Namespaces, Capability::Languages])?;
    let dependencies = Venv::ensure()?.download()?;
    let out = tempfile::tempdir().context(|| "create a temporary directory".into())?;
    let wheel = crate::wheel::build("dev", &paths::debug(), "This wheel is only for tests.", out.path())?;
    let script = paths::workspace().join("tests/wheel/run.sh");
    runner.count(with_timeout(&script).arg(wheel).arg(dependencies))
}
