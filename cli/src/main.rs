//! The `scifs` command, with one module per subcommand. Without a subcommand, `scifs` mounts.
//!
//! Every failure is reported as one line on stderr and an [`Exit`] code.

mod allocator;
mod check;
mod checkpoint;
mod completions;
mod create;
mod dev;
mod doctor;
mod drain;
mod exec;
mod heap;
mod help;
mod hot;
mod leave;
mod manual;
mod mount;
mod nbd;
mod node;
mod paths;
mod ping;
mod recover;
mod resize;
mod secret;
mod shutdown;
mod stat;
mod status;
mod supervisor;
mod umount;
mod watch_path;

use std::io::Write;
use std::path::Path;
use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};

use scifs::exit::Exit;
use scifs::vm::crash_guard;
use scifs_command::CliError;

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
    Umount(umount::Args),
    Status(status::Args),
    Stat(stat::Args),
    Check(check::Args),
    Hot(hot::Args),
    Watch(watch_path::Args),
    Top(scifs_watch::top::Args),
    Dashboard(scifs_watch::dashboard::Args),
    Create(create::Args),
    Exec(exec::Args),
    Java(scifs_launcher::Args),
    Omp(scifs_omp::Args),
    Run(scifs_jobs::restart::Args),
    WithCluster(scifs_jobs::with_cluster::Args),
    Nbd(nbd::Args),
    /// Inspect or compact a shared heap
    #[command(subcommand)]
    Heap(heap::Command),
    Ping(ping::Args),
    Leave(leave::Args),
    Drain(drain::Args),
    Resize(resize::Args),
    Shutdown(shutdown::Args),
    Checkpoint(checkpoint::CheckpointArgs),
    Restore(checkpoint::RestoreArgs),
    Recover(recover::Args),
    Node(node::Args),
    /// Manage a development cluster on this machine
    #[command(subcommand)]
    Dev(dev::Command),
    Doctor(doctor::Args),
    Completions(completions::Args),
    Manual(manual::Args),
    #[command(hide = true)]
    Guard(mount::GuardArgs),
    /// Relay signals and the exit status for a set-user-ID program that the interceptor has started
    #[command(hide = true)]
    ExecStandIn(exec::StandInArgs),
    /// Run the crash guard, which makes fast-path mappings raise SIGBUS after the daemon exits
    #[command(name = "keeper", hide = true)]
    CrashGuard,
    /// Run the coordinator of a Java job for the parent process
    #[command(hide = true)]
    JavaCoordinator,
    /// Run the coordinator of an OpenMP job for the parent process
    #[command(hide = true)]
    OmpCoordinator,
    /// Run one of the processes behind scifs run for the parent process
    #[command(hide = true)]
    RunHelper(scifs_jobs::restart::HelperArgs),
    /// Run a node for the Python package's on_ray or on_dask
    #[command(hide = true)]
    HostedNode(scifs_jobs::hosted::Args),
}

fn main() -> ExitCode {
    allocator::configure();
    run().into()
}

/// Builds the complete clap command.
fn command() -> clap::Command {
    Cli::command()
        .after_long_help(help::after())
        .after_help("See scifs --help for mount options and examples, or scifs COMMAND --help.")
}

/// Parses the process arguments and runs the selected command.
fn run() -> Exit {
    let arguments = scifs_launcher::separate_arguments(std::env::args_os().collect());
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
    let detach = |mountpoint: &Path| Ok(umount::detach(mountpoint)?);
    let result = match cli.command {
        None => mount::run(cli.mount),
        Some(Command::Umount(args)) => umount::run(&args),
        Some(Command::Status(args)) => status::run(&args),
        Some(Command::Stat(args)) => stat::run(&args),
        Some(Command::Check(args)) => check::run(&args),
        Some(Command::Hot(args)) => hot::run(&args),
        Some(Command::Watch(args)) => watch_path::run(&args),
        Some(Command::Top(args)) => scifs_watch::top::run(&args),
        Some(Command::Dashboard(args)) => scifs_watch::dashboard::run(&args),
        Some(Command::Create(args)) => create::run(&args),
        Some(Command::Exec(args)) => exec::run(&args),
        Some(Command::Java(args)) => scifs_launcher::run(&args, &dev::DevClusters),
        Some(Command::Omp(args)) => scifs_omp::run(&args, &dev::DevClusters),
        Some(Command::Run(args)) => scifs_jobs::restart::run(&args, &dev::DevClusters),
        Some(Command::WithCluster(args)) => scifs_jobs::with_cluster::run(&args, detach),
        Some(Command::Nbd(args)) => nbd::run(&args),
        Some(Command::Heap(command)) => heap::run(&command),
        Some(Command::Ping(args)) => ping::run(&args),
        Some(Command::Leave(args)) => leave::run(&args),
        Some(Command::Drain(args)) => drain::run(&args),
        Some(Command::Resize(args)) => resize::run(&args),
        Some(Command::Shutdown(args)) => shutdown::run(&args),
        Some(Command::Checkpoint(args)) => checkpoint::checkpoint(&args),
        Some(Command::Restore(args)) => checkpoint::restore(&args),
        Some(Command::Recover(args)) => recover::run(&args),
        Some(Command::Node(args)) => node::run(&args),
        Some(Command::Dev(command)) => dev::run(&command),
        Some(Command::Doctor(args)) => doctor::run(&args),
        Some(Command::Completions(args)) => completions::run(&args),
        Some(Command::Manual(args)) => manual::run(&args),
        Some(Command::Guard(args)) => mount::guard(&args),
        Some(Command::ExecStandIn(args)) => exec::stand_in(&args),
        Some(Command::CrashGuard) => crash_guard::run().map_err(CliError::CrashGuard),
        Some(Command::RunHelper(args)) => scifs_jobs::restart::help(&args, &dev::DevClusters),
        Some(Command::HostedNode(args)) => scifs_jobs::hosted::run(&args, detach),
        Some(Command::JavaCoordinator) => scifs_launcher::coordinate(&dev::DevClusters),
        Some(Command::OmpCoordinator) => scifs_omp::coordinate(&dev::DevClusters),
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
        assert!(matches!(parse("scifs status /dsm").command, Some(Command::Status(_))));
        assert!(matches!(parse("scifs dev down /tmp/x").command, Some(Command::Dev(_))));
        assert!(Cli::try_parse_from(["scifs", "a", "b", "c"]).is_err());
        assert!(Cli::try_parse_from(["scifs", "-x", "/dsm"]).is_err());
    }
}
