//! The `python` step: checks the Python package, installs it and runs its tests against live clusters.

use super::tally::{Tally, check, count};
use super::{Scale, mounts, output};
use crate::error::Error;
use crate::paths;
use crate::python::{PACKAGE, Venv};
use crate::setup::{self, Capability};

const TESTS_AND_BENCHMARKS: [&str; 3] = ["client/python/tests", "tests/wheel", "bench/python"];
/// The sources that mypy checks too.
const TYPED: [&str; 5] = [
    "client/python/python/scifs",
    "client/python/backend",
    "examples/shared_array.py",
    "examples/ray_embeddings.py",
    "examples/whiteboard",
];

pub(super) fn python(scale: Scale) -> Result<Tally, Error> {
    let spinner = output::spinner("installing the Python package".into());
    let venv = Venv::ensure()?;
    venv.install("dev", &paths::debug())?;
    drop(spinner);

    let config = format!("{PACKAGE}/pyproject.toml");
    let mut tally = Tally::default();
    for ruff in [&["check"][..], &["format", "--check"]] {
        let mut command = venv.command("ruff");
        command.args(ruff).args(["--no-cache", "--config", &config]);
        tally += check(command.args(TYPED).args(TESTS_AND_BENCHMARKS))?;
    }
    let mut mypy = venv.command("mypy");
    mypy.args(["--config-file", &config, "--cache-dir"]).arg(paths::target().join("mypy"));
    tally += check(mypy.args(TYPED))?;
    tally += count(venv.command("pytest").env("SCIFS_BINARY", mounts::scifs_program()).arg(PACKAGE))?;
    if scale == Scale::Full {
        // The benchmarks check every sum that they read.
        for prepare in [Venv::benchmark, Venv::ray_benchmark] {
            tally += check(prepare(&venv, &mounts::scifs_program())?.args(["--mib=8", "--rounds=1"]))?;
        }
    }
    Ok(tally)
}

/// Runs the tests that drive Chromium, and leaves their screenshots in `target/whiteboard`.
pub(super) fn whiteboard(_: Scale) -> Result<Tally, Error> {
    setup::ensure(&[Capability::Monitoring])?;
    let venv = Venv::ensure()?;
    venv.install("dev", &paths::debug())?;
    let mut pytest = venv.command("pytest");
    pytest.env("SCIFS_BINARY", mounts::scifs_program());
    count(
        pytest.env("SCIFS_SCREENSHOTS", paths::target().join("whiteboard")).args([PACKAGE, "-m", "browser"]),
    )
}
