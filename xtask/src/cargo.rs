//! Cargo, for the source tree that this binary was built from.

use std::process::Command;

use crate::error::{Error, output_of};
use crate::paths;

pub(crate) fn cargo(arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO"));
    command.current_dir(paths::workspace()).args(arguments);
    command
}

/// Builds `packages` with the release profile.
pub(crate) fn build_release(packages: &[&str]) -> Result<(), Error> {
    let packages = packages.iter().flat_map(|package| ["--package", package]);
    output_of(cargo(&["build", "--release", "--quiet"]).args(packages)).map(drop)
}
