//! `cargo xtask soak`: builds and runs the soak test in `tests/src/soak`.

use std::os::unix::process::CommandExt;
use std::process::Command;

use crate::error::Error;
use crate::setup::{self, Capability};
use crate::{cargo, java, paths, root};

#[derive(clap::Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Options {
    /// Options of the test, such as --minutes N, --nodes N, -o OPTIONS, --json and --help
    #[arg(allow_hyphen_values = true)]
    arguments: Vec<String>,
}

pub(crate) fn run(options: &Options) -> Result<u8, Error> {
    root::rerun("run PostgreSQL as another user")?;
    let mut command = command()?;
    cargo::build(&["--workspace", "--bin=soak"])?;
    let needs_release = !options.arguments.iter().any(|it| it.starts_with("--binaries") || it == "--help");
    if needs_release {
        // This is a separate build so that the daemon lacks the features that the tests enable.
        cargo::build_products(&["--release"])?;
        command.arg("--binaries").arg(paths::target().join("release"));
    }
    // Replacing this process lets the test handle signals and clean up before the shell regains control.
    Err(Error::Spawn { program: "soak".into(), source: command.args(&options.arguments).exec() })
}

/// Installs the packages that the test needs, builds the JVM adapter and prepares the test's command.
pub(crate) fn command() -> Result<Command, Error> {
    setup::ensure(&[Capability::Fuse, Capability::Hosts, Capability::Soak])?;
    java::build_adapter()?;
    let mut command = Command::new(paths::debug().join("soak"));
    java::export_agent(&mut command);
    Ok(command)
}
