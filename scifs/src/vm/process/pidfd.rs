//! A pidfd for an attached process, so that it can be killed without the risk of PID reuse.

use std::os::fd::OwnedFd;

use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

#[derive(Debug)]
pub(super) struct Pidfd(OwnedFd);

impl Pidfd {
    /// Opens the process containing `thread`. The caller must ensure that the thread outlives this call.
    pub(super) fn for_thread(thread: u32) -> Option<Self> {
        let status = std::fs::read_to_string(format!("/proc/{thread}/status")).ok()?;
        let leader = status.lines().find_map(|line| line.strip_prefix("Tgid:"))?.trim().parse().ok()?;
        pidfd_open(Pid::from_raw(leader)?, PidfdFlags::empty()).ok().map(Self)
    }

    pub(super) fn kill(&self) -> Result<(), Errno> {
        pidfd_send_signal(&self.0, Signal::KILL)
    }
}
