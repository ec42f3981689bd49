//! Wrappers for fork, child termination and the SciFS INFO ioctl.
#![allow(unsafe_code)]

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::time::Instant;

use nix::unistd::ForkResult;
use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};
use scifs_client::abi::{INFO, Info};

use super::clock::sleep_ns;

/// Interval between checks for a killed child's exit.
const POLL_INTERVAL_NS: u64 = 20_000;

/// Forks a child that runs `child` and exits, or is killed when its parent dies. The caller must be
/// single-threaded.
pub fn fork(child: impl FnOnce()) -> io::Result<Pid> {
    // SAFETY: the caller is single-threaded, so the child inherits no locks held by other threads.
    match unsafe { nix::unistd::fork() }? {
        ForkResult::Child => {
            let armed = rustix::process::set_parent_process_death_signal(Some(Signal::KILL));
            if armed.is_ok() {
                child();
            }
            // SAFETY: `_exit` has no preconditions. It skips the exit handlers inherited from the parent.
            unsafe { libc::_exit(i32::from(armed.is_err())) }
        }
        ForkResult::Parent { child } => {
            Pid::from_raw(child.as_raw()).ok_or_else(|| io::ErrorKind::InvalidData.into())
        }
    }
}

/// Sends SIGKILL to a child and returns whether it exited by the deadline.
pub fn kill(child: Pid, deadline: Instant) -> io::Result<bool> {
    kill_process(child, Signal::KILL)?;
    while waitpid(Some(child), WaitOptions::NOHANG)?.is_none() {
        if Instant::now() > deadline {
            return Ok(false);
        }
        sleep_ns(POLL_INTERVAL_NS);
    }
    Ok(true)
}

/// Waits for a child to exit.
pub fn wait(child: Pid) -> io::Result<()> {
    waitpid(Some(child), WaitOptions::empty())?;
    Ok(())
}

/// Queries the node that serves the mount at `dir`.
pub fn info(dir: &Path) -> io::Result<Info> {
    nix::ioctl_read_bad!(ioctl_info, INFO, [u8; Info::BYTES]);

    let mut bytes = [0u8; Info::BYTES];
    let file = File::open(dir)?;
    // SAFETY: the ioctl writes at most `Info::BYTES` bytes, the size of the buffer.
    unsafe { ioctl_info(file.as_raw_fd(), &mut bytes) }?;
    Info::from_bytes(&bytes).map_err(io::Error::other)
}
