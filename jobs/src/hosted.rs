//! The keeper: runs one node for Python's `on_ray` and `on_dask`, whose framework finds the hosts.
//!
//! It runs the daemon until its standard input ends or has data, and then cleans up. Each line of its
//! standard output is a [`Status`] in JSON. `bindings/python/python/scifs/_node.py` starts it, and describes
//! its files.

use std::convert::Infallible;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, thread};

use rustix::process::{WaitOptions, getuid, wait};
use scifs_command::CliError;
use scifs_control::{mounts, sockets};
use serde::Serialize;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use crate::daemon::{Cause, Daemon, Detach, Identity, News, Settings, remove_mount};
use crate::error::{IoContext, JobError};
use crate::lines;
use crate::rendezvous::list;
use crate::supervisor::{Event, Role, Supervisor, supervise};

#[derive(Debug, clap::Args)]
pub struct Args {
    /// This host's directory in that of the job, which has the file "secret"
    directory: PathBuf,
    mountpoint: PathBuf,
    #[arg(long)]
    name: String,
    #[arg(short)]
    options: Vec<String>,
    /// Run as the keeper, instead of starting it in the background
    #[arg(long)]
    detached: bool,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "lowercase")]
enum Status {
    Mounted(Identity),
    /// Contains the reason, for the user.
    Ended(String),
}

/// Starts the keeper, or runs it.
pub fn run(args: &Args, detach: Detach) -> Result<(), CliError> {
    if !args.detached {
        // Ray kills the children of a worker that exits.
        let program = env::current_exe().context("resolve", "scifs")?;
        Command::new(&program)
            .args(env::args_os().skip(1))
            .arg("--detached")
            .spawn()
            .context("start", &program)?;
        return Ok(());
    }
    let reason = create_runtime_dir().and_then(|runtime| {
        let reason = keep(args, &runtime, detach);
        // A directory that remains has only the socket of a dead node.
        let _ = fs::remove_dir_all(runtime);
        reason
    });
    lines::send(io::stdout(), &Status::Ended(reason.unwrap_or_else(|error| error.to_string())));
    Ok(remove_files(&args.directory)?)
}

/// Runs the daemon, and returns why it has ended.
fn keep(args: &Args, runtime: &Path, detach: Detach) -> Result<String, CliError> {
    let Args { directory, mountpoint, name, options, .. } = args;
    let mut supervisor = Supervisor::with_signals(vec![SIGHUP, SIGINT, SIGTERM])?;
    supervisor.adopt_orphans()?;
    let inputs = supervisor.inputs();
    thread::spawn(move || {
        // Data, the end of the input and an error all mean the same.
        let _ = io::stdin().read_exact(&mut [0]);
        inputs.send(Input::Released);
    });
    // The daemon refuses a mountpoint that is in use, and that mount has to stay.
    let is_foreign = mounts::scifs_at(mountpoint).map_err(CliError::MountTable)?.is_some();
    let secret = File::open(directory.join("secret")).context("open the secret in", directory)?;
    let settings = Settings { name, mountpoint, runtime, options, secret };
    let daemon = Daemon::start(settings, |_| {}, &mut supervisor, Input::Daemon).context("start", "scifs")?;
    let mut keeper = Keeper { supervisor, daemon, reason: None };
    supervise(&mut keeper);
    keeper.daemon.kill();
    if !is_foreign {
        // The holders report a mount that remains.
        let _ = remove_mount(mountpoint, detach);
    }
    // The daemon's guards must finish their work, because the processes that have used the mount live on.
    while rustix::io::retry_on_intr(|| wait(WaitOptions::empty())).is_ok() {}
    Ok(keeper.reason.unwrap_or_default())
}

enum Input {
    Daemon(News),
    /// The last holder has gone, or one has asked to stop.
    Released,
}

struct Keeper {
    supervisor: Supervisor<Input, Infallible>,
    daemon: Daemon,
    /// Set once the node must end.
    reason: Option<String>,
}

impl Role for Keeper {
    type Input = Input;
    type Timer = Infallible;

    fn supervisor(&mut self) -> &mut Supervisor<Input, Infallible> {
        &mut self.supervisor
    }

    fn handle(&mut self, event: Event<Input, Infallible>) {
        match event {
            Event::Input(Input::Daemon(News::Mounted(identity))) => {
                lines::send(io::stdout(), &Status::Mounted(identity))
            }
            Event::Input(Input::Daemon(News::Failed(cause))) => self.reason = Some(explain(cause)),
            Event::Exited { pid, status } => self.daemon.on_exit(pid, status),
            Event::Input(Input::Released) | Event::Signal(_) | Event::LauncherKilled => {
                self.reason = Some("the daemon was told to stop".into());
            }
        }
    }

    fn is_finished(&self) -> bool {
        self.reason.is_some()
    }
}

fn explain(cause: Cause) -> String {
    match cause {
        Cause::Unreachable(error) => error,
        Cause::Exited { status, last_words } => match (status.signal(), last_words) {
            (Some(signal), _) => format!("the daemon was killed by signal {signal}"),
            (None, Some(words)) if !status.success() => words,
            (None, _) => format!("the daemon has stopped ({status})"),
        },
    }
}

/// Creates a directory for the control socket, below the one in which commands look for nodes.
fn create_runtime_dir() -> Result<PathBuf, CliError> {
    let mut parent = sockets::runtime_dir();
    // A worker may have inherited the `XDG_RUNTIME_DIR` of another host.
    if env::var_os("SCIFS_RUNTIME_DIR").is_none() && !parent.parent().is_some_and(Path::is_dir) {
        parent = env::temp_dir().join(format!("scifs-{}", getuid().as_raw()));
    }
    sockets::ensure_private_dir(&parent)?;
    // The path of a socket has at most 107 bytes.
    let dir = parent.join(format!("job-{:08x}", crate::random_id()? as u32));
    sockets::ensure_private_dir(&dir)?;
    Ok(dir)
}

/// Removes a host's directory, and the job's after the last.
fn remove_files(directory: &Path) -> Result<(), JobError> {
    let job = directory.parent().unwrap_or(directory);
    // The lock excludes the others that start, hold or remove a node of the job.
    let lock = File::open(job).context("open", job)?;
    lock.lock().context("lock", job)?;
    fs::remove_dir_all(directory).context("remove", directory)?;
    // Containers can share /tmp, and removing a mountpoint would detach the mounts of the others.
    if list(job, "host-").is_empty() {
        // The job may have another mountpoint, and files that a user has put here must stay.
        let _ = fs::remove_dir(job.join("mnt"));
        let _ = fs::remove_dir(job);
    }
    Ok(())
}
