//! A second process that ends the mount's connection when the node dies, and with `auto_unmount` takes the mount away.
//!
//! The kernel ends a connection when `/dev/fuse` is closed, which is when the node's last thread has ended. But a thread that takes a page from the
//! kernel waits for another one to answer a request, and no signal ends that wait: a node that is killed just then would stay for ever, and
//! so would whoever touches its mount. For the same reason no pipe tells of its death. The signal for the end of the thread that started the guard does.

use std::ffi::OsString;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::mpsc::channel;

use rustix::fs::{Mode, OFlags, open, openat};
use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsmount, fsopen};
use rustix::process::{Signal, set_parent_process_death_signal};
use scifs_client::packets;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use super::point;
use crate::cli::{CliError, umount};
use crate::daemon::control::mounts;
use crate::tools::{THIS_PROGRAM, start_companion};

const NODE_ENDED: Signal = Signal::USR1;

/// Where systems have the file system `fusectl`, with a folder for each connection.
const CONNECTIONS: &str = "/sys/fs/fuse/connections";

/// End a mount's connection when the node that has started this ends
#[derive(Debug, clap::Args)]
pub(crate) struct GuardArgs {
    /// Take the dead mount away from there, too
    unmount: Option<PathBuf>,
}

/// The node's end. Started before the node, so that it shares none of its devices.
pub(super) struct Guard(OwnedFd);

impl Guard {
    pub(super) fn start(unmount: Option<&Path>) -> Result<Self, CliError> {
        let arguments: Vec<OsString> = ["guard".into()].into_iter().chain(unmount.map(Into::into)).collect();
        let (tell, started) = channel();
        // This thread does nothing else, so nothing keeps it when the node is killed.
        let parent = move || match start_companion(&arguments) {
            Ok((socket, mut child)) => {
                drop(tell.send(Ok(Self(socket))));
                if !child.wait().is_ok_and(|status| status.success()) {
                    tracing::warn!("the guard of the mount is lost; {UNGUARDED}");
                }
            }
            Err(error) => drop(tell.send(Err(error))),
        };
        let thread = std::thread::Builder::new().name("guard".into()).spawn(parent);
        thread
            .and_then(|_| started.recv().map_err(io::Error::other)?)
            .map_err(|source| CliError::Background { program: THIS_PROGRAM.into(), source })
    }

    /// The mount is there.
    pub(super) fn watch(self, mountpoint: &Path) {
        if let Err(error) = self.hand_over(mountpoint) {
            tracing::warn!(%error, "the mount can't be guarded: is fusectl mounted on {CONNECTIONS}? {UNGUARDED}");
        }
    }

    fn hand_over(&self, mountpoint: &Path) -> io::Result<()> {
        // It says when it is ready for the signal.
        packets::receive(self.0.as_fd(), &mut [0], true)?;
        let abort = open_abort(mountpoint)?;
        Ok(packets::send(self.0.as_fd(), &[0], Some(abort.as_fd()), true)?)
    }
}

const UNGUARDED: &str = "should this node be killed, its mount may hang until `umount -f`";

/// Who writes to this file ends the mount's connection. Also after a lazy unmount, and never a later one that has got the same number.
fn open_abort(mountpoint: &Path) -> io::Result<OwnedFd> {
    let mounted = mounts::ours_at(mountpoint)?;
    let number = mounted.as_ref().and_then(|mounted| mounted.device.strip_prefix("0:"));
    let name = format!("{}/abort", number.ok_or(io::ErrorKind::NotFound)?);
    let connections =
        own_connections().or_else(|_| open(CONNECTIONS, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()))?;
    Ok(openat(connections, name, OFlags::WRONLY | OFlags::CLOEXEC, Mode::empty())?)
}

/// A `fusectl` that is in no folder: containers mostly have none. For root only.
fn own_connections() -> rustix::io::Result<OwnedFd> {
    let system = fsopen("fusectl", FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_create(&system)?;
    fsmount(&system, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())
}

pub(crate) fn run(args: &GuardArgs) -> Result<(), CliError> {
    if let Some(abort) = outlive_node().map_err(CliError::Signals)? {
        // Mostly the connection has ended by itself, and there is nobody left to tell of a failure.
        let _ = rustix::io::write(abort, b"1");
    }
    let Some(mountpoint) = &args.unmount else { return Ok(()) };
    let ours = mounts::ours_at(mountpoint).map_err(CliError::Table)?.is_some();
    if ours && std::fs::metadata(mountpoint).is_err_and(|error| point::is_dead(&error)) {
        umount::detach(mountpoint)?;
    }
    Ok(())
}

/// Returns when the node has ended, with what it has handed over.
fn outlive_node() -> io::Result<Option<OwnedFd>> {
    // The others are heard so that they don't end it before the node.
    let mut signals = Signals::new([NODE_ENDED.as_raw(), SIGHUP, SIGINT, SIGTERM])?;
    set_parent_process_death_signal(Some(NODE_ENDED))?;
    let node = io::stdin();
    let handed = packets::send(node.as_fd(), &[0], None, true)
        .and_then(|()| packets::receive(node.as_fd(), &mut [0], true));
    // It has ended or given up before it served.
    let Ok((_, mut files)) = handed else { return Ok(None) };
    signals.forever().find(|signal| *signal == NODE_ENDED.as_raw());
    Ok(files.pop())
}
