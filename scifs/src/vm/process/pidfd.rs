//! A pidfd for a client process, which refers to it without the risk of PID reuse.

use std::os::fd::{OwnedFd, RawFd};

use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, Signal, pidfd_getfd, pidfd_open, pidfd_send_signal};

/// Returns the PID of the process that contains a thread.
pub(crate) fn process_of(thread: u32) -> Option<u32> {
    Ancestry::of_thread(thread).map(|ancestry| ancestry.process)
}

/// The PIDs of a process and its parent. Those outside the daemon's PID namespace are 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ancestry {
    pub(crate) process: u32,
    pub(crate) parent: u32,
}

impl Ancestry {
    pub(crate) fn of_thread(thread: u32) -> Option<Self> {
        // A thread may give itself a name that is not UTF-8.
        let status = std::fs::read(format!("/proc/{thread}/status")).ok()?;
        let status = String::from_utf8_lossy(&status);
        let field = |name| status.lines().find_map(|line| line.strip_prefix(name))?.trim().parse().ok();
        Some(Self { process: field("Tgid:")?, parent: field("PPid:")? })
    }
}

#[derive(Debug)]
pub(crate) struct Pidfd(OwnedFd);

impl Pidfd {
    /// Opens the process containing `thread`. The caller must ensure that the thread outlives this call.
    pub(crate) fn for_thread(thread: u32) -> Option<Self> {
        let leader = Pid::from_raw(process_of(thread)?.try_into().ok()?)?;
        pidfd_open(leader, PidfdFlags::empty()).ok().map(Self)
    }

    /// Duplicates one of the process's descriptors. Requires permission to ptrace it.
    pub(crate) fn duplicate(&self, descriptor: RawFd) -> Result<OwnedFd, Errno> {
        pidfd_getfd(&self.0, descriptor, PidfdGetfdFlags::empty())
    }

    pub(super) fn kill(&self) -> Result<(), Errno> {
        pidfd_send_signal(&self.0, Signal::KILL)
    }
}
