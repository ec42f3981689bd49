//! `cargo xtask chaos`: builds and runs the fault-injection test in `tests/src/chaos`.

use std::os::unix::process::CommandExt;
use std::process::Command;

use crate::error::Error;
use crate::setup::{self, Capability};
use crate::{cargo, paths, root};

#[derive(clap::Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Options {
    /// Options of the test, such as --faults N, --seed S, --nodes N, --json and --help
    #[arg(allow_hyphen_values = true)]
    arguments: Vec<String>,
}

pub(crate) fn run(options: &Options) -> Result<u8, Error> {
    root::rerun("create network namespaces")?;
    let mut command = command()?;
    cargo::build(&["--workspace", "--lib", "--bins", "--examples"])?;
    // Replacing this process lets the test handle signals and clean up before the shell regains control.
    Err(Error::Spawn { program: "chaos".into(), source: command.args(&options.arguments).exec() })
}

/// Installs the packages that the test needs and prepares its command.
pub(crate) fn command() -> Result<Command, Error> {
    install_packages()?;
    Ok(Command::new(paths::debug().join("chaos")))
}

pub(crate) fn install_packages() -> Result<(), Error> {
    setup::ensure(&[Capability::Fuse, Capability::Languages, Capability::Databases, Capability::Namespaces])
}
