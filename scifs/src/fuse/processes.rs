//! Asks /proc what FUSE does not report: a caller's groups, and which processes may work under a lock that
//! another process has taken, through fork(2) or an inherited descriptor.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::time::Duration;

use fuser::INodeNo;
use procfs::FromRead;
use procfs::process::{Stat, StatFlags, Status};
use rustix::fs::{AtFlags, CWD, StatxFlags, makedev, statx};
use rustix::thread::CapabilitySet;
use rustix::time::{ClockId, clock_gettime};

use super::convert::inode_of;
use super::limits::DESCRIPTORS_INSPECTED_MAX;
use crate::namespace::Inode;
use crate::vm::Ancestry;

/// Returns the groups of a thread that is waiting for a request, whose own group is `primary`. Only that is
/// known for a thread outside the daemon's PID namespace.
pub(super) fn groups(thread: u32, primary: Option<u32>) -> Vec<u32> {
    let listed = status(thread).map(|status| status.groups).unwrap_or_default();
    listed.into_iter().chain(primary).collect()
}

/// Returns the effective capabilities of such a thread, unless it is outside that namespace.
pub(super) fn capabilities(thread: u32) -> Option<CapabilitySet> {
    Some(CapabilitySet::from_bits_retain(status(thread)?.capeff))
}

fn status(thread: u32) -> Option<Status> {
    let status = fs::read(format!("/proc/{thread}/status")).ok()?;
    // A thread's name need not be UTF-8. The kernel escapes its line breaks, so it cannot forge a line.
    Status::from_read(String::from_utf8_lossy(&status).as_bytes()).ok()
}

fn read_stat(pid: u32) -> Option<Stat> {
    Stat::from_file(format!("/proc/{pid}/stat")).ok()
}

/// Returns the PIDs of the process that opened a file and of its ancestors.
pub(super) fn lineage(opener: Ancestry) -> BTreeSet<u32> {
    let mut lineage = BTreeSet::from([opener.process, opener.parent]);
    // Either may have exited since the file was opened.
    let mut next = vec![opener.process, opener.parent];
    while let Some(process) = next.pop() {
        // Every chain ends in 0, which also stands for each holder whose PID is unknown.
        if let Some(Ancestry { parent, .. }) = Ancestry::of_thread(process)
            && parent != 0
            && lineage.insert(parent)
        {
            next.push(parent);
        }
    }
    lineage
}

/// Counts the descriptors that a process has for each file in the mount whose `st_dev` is `device`. Causes no
/// FUSE request.
pub(super) fn open_files(process: u32, device: u64) -> BTreeMap<Inode, usize> {
    let mut inodes = BTreeMap::new();
    let Ok(descriptors) = fs::read_dir(format!("/proc/{process}/fd")) else { return inodes };
    for descriptor in descriptors.flatten().take(DESCRIPTORS_INSPECTED_MAX) {
        if let Ok(stat) = statx(CWD, descriptor.path(), AtFlags::STATX_DONT_SYNC, StatxFlags::INO)
            && makedev(stat.stx_dev_major, stat.stx_dev_minor) == device
        {
            // The kernel may have the node ID; see `convert::entry_attr`.
            *inodes.entry(inode_of(INodeNo(stat.stx_ino))).or_default() += 1;
        }
    }
    inodes
}

/// One particular thread. An open directory in /proc never comes to stand for a later thread with the same
/// TID.
pub(super) struct Thread(fs::File);

impl Thread {
    pub(super) fn open(tid: u32) -> Option<Self> {
        fs::File::open(format!("/proc/{tid}")).ok().map(Self)
    }

    /// Returns whether the thread still has its TID. Does not block.
    pub(super) fn exists(&self) -> bool {
        statx(&self.0, "status", AtFlags::empty(), StatxFlags::empty()).is_ok()
    }
}

/// A time since boot, which /proc has in steps of a clock tick.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Uptime(Duration);

impl Uptime {
    pub(super) fn now() -> Self {
        Self(clock_gettime(ClockId::Boottime).try_into().unwrap_or_default())
    }
}

/// A process, distinguished from later ones with the same PID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ProcessId {
    pub(super) pid: u32,
    pub(super) started: Uptime,
}

impl ProcessId {
    /// Blocks while the process is in execve(2), which may be waiting for a FLUSH.
    pub(super) fn of(pid: u32) -> Option<Self> {
        Some(Self::from_stat(&read_stat(pid)?))
    }

    fn from_stat(stat: &Stat) -> Self {
        let started = Duration::from_millis(stat.starttime * 1000 / procfs::ticks_per_second());
        Self { pid: stat.pid.cast_unsigned(), started: Uptime(started) }
    }

    /// Returns whether any process has the PID. Does not block.
    pub(super) fn may_exist(self) -> bool {
        fs::exists(format!("/proc/{}", self.pid)).unwrap_or(true)
    }
}

/// A process, and the program of which it is a part.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ProcessOrigin {
    pub(super) process: ProcessId,
    /// The process itself if it has called execve(2), and otherwise the nearest ancestor that has.
    pub(super) program: ProcessId,
}

impl ProcessOrigin {
    /// Blocks like [`ProcessId::of`].
    pub(super) fn of(pid: u32) -> Option<Self> {
        let mut stat = read_stat(pid)?;
        let process = ProcessId::from_stat(&stat);
        // A daemon that has detached itself is not a part of the process that has adopted it. Only execve(2)
        // changes the start of the stack, which reads as 0 without permission to trace the process.
        while stat.flags & StatFlags::PF_FORKNOEXEC.bits() != 0
            && let Some(parent) = read_stat(stat.ppid.cast_unsigned())
            && parent.startstack == stat.startstack
            && (stat.startstack != 0 || stat.ppid > 1)
        {
            stat = parent;
        }
        Some(Self { process, program: ProcessId::from_stat(&stat) })
    }
}

/// Returns the ps(1) state letter of a thread.
pub(crate) fn state_of(thread: rustix::process::Pid) -> Option<u8> {
    // Unlike `stat`, this file is readable while the process is blocked in execve(2).
    let status = std::fs::read(format!("/proc/{thread}/status")).ok()?;
    status.split(|byte| *byte == b'\n').find_map(|line| line.strip_prefix(b"State:\t"))?.first().copied()
}
