//! The mount guard: a process that aborts the FUSE connection when the daemon dies, and implements
//! `auto_unmount`.
//!
//! The kernel normally aborts the connection when `/dev/fuse` is closed, after the daemon's last thread
//! exits. However, a thread invalidating a page sleeps uninterruptibly until another thread answers a FUSE
//! request. A daemon killed at that moment would never exit, and every access to its mount would hang.
//!
//! Because the daemon's descriptors stay open in that state, a pipe cannot signal its death. The guard uses
//! `PR_SET_PDEATHSIG` instead, which fires as soon as the thread that spawned it exits.

use crossbeam_channel::unbounded;
use rustix::fs::{Mode, OFlags, open, openat};
use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsmount, fsopen};
use rustix::process::{Signal, set_parent_process_death_signal};
use scifs_client::packets;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use std::ffi::OsString;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};

use super::mountpoint;
use crate::cli::{CliError, umount};
use crate::daemon::control::mounts;
use crate::tools::{SELF_EXE, start_companion};

const PARENT_DEATH_SIGNAL: Signal = Signal::USR1;

/// The conventional mountpoint of `fusectl`, which has one directory per FUSE connection.
const CONNECTIONS: &str = "/sys/fs/fuse/connections";

/// Abort the FUSE connection when the parent daemon exits
#[derive(Debug, clap::Args)]
pub(crate) struct GuardArgs {
    /// Also detach the dead mount at this path
    unmount: Option<PathBuf>,
}

/// The daemon's socket to the guard. The guard starts before the node so that it inherits no devices.
pub(super) struct Guard(OwnedFd);

impl Guard {
    pub(super) fn start(unmount: Option<&Path>) -> Result<Self, CliError> {
        let arguments: Vec<OsString> = ["guard".into()].into_iter().chain(unmount.map(Into::into)).collect();
        let (sender, started) = unbounded();
        // A dedicated parent thread never blocks in FUSE, so it exits promptly when the daemon is killed.
        let parent = move || match start_companion(&arguments) {
            Ok((socket, mut child)) => {
                drop(sender.send(Ok(Self(socket))));
                if !child.wait().is_ok_and(|status| status.success()) {
                    tracing::warn!("the mount guard exited unexpectedly; {UNGUARDED}");
                }
            }
            Err(error) => drop(sender.send(Err(error))),
        };
        let thread = std::thread::Builder::new().name("guard".into()).spawn(parent);
        thread
            .and_then(|_| started.recv().map_err(io::Error::other)?)
            .map_err(|source| CliError::Background { program: SELF_EXE.into(), source })
    }

    /// Passes the connection's `abort` file to the guard. Call this after mounting.
    pub(super) fn watch(self, mountpoint: &Path) {
        if let Err(error) = self.send_abort_file(mountpoint) {
            tracing::warn!(%error, "cannot guard the mount (is fusectl on {CONNECTIONS}?); {UNGUARDED}");
        }
    }

    fn send_abort_file(&self, mountpoint: &Path) -> io::Result<()> {
        // Wait until the guard has armed its parent-death signal.
        packets::receive(self.0.as_fd(), &mut [0], true)?;
        let abort = open_abort(mountpoint)?;
        Ok(packets::send(self.0.as_fd(), &[0], Some(abort.as_fd()), true)?)
    }
}

const UNGUARDED: &str = "if this node is killed, its mount may hang until `umount -f`";

/// Opens the connection's `abort` file. The descriptor keeps working after a lazy unmount, and cannot affect
/// a later connection that reuses the number.
fn open_abort(mountpoint: &Path) -> io::Result<OwnedFd> {
    let mounted = mounts::scifs_at(mountpoint)?;
    let number = mounted.as_ref().and_then(|mounted| mounted.device.strip_prefix("0:"));
    let name = format!("{}/abort", number.ok_or(io::ErrorKind::NotFound)?);
    let connections =
        mount_fusectl().or_else(|_| open(CONNECTIONS, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()))?;
    Ok(openat(connections, name, OFlags::WRONLY | OFlags::CLOEXEC, Mode::empty())?)
}

/// Creates a detached `fusectl` mount, since most containers have none. Requires root.
fn mount_fusectl() -> rustix::io::Result<OwnedFd> {
    let context = fsopen("fusectl", FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_create(&context)?;
    fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())
}

pub(crate) fn run(args: &GuardArgs) -> Result<(), CliError> {
    if let Some(abort) = wait_for_daemon_exit().map_err(CliError::Signals)? {
        // The connection is usually closed already, and there is nowhere to report a failure.
        let _ = rustix::io::write(abort, b"1");
    }
    let Some(mountpoint) = &args.unmount else { return Ok(()) };
    let is_scifs = mounts::scifs_at(mountpoint).map_err(CliError::MountTable)?.is_some();
    if is_scifs && std::fs::metadata(mountpoint).is_err_and(|error| mountpoint::is_dead(&error)) {
        umount::detach(mountpoint)?;
    }
    Ok(())
}

/// Blocks until the daemon exits, then returns the `abort` file that it sent.
fn wait_for_daemon_exit() -> io::Result<Option<OwnedFd>> {
    // Catch the termination signals too, so that they cannot kill the guard before the daemon.
    let mut signals = Signals::new([PARENT_DEATH_SIGNAL.as_raw(), SIGHUP, SIGINT, SIGTERM])?;
    set_parent_process_death_signal(Some(PARENT_DEATH_SIGNAL))?;
    let node = io::stdin();
    let received = packets::send(node.as_fd(), &[0], None, true)
        .and_then(|()| packets::receive(node.as_fd(), &mut [0], true));
    // An error means that the daemon exited or failed before sending the file.
    let Ok((_, mut files)) = received else { return Ok(None) };
    signals.forever().find(|signal| *signal == PARENT_DEATH_SIGNAL.as_raw());
    Ok(files.pop())
}
