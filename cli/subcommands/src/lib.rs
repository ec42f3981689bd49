//! The subcommands of `scifs` that need none of the daemon's code, with one module each.

mod check;
mod create;
mod dev;
mod doctor;
mod drain;
mod exec;
mod expel;
mod heap;
mod hot;
mod leave;
mod nbd;
mod paths;
mod ping;
pub mod progress;
mod recover;
mod resize;
mod shutdown;
mod stat;
mod status;
pub mod umount;
mod watch_path;

use std::path::Path;

use scifs_command::CliError;

pub use leave::LeavingNode;
pub use scifs_launcher::separate_arguments;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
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
    #[command(visible_alias = "omp")]
    Spread(scifs_spread::Args),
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
    Recover(recover::Args),
    /// Manage a development cluster on this machine
    #[command(subcommand)]
    Dev(dev::Command),
    Doctor(doctor::Args),
    /// Run the coordinator of a Java job for the parent process
    #[command(hide = true)]
    JavaCoordinator,
    /// Run the coordinator of scifs spread for the parent process
    #[command(hide = true)]
    SpreadCoordinator,
    /// Run one of the processes behind scifs run for the parent process
    #[command(hide = true)]
    RunHelper(scifs_jobs::restart::HelperArgs),
    /// Run a node for the Python package's on_ray or on_dask
    #[command(hide = true)]
    HostedNode(scifs_jobs::hosted::Args),
    /// Serve the launcher of a job with --hosts, on the standard input and output
    #[command(hide = true)]
    HostHelper(scifs_jobs::hosts::helper::Args),
    /// Print the JAVA_HOME that matches the JDK of a job's first host
    #[command(hide = true)]
    FindJdk(scifs_launcher::SearchArgs),
    /// Expel a stopped or dead node of a test at once; this works only in debug builds
    #[command(hide = true)]
    Expel(expel::Args),
}

pub fn run(command: &Command) -> Result<(), CliError> {
    let detach = |mountpoint: &Path| Ok(umount::detach(mountpoint)?);
    match command {
        Command::Umount(args) => umount::run(args),
        Command::Status(args) => status::run(args),
        Command::Stat(args) => stat::run(args),
        Command::Check(args) => check::run(args),
        Command::Hot(args) => hot::run(args),
        Command::Watch(args) => watch_path::run(args),
        Command::Top(args) => scifs_watch::top::run(args),
        Command::Dashboard(args) => scifs_watch::dashboard::run(args),
        Command::Create(args) => create::run(args),
        Command::Exec(args) => exec::run(args),
        Command::Java(args) => scifs_launcher::run(args, &dev::DevClusters, detach),
        Command::Spread(args) => scifs_spread::run(args, &dev::DevClusters, detach),
        Command::Run(args) => scifs_jobs::restart::run(args, &dev::DevClusters, detach),
        Command::WithCluster(args) => scifs_jobs::with_cluster::run(args, detach),
        Command::Nbd(args) => nbd::run(args),
        Command::Heap(command) => heap::run(command),
        Command::Ping(args) => ping::run(args),
        Command::Leave(args) => leave::run(args),
        Command::Drain(args) => drain::run(args),
        Command::Resize(args) => resize::run(args),
        Command::Shutdown(args) => shutdown::run(args),
        Command::Recover(args) => recover::run(args),
        Command::Dev(command) => dev::run(command),
        Command::Doctor(args) => doctor::run(args),
        Command::RunHelper(args) => scifs_jobs::restart::help(args, &dev::DevClusters),
        Command::HostedNode(args) => scifs_jobs::hosted::run(args, detach),
        Command::HostHelper(args) => scifs_jobs::hosts::helper::run(args, detach),
        Command::FindJdk(args) => scifs_launcher::find_jdk(args),
        Command::Expel(args) => expel::run(args),
        Command::JavaCoordinator => scifs_launcher::coordinate(&dev::DevClusters),
        Command::SpreadCoordinator => scifs_spread::coordinate(&dev::DevClusters),
    }
}
