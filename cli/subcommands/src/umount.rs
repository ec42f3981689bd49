//! `scifs umount`: like umount(8), but refuses to lose data and waits for the node to leave its cluster.

use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use rustix::io::Errno;
use rustix::mount::UnmountFlags;

use super::leave::LeavingNode;
use scifs_command::{CliError, CommandError, nodes};
use scifs_control::exit::Exit;
use scifs_control::{Client, mounts, tools};

/// Unmount, and wait until the node has handed over its pages
///
/// Refuses if data would be lost, for example because the other members lack the memory for its pages.
/// Unmounting the last node ends the cluster, and discards all files unless the node has state=. It is refused
/// if a node with state= has left earlier, because its checkpoint lacks the later changes.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The directory on which SciFS is mounted
    mountpoint: PathBuf,
    /// Detach the mount immediately, even if files are still open
    #[arg(short, long)]
    lazy: bool,
    /// Unmount even if some pages cannot be handed over, and lose them
    #[arg(short, long)]
    force: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum UmountError {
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

pub(crate) fn run(args: &Args) -> Result<(), CliError> {
    let label = args.mountpoint.to_string_lossy();
    let Some(mounted) = mounts::scifs_at(&args.mountpoint).map_err(CliError::MountTable)? else {
        let node = nodes::unmounted(&args.mountpoint)
            .ok_or_else(|| UmountError::NotMounted { path: args.mountpoint.clone() })?;
        return LeavingNode::connect(&node, &label)?.stop(args.force, || Ok(()));
    };
    let flags = if args.lazy { UnmountFlags::DETACH } else { UnmountFlags::empty() };
    let unmount = || Ok(unmount(&mounted.mountpoint, flags)?);
    let node = mounts::socket_of(&mounted).map(Client::new);
    match node.and_then(|node| LeavingNode::connect(&node, &label).ok()) {
        Some(node) => node.stop(args.force, unmount),
        // The node is dead, or belongs to another user.
        None => unmount(),
    }
}

/// Detaches the mount immediately, even if it is in use.
pub fn detach(path: &Path) -> Result<(), UmountError> {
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
    if output.status.success() {
        Ok(())
    } else if stderr.contains("busy") {
        Err(UmountError::InUse { path: path.into() })
    } else {
        Err(UmountError::Helper { path: path.into(), stderr })
    }
}
