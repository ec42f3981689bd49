//! `scifs umount`: like umount(8), but also waits for the node to leave its cluster.

use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::mount::UnmountFlags;

use super::process::Process;
use super::{CliError, CommandError};
use crate::daemon::control;
use crate::daemon::control::mounts;
use crate::exit::Exit;
use crate::tools;

/// Unmount, and wait until the node has left its cluster
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    mountpoint: PathBuf,
    /// Detach the mount immediately, even if files are still open
    #[arg(short, long)]
    lazy: bool,
}

/// Long enough for a node to leave a cluster that has lost its quorum, at the default failure timeout.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(30);

/// The delay before printing a progress message on a terminal.
const PROGRESS_AFTER: Duration = Duration::from_secs(3);

#[derive(Debug, thiserror::Error)]
pub(crate) enum UmountError {
    #[error("{path} is not a SciFS mount; see: scifs status")]
    NotMounted { path: PathBuf },
    #[error("{path} is in use; list its users with `fuser -vm {path}`, or run `scifs umount --lazy {path}`")]
    InUse { path: PathBuf },
    #[error("cannot unmount {path}: {source}")]
    Refused { path: PathBuf, source: io::Error },
    #[error("fusermount3 failed to unmount {path}: {stderr}")]
    Helper { path: PathBuf, stderr: String },
    #[error("cannot run fusermount3, which non-root users need to unmount: {0}; install the fuse3 package")]
    NoHelper(io::Error),
    #[error("unmounted {path}, but its node (PID {pid}) did not exit within {} s; check its log", LEAVE_TIMEOUT.as_secs())]
    StillRunning { path: PathBuf, pid: u32 },
}

impl CommandError for UmountError {
    fn exit(&self) -> Exit {
        match self {
            Self::NotMounted { .. } => Exit::Usage,
            Self::NoHelper(_) => Exit::System,
            _ => Exit::Failed,
        }
    }
}

pub(super) fn run(args: &Args) -> Result<(), CliError> {
    let mounted = mounts::scifs_at(&args.mountpoint)
        .map_err(CliError::MountTable)?
        .ok_or_else(|| UmountError::NotMounted { path: args.mountpoint.clone() })?;
    let socket = mounts::socket_of(&mounted);
    let node = socket.as_deref().and_then(control::pid_of).and_then(Process::from_pid);
    let flags = if args.lazy { UnmountFlags::DETACH } else { UnmountFlags::empty() };
    unmount(&mounted.mountpoint, flags)?;
    // After a lazy unmount the node stays until the last file is closed, so do not wait for the outcome.
    let lost =
        socket.filter(|_| !args.lazy).is_some_and(|socket| has_lost_pages(&socket.display().to_string()));
    match node {
        Some(node) if !wait_for_exit(node) => {
            Err(UmountError::StillRunning { path: mounted.mountpoint, pid: node.pid() }.into())
        }
        _ => CliError::check_leave(false, lost),
    }
}

/// Polls for the leave outcome and returns whether data was lost. Returns `false` if the node has already
/// exited.
fn has_lost_pages(node: &str) -> bool {
    let start_time = Instant::now();
    while start_time.elapsed() < LEAVE_TIMEOUT {
        match control::request(node, "leave-outcome") {
            Ok(response) if response["left"] == false => {}
            response => return response.is_ok_and(|response| response["lost"] == true),
        }
    }
    false
}

fn wait_for_exit(node: Process) -> bool {
    if node.wait(PROGRESS_AFTER) {
        return true;
    }
    if io::stderr().is_terminal() {
        eprintln!("scifs: unmounted; still waiting for the node to leave its cluster ...");
    }
    node.wait(LEAVE_TIMEOUT)
}

/// Detaches the mount immediately, even if it is in use.
pub(super) fn detach(path: &Path) -> Result<(), UmountError> {
    unmount(path, UnmountFlags::DETACH)
}

fn unmount(path: &Path, flags: UnmountFlags) -> Result<(), UmountError> {
    if rustix::process::geteuid().is_root() {
        return match rustix::mount::unmount(path, flags) {
            Ok(()) => Ok(()),
            Err(Errno::BUSY) => Err(UmountError::InUse { path: path.into() }),
            Err(Errno::INVAL) => Err(UmountError::NotMounted { path: path.into() }),
            Err(errno) => Err(UmountError::Refused { path: path.into(), source: errno.into() }),
        };
    }
    let mut helper = Command::new(tools::find("fusermount3"));
    helper.arg("-u");
    if flags.contains(UnmountFlags::DETACH) {
        helper.arg("-z");
    }
    let output = helper.arg("--").arg(path).stdin(Stdio::null()).output().map_err(UmountError::NoHelper)?;
    let stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    match output.status.success() {
        true => Ok(()),
        false if stderr.contains("busy") => Err(UmountError::InUse { path: path.into() }),
        false => Err(UmountError::Helper { path: path.into(), stderr }),
    }
}
