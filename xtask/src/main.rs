//! `cargo xtask`: builds, tests, benchmarks and installs SciFS. Each subcommand has its own module.
//!
//! Failures of xtask itself exit with [`error::EXIT_XTASK`], to distinguish them from those of a child.

mod apt;
mod bench;
mod cargo;
mod chaos;
mod demo;
mod error;
mod guest;
mod image;
mod install;
mod java;
mod manual;
mod once;
mod package;
mod paths;
mod progress;
mod python;
mod release;
mod root;
mod setup;
mod soak;
mod tarball;
mod test;
mod tools;
mod version;
mod wheel;

use std::process::ExitCode;

use clap::{Parser, Subcommand};

use crate::error::{EXIT_XTASK, Error};

#[derive(Parser)]
#[command(name = "cargo xtask", about = "Build, test and demonstrate SciFS")]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run a command in a virtual machine that has soft-RoCE devices
    Guest(guest::Options),
    /// Show a speed-up on two nodes, Java on two JVMs and a list that three languages share
    Demo(demo::Options),
    /// Run the benchmarks and their baselines
    Bench(bench::Options),
    /// Run a sample of the tests, all of them, or selected suites
    Test(test::Options),
    /// Check that pauses, partitions, joins and leaves lose no data
    Chaos(chaos::Options),
    /// Keep one cluster busy with real programs, and check for errors and leaks
    Soak(soak::Options),
    /// Install the command, its libraries, the JVM adapter, the manual page and systemd units
    Install(install::Options),
    /// Regenerate the reference pages, and build the manual as HTML in target/manual
    Manual(manual::Options),
    /// Build the Debian package, the tarball, the container image, the Python wheel and the Java API jar
    Package(package::Options),
    /// Check the tree, and build the packages, the source archive and the checksums of a release
    Release(release::Options),
    /// Check that all files state the same version, or set a new one
    Version(version::Options),
    /// Find what the other commands need, and on Debian install it
    Setup(setup::Options),
}

fn main() -> ExitCode {
    let outcome = match Cli::parse().command {
        Command::Guest(options) => guest::run(&options),
        Command::Demo(options) => demo::run(&options),
        Command::Bench(options) => bench::run(&options),
        Command::Test(options) => test::run(&options),
        Command::Chaos(options) => chaos::run(&options),
        Command::Soak(options) => soak::run(&options),
        Command::Install(options) => install::run(&options),
        Command::Manual(options) => manual::run(&options),
        Command::Package(options) => package::run(&options),
        Command::Release(options) => release::run(&options),
        Command::Version(options) => version::run(&options),
        Command::Setup(options) => setup::run(&options),
    };
    match outcome {
        Ok(code) => ExitCode::from(code),
        Err(error) => report(&error),
    }
}

/// Prepares `cargo xtask ARGUMENTS`. Uses the link in `/proc` because a build may replace this binary.
fn command(arguments: &[&str]) -> std::process::Command {
    let mut command = std::process::Command::new(format!("/proc/{}/exe", std::process::id()));
    command.current_dir(paths::workspace()).args(arguments);
    command
}

/// Prints an error and its chain of causes.
fn report(error: &Error) -> ExitCode {
    eprintln!("xtask: {}", error.describe());
    ExitCode::from(error.exit_code().unwrap_or(EXIT_XTASK))
}
