//! Pauses and kills the descendants of this process.

use std::collections::HashMap;
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use procfs::FromRead;
use procfs::process::Stat;
use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, getpgid, kill_process, kill_process_group, waitpid};

const POLL_INTERVAL: Duration = Duration::from_millis(2);
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

/// Maps each process to its children, including zombies, except those in `spared`.
fn families(spared: &[u32]) -> HashMap<u32, Vec<Pid>> {
    let mut families = HashMap::<u32, Vec<Pid>>::new();
    for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
        if let Some(number) = entry.file_name().to_str().and_then(|name| name.parse::<u32>().ok())
            && !spared.contains(&number)
            && let Some(pid) = Pid::from_raw(number as i32)
            && let Ok(stat) = Stat::from_file(entry.path().join("stat"))
        {
            families.entry(stat.ppid.cast_unsigned()).or_default().push(pid);
        }
    }
    families
}

/// Lists the children of this process, including zombies, except those in `spared`.
pub(crate) fn list(spared: &[u32]) -> Vec<Pid> {
    families(spared).remove(&std::process::id()).unwrap_or_default()
}

/// Lists the descendants of this process that can be stopped next, except those of `spared`.
///
/// The parent of a vfork cannot stop while it waits for its child, so the child must run until the parent has.
fn next_to_stop(spared: &[u32], stopped: &[Pid]) -> Vec<Pid> {
    let mut families = families(spared);
    let mut unvisited = families.remove(&std::process::id()).unwrap_or_default();
    let mut next = Vec::new();
    while let Some(pid) = unvisited.pop() {
        if stopped.contains(&pid) {
            unvisited.extend(families.remove(&(pid.as_raw_pid() as u32)).unwrap_or_default());
        } else {
            next.push(pid);
        }
    }
    next
}

/// Returns whether no thread of a process can run.
fn is_halted(pid: Pid) -> bool {
    let threads = fs::read_dir(format!("/proc/{}/task", pid.as_raw_pid())).into_iter().flatten().flatten();
    threads
        .filter_map(|thread| Stat::from_file(thread.path().join("stat")).ok())
        .all(|stat| "TtZX".contains(stat.state))
}

/// The descendants that have been sent SIGSTOP. They continue when this is dropped.
#[derive(Debug)]
pub(crate) struct Paused(Vec<Pid>);

impl Paused {
    /// Returns whether none of the processes can run.
    pub(crate) fn is_halted(&self) -> bool {
        self.0.iter().all(|pid| is_halted(*pid))
    }
}

impl Drop for Paused {
    fn drop(&mut self) {
        // Children come first, so that a shell does not find them stopped.
        for pid in self.0.iter().rev() {
            // The process may have been killed.
            let _ = kill_process(*pid, Signal::CONT);
        }
    }
}

/// Stops all descendants except those of `spared`. Returns `None`, and lets them continue, if that takes
/// longer than `timeout`.
pub(crate) fn pause(spared: &[u32], timeout: Duration) -> io::Result<Option<Paused>> {
    let deadline = Instant::now() + timeout;
    let mut paused = Paused(Vec::new());
    loop {
        // The listing is complete only if no process could fork while it was made.
        if paused.is_halted() {
            let next = next_to_stop(spared, &paused.0);
            if next.is_empty() {
                return Ok(Some(paused));
            }
            for pid in next {
                match kill_process(pid, Signal::STOP) {
                    Ok(()) => paused.0.push(pid),
                    Err(Errno::SRCH) => {}
                    Err(errno) => return Err(errno.into()),
                }
            }
        }
        if Instant::now() > deadline {
            return Ok(None);
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// The process groups that have been stopped as if by Ctrl-Z. They continue when this is dropped.
#[derive(Debug)]
pub(crate) struct Suspended(Vec<Pid>);

impl Drop for Suspended {
    fn drop(&mut self) {
        for group in self.0.iter().rev() {
            // Its processes may have been killed.
            let _ = kill_process_group(*group, Signal::CONT);
        }
    }
}

/// Stops the process groups of the descendants, except those of `spared` and the group that the shell controls.
pub(crate) fn suspend(spared: &[u32], shells_group: i32) -> Suspended {
    let mut families = families(spared);
    let mut unvisited = families.remove(&std::process::id()).unwrap_or_default();
    let mut groups = Vec::new();
    while let Some(pid) = unvisited.pop() {
        // A group that is already stopped, as during a checkpoint, must not be continued afterwards.
        if let Ok(group) = getpgid(Some(pid))
            && group.as_raw_pid() != shells_group
            && !groups.contains(&group)
            && !is_halted(pid)
            && kill_process_group(group, Signal::STOP).is_ok()
        {
            groups.push(group);
        }
        unvisited.extend(families.remove(&(pid.as_raw_pid() as u32)).unwrap_or_default());
    }
    Suspended(groups)
}

/// Returns the names of the children, except those in `spared`.
pub(crate) fn names(spared: &[u32]) -> Vec<String> {
    let stat = |pid: Pid| Stat::from_file(format!("/proc/{}/stat", pid.as_raw_pid())).ok();
    list(spared).into_iter().filter_map(stat).map(|stat| stat.comm).collect()
}

/// Kills all descendants except those of `spared`. Returns the children that remain after `timeout`.
pub(crate) fn kill(spared: &[u32], timeout: Duration) -> Vec<Pid> {
    let deadline = Instant::now() + timeout;
    loop {
        // Each round adopts the children of those that the previous one has killed.
        let children = list(spared);
        if children.is_empty() || Instant::now() > deadline {
            return children;
        }
        for pid in &children {
            // A child that has changed its user cannot be killed, and so remains.
            let _ = kill_process(*pid, Signal::KILL);
        }
        thread::sleep(POLL_INTERVAL);
        for pid in children {
            let _ = waitpid(Some(pid), WaitOptions::NOHANG);
        }
    }
}

/// Kills all descendants, and names those that remain.
pub(crate) fn kill_all() {
    for pid in kill(&[], EXIT_TIMEOUT) {
        let process = crate::text::describe_process(pid.as_raw_pid() as u32);
        crate::text::complain(&format!("a process of the job ({process}) has not exited after SIGKILL"));
    }
}
