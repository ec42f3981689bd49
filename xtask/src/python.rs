//! A virtual environment in `target/tools` with pinned Python tools, and the `scifs` package in it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::cargo::cargo_tool;
use crate::error::{Context, Error, output_of};
use crate::paths;
use crate::setup::{self, Capability};

/// The directory of the package.
pub(crate) const PACKAGE: &str = "client/python";
const REQUIREMENTS: &str = "client/python/requirements-dev.txt";

pub(crate) struct Venv {
    root: PathBuf,
}

impl Venv {
    /// Returns the environment, after creating it if it is missing or its requirements have changed.
    pub(crate) fn ensure() -> Result<Self, Error> {
        setup::ensure(&[Capability::Python])?;
        let _lock = paths::lock("python")?;
        let venv = Self { root: paths::target().join("tools/python") };
        let wanted = paths::workspace().join(REQUIREMENTS);
        let installed = venv.root.join("requirements.txt");
        let requirements = fs::read(&wanted).context(|| format!("read {}", wanted.display()))?;
        if fs::read(&installed).ok().as_ref() != Some(&requirements) {
            output_of(Command::new("/usr/bin/python3").args(["-m", "venv", "--clear"]).arg(&venv.root))?;
            output_of(venv.command("pip").args(["install", "--no-compile", "--requirement", REQUIREMENTS]))?;
            fs::write(&installed, requirements).context(|| format!("write {}", installed.display()))?;
        }
        Ok(venv)
    }

    /// Prepares one of the environment's programs, such as `maturin`, to run in the workspace's root.
    pub(crate) fn command(&self, program: &str) -> Command {
        let bin = self.root.join("bin");
        let mut command = cargo_tool(bin.join(program), &[]);
        let mut path = bin.into_os_string();
        path.push(":");
        path.push(std::env::var_os("PATH").unwrap_or_default());
        command.env("PATH", path).env("PYTHONPYCACHEPREFIX", self.root.join("cache"));
        command
    }

    /// Prepares the comparison of the installed package with Dask and Redis.
    pub(crate) fn benchmark(&self, scifs: &Path) -> Result<Command, Error> {
        setup::ensure(&[Capability::Redis])?;
        let mut command = self.command("python");
        command.arg("bench/python/share.py").env("SCIFS_BINARY", scifs);
        Ok(command)
    }

    /// Builds the package with a Cargo profile, and installs it.
    pub(crate) fn install(&self, profile: &str) -> Result<(), Error> {
        let mut pip = self.command("pip");
        // Without isolation, pip uses the pinned maturin and needs no network.
        pip.args(["install", "--no-build-isolation", "--force-reinstall", "--no-deps"]);
        pip.env("MATURIN_PEP517_ARGS", format!("--profile {profile}"));
        output_of(pip.arg(paths::workspace().join(PACKAGE))).map(drop)
    }
}
