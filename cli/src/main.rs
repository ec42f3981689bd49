//! The `scifs` command. Without a subcommand, it mounts.
//!
//! This crate has only the subcommands that run code of the daemon, and those that describe the whole command
//! line. The others are in `scifs_subcommands`.
//!
//! Every failure is reported as one line on stderr and an [`Exit`] code.

mod allocator;
mod checkpoint;
mod completions;
mod errors;
mod groups;
mod help;
mod manual;
mod mount;
mod node;
mod secret;
mod supervisor;

use std::io::Write;
use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};

use scifs::vm::crash_guard;
use scifs_command::CliError;
use scifs_control::exit::Exit;

#[derive(Debug, Parser)]
#[command(
    name = "scifs",
    version,
    about = help::ABOUT,
    long_about = help::LONG_ABOUT,
    override_usage = "scifs [SOURCE] MOUNTPOINT [-o OPTIONS] [-f] [-d]\n       scifs COMMAND ...",
    args_conflicts_with_subcommands = true,
    arg_required_else_help = true,
    disable_help_subcommand = true
)]
struct Cli {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    mount: mount::Args,
}

#[derive(Debug, Subcommand)]
enum Command {
    #[command(flatten)]
    Other(Box<scifs_subcommands::Command>),
    Checkpoint(checkpoint::CheckpointArgs),
    Restore(checkpoint::RestoreArgs),
    Node(node::Args),
    Completions(completions::Args),
    Manual(manual::Args),
    #[command(hide = true)]
    Guard(mount::GuardArgs),
    /// Run the crash guard, which makes fast-path mappings raise SIGBUS after the daemon exits
    #[command(name = "keeper", hide = true)]
    CrashGuard,
}

fn main() -> ExitCode {
    allocator::configure();
    run().into()
}

/// Builds the complete clap command.
fn command() -> clap::Command {
    groups::apply(Cli::command())
        .after_long_help(help::after())
        .after_help("See scifs --help for mount options and examples, or scifs COMMAND --help.")
}

/// Parses the process arguments and runs the selected command.
fn run() -> Exit {
    let arguments = scifs_subcommands::separate_arguments(std::env::args_os().collect());
    let parsed =
        command().try_get_matches_from(arguments).and_then(|matches| Cli::from_arg_matches(&matches));
    let cli = match parsed {
        Ok(cli) => cli,
        Err(error) => {
            let exit = if error.use_stderr() { Exit::Usage } else { Exit::Success };
            // A failure to print cannot be reported anywhere.
            let _ = error.print();
            return exit;
        }
    };
    let result = match cli.command {
        None => mount::run(cli.mount),
        Some(Command::Other(command)) => scifs_subcommands::run(&command),
        Some(Command::Checkpoint(args)) => checkpoint::checkpoint(&args),
        Some(Command::Restore(args)) => checkpoint::restore(&args),
        Some(Command::Node(args)) => node::run(&args),
        Some(Command::Completions(args)) => completions::run(&args),
        Some(Command::Manual(args)) => manual::run(&args),
        Some(Command::Guard(args)) => mount::guard(&args),
        Some(Command::CrashGuard) => crash_guard::run().map_err(CliError::CrashGuard),
    };
    match result {
        Ok(()) => Exit::Success,
        Err(error) => {
            // A single write keeps concurrent processes' messages apart. A failure cannot be reported.
            let _ = std::io::stderr().write_all(format!("scifs: {error}\n").as_bytes());
            error.exit()
        }
    }
}

/// Returns all subcommand names, for typo suggestions.
fn command_names() -> Vec<String> {
    Cli::command().get_subcommands().map(|command| command.get_name().to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn definitions_are_valid_and_every_command_has_help() {
        command().debug_assert();
        for command in Cli::command().get_subcommands().filter(|command| !command.is_hide_set()) {
            assert!(command.get_about().is_some(), "{}", command.get_name());
        }
        let help = command().render_long_help().to_string();
        for word in ["mount -t fuse scifs /dsm", "scifs dev up", "allow_other", "Exit codes:", "memory=SIZE"]
        {
            assert!(help.contains(word), "{word}");
        }
    }

    #[test]
    fn distinguishes_mount_arguments_from_subcommands() {
        let parse = |line: &str| Cli::try_parse_from(line.split(' ')).unwrap();
        for line in ["scifs /dsm -o rw,dev,suid", "scifs n1:7000 /dsm -o rw,dev,suid", "scifs -f -d /dsm"] {
            assert!(parse(line).command.is_none(), "{line}");
        }
        assert!(
            matches!(parse("scifs status /dsm").command, Some(Command::Other(other)) if matches!(*other, scifs_subcommands::Command::Status(_)))
        );
        assert!(
            matches!(parse("scifs dev down /tmp/x").command, Some(Command::Other(other)) if matches!(*other, scifs_subcommands::Command::Dev(_)))
        );
        assert!(Cli::try_parse_from(["scifs", "a", "b", "c"]).is_err());
        assert!(Cli::try_parse_from(["scifs", "-x", "/dsm"]).is_err());
    }
}
