//! `scifs [SOURCE] MOUNTPOINT`: mounts the file system, invoked directly or by mount(8).
//!
//! Unless `-f` or `-d` is given, this process validates the arguments, spawns the daemon and waits until it
//! is ready or has failed; see [`background`].

mod background;
mod guard;
mod mountpoint;
mod predecessor;
mod serve;

use std::path::{Path, PathBuf};

use super::command_names;
use super::supervisor::node_config;
use scifs::daemon::{MountConfig, Startup};
use scifs::fuse::KernelMountOptions;
use scifs_command::{CliError, print};
use scifs_control::options::{Access, FastPathUsers, HostPort, Options};
use scifs_control::tools::SELF_EXE;

pub(super) use guard::{GuardArgs, run as guard};
use mountpoint::MountpointError;

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Member to join (HOST[:PORT], or "scifs" or "none" for no member), and the mountpoint
    #[arg(value_names = ["SOURCE", "MOUNTPOINT"], num_args = 1..=2)]
    positional: Vec<String>,
    /// Comma-separated options; may be repeated
    #[arg(short, value_name = "OPTIONS")]
    options: Vec<String>,
    /// Stay in the foreground and log to stderr
    #[arg(short)]
    foreground: bool,
    /// Enable debug logging (implies -f)
    #[arg(short)]
    debug: bool,
    /// Run as the background daemon (internal)
    #[arg(long, hide = true)]
    daemon: bool,
}

/// The validated configuration of a mount.
struct Plan {
    mount: MountConfig,
    metrics: Option<HostPort>,
    auto_unmount: bool,
    wants_inotify: bool,
}

pub(super) fn run(args: Args) -> Result<(), CliError> {
    let (source, mountpoint) = positional(&args.positional)?;
    if args.daemon {
        return background::run(|| {
            let mut plan = plan(source, mountpoint, &args.options)?;
            predecessor::adapt(&mut plan.mount.node, &plan.mount.mountpoint);
            Ok(plan)
        });
    }
    let mut plan = plan(source, mountpoint, &args.options)?;
    predecessor::wait(&plan.mount.mountpoint);
    for note in predecessor::adapt(&mut plan.mount.node, &plan.mount.mountpoint) {
        eprintln!("scifs: {note}");
    }
    warn_about_ignored_flags(&args.options, &plan.mount.kernel_options);
    if plan.wants_inotify {
        eprintln!(
            "scifs: ignoring option inotify, because inotify reports only the changes of this node; use \
             `scifs watch` to see those of all nodes"
        );
    }
    if args.foreground || args.debug {
        scios::logging::init(args.debug)?;
        return serve::run(plan, &Startup::new(|_| {}), |line| {
            print(&format!("scifs: {line}"));
            Ok(())
        });
    }
    background::start(&plan.mount.mountpoint)
}

/// Points out `suid` and `dev` if the operator typed them. Lists from mount(8) start with `rw` or `ro`.
fn warn_about_ignored_flags(lists: &[String], kernel: &KernelMountOptions) {
    let typed = || lists.iter().filter(|list| !list.starts_with("rw,") && !list.starts_with("ro,"));
    for (flag, is_off) in [("suid", kernel.nosuid), ("dev", kernel.nodev)] {
        if is_off && typed().any(|list| list.split(',').any(|option| option == flag)) {
            eprintln!("scifs: ignoring option {flag}; use allow_{flag} to enable it");
        }
    }
}

fn positional(positional: &[String]) -> Result<(Option<&str>, &Path), CliError> {
    match positional {
        [mountpoint] => Ok((None, Path::new(mountpoint))),
        [source, mountpoint] => Ok((Some(source), Path::new(mountpoint))),
        _ => Err(MountpointError::None.into()),
    }
}

fn plan(source: Option<&str>, mountpoint: &Path, lists: &[String]) -> Result<Plan, CliError> {
    let mountpoint =
        mountpoint::check(mountpoint).map_err(|error| suggest_command(error, source, mountpoint))?;
    let options = Options::load(lists, source)?;
    let mount = &options.mount;
    let default_fsname = source.filter(|source| !source.is_empty()).unwrap_or("scifs");
    let kernel_options = KernelMountOptions {
        source: mount.fsname.clone().unwrap_or_else(|| default_fsname.to_owned()),
        read_only: mount.read_only,
        nosuid: !mount.suid,
        nodev: !mount.dev,
        noexec: !mount.exec,
        noatime: !mount.atime,
        allow_other: mount.access == Access::AllUsers,
        default_permissions: true,
    };
    Ok(Plan {
        mount: MountConfig {
            node: node_config(&options)?,
            is_memory_chosen: options.is_memory_chosen,
            state: options.state,
            spill_dir: options.spill_dir,
            mountpoint,
            kernel_options,
            fast_path_users: mount.fast_path_users.clone().unwrap_or_else(FastPathUsers::by_default),
            workers: 0,
            consistency: options.consistency,
            replicas: options.replicas,
            rollback: options.rollback,
            is_caching: options.is_caching,
            replicate_interval: options.replicate_interval,
        },
        auto_unmount: mount.auto_unmount,
        wants_inotify: options.wants_inotify,
        metrics: options.metrics,
    })
}

/// Suggests a subcommand for a missing mountpoint, since a mistyped subcommand parses as a mount.
fn suggest_command(error: MountpointError, source: Option<&str>, mountpoint: &Path) -> MountpointError {
    let MountpointError::Missing { path, source: cause } = error else { return error };
    let first = source.map_or_else(|| mountpoint.to_string_lossy().into_owned(), str::to_owned);
    let near = command_names().into_iter().find(|name| strsim::damerau_levenshtein(name, &first) <= 2);
    match near {
        Some(command) => MountpointError::Command { first, command },
        None => MountpointError::Missing { path, source: cause },
    }
}

/// Returns the path of this executable, or `/proc/self/exe` if it has been deleted or replaced.
fn executable_path() -> PathBuf {
    std::env::current_exe().ok().filter(|path| path.exists()).unwrap_or_else(|| SELF_EXE.into())
}
