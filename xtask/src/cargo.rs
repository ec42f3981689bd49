//! Runs Cargo on the source tree that this binary was built from.

use std::ffi::OsStr;
use std::process::Command;

use crate::error::Error;
use crate::paths;

pub(crate) fn cargo(arguments: &[&str]) -> Command {
    cargo_tool(env!("CARGO"), arguments)
}

/// Prepares a command that is Cargo or runs it.
pub(crate) fn cargo_tool(program: impl AsRef<OsStr>, arguments: &[&str]) -> Command {
    let mut command = Command::new(program);
    command.current_dir(paths::workspace()).args(arguments);
    // `cargo run` sets these for xtask. The build script of ring tracks them, so passing them on would
    // rebuild ring and everything above it whenever one alternates between xtask and plain Cargo.
    for (name, _) in std::env::vars_os() {
        if ["CARGO_PKG_", "CARGO_MANIFEST_"].iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            command.env_remove(name);
        }
    }
    command
}

/// Runs `cargo build` with its own progress display.
pub(crate) fn build(arguments: &[&str]) -> Result<(), Error> {
    run_build(cargo(&["build"]).args(arguments))
}

/// Runs a prepared `cargo build` command.
pub(crate) fn run_build(build: &mut Command) -> Result<(), Error> {
    let status = build.status().map_err(|source| Error::Spawn { program: "cargo".into(), source })?;
    if status.success() {
        return Ok(());
    }
    let arguments: Vec<_> = build.get_args().map(OsStr::to_string_lossy).collect();
    let command = format!("cargo {}", arguments.join(" "));
    Err(Error::Failed { command, status, stderr: "see the compiler's messages above".into() })
}

/// Selects the packages of the command and the libraries.
pub(crate) const PRODUCTS: [&str; 8] = [
    "-pscifs-cli",
    "-pscifs-c",
    "-pscifs-preload",
    "-pscifs-client",
    "-pscifs-jvm",
    "-pscifs-nbd",
    "-pscifs-spread-preload",
    "-pscifs-spread-rank",
];

/// Builds the command, the libraries and the Rust example, passing `more` on to Cargo.
pub(crate) fn build_products(more: &[&str]) -> Result<(), Error> {
    build(&[&["--lib", "--bins", "--examples"], &PRODUCTS[..], more].concat())
}
