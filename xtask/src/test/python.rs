//! The `python` step: checks the Python package, installs it and runs its tests against live clusters.

use super::tally::{Tally, check, count};
use super::{Scale, mounts, output};
use crate::error::Error;
use crate::paths;
use crate::python::{PACKAGE, Venv};

const SOURCES: [&str; 3] = [PACKAGE, "bench/python", "examples/shared_array.py"];

pub(super) fn python(scale: Scale) -> Result<Tally, Error> {
    let spinner = output::spinner("installing the Python package".into());
    let venv = Venv::ensure()?;
    venv.install("dev")?;
    drop(spinner);

    let config = format!("{PACKAGE}/pyproject.toml");
    let mut tally = Tally::default();
    for ruff in [&["check"][..], &["format", "--check"]] {
        tally +=
            check(venv.command("ruff").args(ruff).args(["--no-cache", "--config", &config]).args(SOURCES))?;
    }
    let mut mypy = venv.command("mypy");
    mypy.args(["--config-file", &config, "--cache-dir"]).arg(paths::target().join("mypy"));
    tally += check(mypy.arg(format!("{PACKAGE}/python/scifs")).arg(SOURCES[2]))?;
    tally += count(venv.command("pytest").env("SCIFS_BINARY", mounts::scifs_program()).arg(PACKAGE))?;
    if scale == Scale::Full {
        // The benchmark checks every sum that it reads.
        tally += check(venv.benchmark(&mounts::scifs_program())?.args(["--mib=8", "--rounds=1"]))?;
    }
    Ok(tally)
}
