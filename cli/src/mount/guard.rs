//! The mount guard: a process that aborts the FUSE connection when the daemon dies, and implements
//! `auto_unmount`. It also [suspends](scifs::daemon::suspender) local processes while the daemon is stopped.
//! In both cases it invalidates the attributes that the kernel has cached.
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
use rustix::process::{Signal, getppid, set_parent_process_death_signal};
use scifs_abi::packets;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use std::ffi::OsString;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use super::mountpoint;
use scifs::daemon::Mount;
use scifs::daemon::suspender::{Suspender, start_heartbeat};
use scifs::fuse::cache::Purger;
use scifs_command::CliError;
use scifs_control::mounts;
use scifs_control::tools::{SELF_EXE, start_companion};
use scifs_subcommands::umount;

/// Not SIGUSR1 or SIGUSR2, which batch systems send to every process of a job that is to keep running.
const PARENT_DEATH_SIGNAL: Signal = Signal::POWER;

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
                    tracing::warn!("the mount guard exited unexpectedly; {UNGUARDED}; {UNSUSPENDED}");
                }
            }
            Err(error) => drop(sender.send(Err(error))),
        };
        let thread = std::thread::Builder::new().name("guard".into()).spawn(parent);
        thread
            .and_then(|_| started.recv().map_err(io::Error::other)?)
            .map_err(|source| CliError::Background { program: SELF_EXE.into(), source })
    }

    /// Tells the guard about the mount, and keeps it informed of the lease.
    pub(super) fn watch(self, mount: &Arc<Mount>, failure_timeout: Duration) {
        let started = self.send_mount(mount.mountpoint()).and_then(|()| {
            for descriptor in mount.guard_descriptors().ok_or(io::ErrorKind::NotConnected)? {
                packets::send(self.0.as_fd(), &[0], Some(descriptor), true)?;
            }
            let mount = Arc::downgrade(mount);
            let lease_until = move || Some(mount.upgrade()?.lease_until());
            start_heartbeat(self.0, failure_timeout, lease_until)
        });
        if let Err(error) = started {
            tracing::warn!(%error, "cannot guard the mount; {UNGUARDED}; {UNSUSPENDED}");
        }
    }

    /// Sends the mount's minor device number and the connection's `abort` file.
    fn send_mount(&self, mountpoint: &Path) -> io::Result<()> {
        // Wait until the guard has armed its parent-death signal.
        packets::receive(self.0.as_fd(), &mut [0], true)?;
        let minor =
            mounts::scifs_at(mountpoint)?.and_then(|mounted| mounted.device.strip_prefix("0:")?.parse().ok());
        let minor: u32 = minor.ok_or(io::ErrorKind::NotFound)?;
        let abort = open_abort(minor).inspect_err(|error| {
            tracing::warn!(%error, "cannot guard the mount (is fusectl on {CONNECTIONS}?); {UNGUARDED}");
        });
        Ok(packets::send(self.0.as_fd(), &minor.to_ne_bytes(), abort.as_ref().ok().map(AsFd::as_fd), true)?)
    }
}

const UNGUARDED: &str = "if this node is killed, its mount may hang until `umount -f`";
const UNSUSPENDED: &str = "if it is stopped, local processes may read stale pages";

/// Opens the connection's `abort` file. The descriptor keeps working after a lazy unmount, and cannot affect
/// a later connection that reuses the number.
fn open_abort(minor: u32) -> io::Result<OwnedFd> {
    let name = format!("{minor}/abort");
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
    guard_daemon().map_err(CliError::Signals)?;
    let Some(mountpoint) = &args.unmount else { return Ok(()) };
    let is_scifs = mounts::scifs_at(mountpoint).map_err(CliError::MountTable)?.is_some();
    if is_scifs && mountpoint::has_dead_daemon(mountpoint) {
        umount::detach(mountpoint)?;
    }
    Ok(())
}

/// Enforces the daemon's deadlines until it exits, then aborts the connection.
fn guard_daemon() -> io::Result<()> {
    // Catch the termination signals too, so that they cannot kill the guard before the daemon.
    let mut signals = Signals::new([PARENT_DEATH_SIGNAL.as_raw(), SIGHUP, SIGINT, SIGTERM])?;
    set_parent_process_death_signal(Some(PARENT_DEATH_SIGNAL))?;
    let node = io::stdin();
    let daemon = getppid();
    let mut minor = [0; 4];
    let received = packets::send(node.as_fd(), &[0], None, true)
        .and_then(|()| packets::receive(node.as_fd(), &mut minor, true));
    // An error means that the daemon exited or failed before mounting.
    let (Ok((4, mut files)), Some(daemon)) = (received, daemon) else { return Ok(()) };
    let receive_descriptor = || packets::receive(node.as_fd(), &mut [0], true).ok()?.1.pop();
    let (Some(device), Some(list)) = (receive_descriptor(), receive_descriptor()) else { return Ok(()) };
    let purger = Purger::new([device, list]);
    let mut suspender = Suspender::new(daemon, u32::from_ne_bytes(minor), purger.clone());
    let (exit, exited) = unbounded::<()>();
    let suspender_thread = std::thread::Builder::new().name("suspender".into()).spawn(move || {
        while exited.recv_timeout(suspender.poll(node.as_fd())).is_err_and(|error| error.is_timeout()) {}
    })?;
    signals.forever().find(|signal| *signal == PARENT_DEATH_SIGNAL.as_raw());
    purger.drop_attributes();
    if let Some(abort) = files.pop() {
        // There is nowhere to report a failure.
        let _ = rustix::io::write(abort, b"1");
    }
    drop(exit);
    suspender_thread.join().map_err(|_| io::Error::other("the suspender thread panicked"))
}
