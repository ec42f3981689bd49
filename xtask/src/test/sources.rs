//! Checks of the Rust sources and their dependencies, which need neither a build nor root.

use super::runner::Runner;
use crate::cargo::{cargo, cargo_tool};
use crate::error::Error;
use crate::paths;
use crate::setup::{self, Capability};
use crate::tools::DENY;

pub(super) fn format(runner: &Runner) -> Result<(), Error> {
    runner.lint(&cargo(&["fmt", "--all", "--check"]))
}

pub(super) fn lint(runner: &Runner) -> Result<(), Error> {
    setup::ensure(&[Capability::Languages])?;
    let clippy = |scope: &[&str]| {
        let mut clippy = cargo(&["clippy", "--quiet", "--workspace"]);
        // At idle priority, clippy would lock the main directory for long, and the wheel's build would wait.
        clippy.arg("--target-dir").arg(paths::target().join("lint"));
        runner.lint(clippy.args(scope).args(["--", "-Dwarnings"]))
    };
    clippy(&["--all-targets"])?;
    // The test crate enables the `mutations` feature. Check the production configuration too.
    // `--examples` keeps the features of dev-dependencies enabled, so other crates are not checked again.
    clippy(&["--exclude=scifs-tests", "--bins", "--examples"])
}

pub(super) fn licences(runner: &Runner) -> Result<(), Error> {
    let arguments = ["--workspace", "--locked", "check", "licenses", "bans", "sources"];
    runner.lint(&cargo_tool(DENY.ensure()?, &arguments))
}
