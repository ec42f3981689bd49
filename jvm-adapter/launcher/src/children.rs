//! Adopts, pauses, reaps and kills the processes of a command.

use std::collections::HashMap;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, set_child_subreaper, waitpid};
use scifs_command::CliError;

const POLL_INTERVAL: Duration = Duration::from_millis(2);
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

/// Makes this process the parent of every descendant whose own parent exits.
pub(crate) fn adopt_orphans() -> Result<(), CliError> {
    set_child_subreaper(Some(getpid())).map_err(|errno| CliError::Signals(errno.into()))
}

struct Stat {
    state: u8,
    parent: u32,
}

impl Stat {
    /// Reads the status of the process or thread with this directory, unless it is gone.
    fn read(dir: &Path) -> Option<Self> {
        let stat = fs::read(dir.join("stat")).ok()?;
        // The command name, which may contain anything, is followed by the state and the parent.
        let fields = stat.rsplit(|byte| *byte == b')').next()?;
        let mut fields = str::from_utf8(fields).ok()?.split_whitespace();
        Some(Self { state: fields.next()?.bytes().next()?, parent: fields.next()?.parse().ok()? })
    }
}

/// Maps each process to its children, including zombies, except those in `spared`.
fn families(spared: &[u32]) -> HashMap<u32, Vec<Pid>> {
    let mut families = HashMap::<u32, Vec<Pid>>::new();
    for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
        if let Some(number) = entry.file_name().to_str().and_then(|name| name.parse::<u32>().ok())
            && !spared.contains(&number)
            && let Some(pid) = Pid::from_raw(number as i32)
            && let Some(stat) = Stat::read(&entry.path())
        {
            families.entry(stat.parent).or_default().push(pid);
        }
    }
    families
}

/// Lists the children of this process, including zombies, except those in `spared`.
fn list(spared: &[u32]) -> Vec<Pid> {
    families(spared).remove(&std::process::id()).unwrap_or_default()
}

/// Lists the descendants of this process, except those of `spared`. Parents precede their children.
fn descendants(spared: &[u32]) -> Vec<Pid> {
    let mut families = families(spared);
    let mut found = families.remove(&std::process::id()).unwrap_or_default();
    let mut next = 0;
    while let Some(parent) = found.get(next) {
        found.extend(families.remove(&(parent.as_raw_pid() as u32)).unwrap_or_default());
        next += 1;
    }
    found
}

/// Returns whether no thread of a process can run.
fn is_halted(pid: Pid) -> bool {
    let threads = fs::read_dir(format!("/proc/{}/task", pid.as_raw_pid())).into_iter().flatten().flatten();
    threads.filter_map(|thread| Stat::read(&thread.path())).all(|stat| b"TtZX".contains(&stat.state))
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
/// longer than `timeout`: the parent of a vfork cannot stop while its child is stopped.
pub(crate) fn pause(spared: &[u32], timeout: Duration) -> io::Result<Option<Paused>> {
    let deadline = Instant::now() + timeout;
    let mut paused = Paused(Vec::new());
    loop {
        // The listing is complete only if no process could fork while it was made.
        let were_halted = paused.is_halted();
        let mut running = descendants(spared);
        running.retain(|pid| !paused.0.contains(pid));
        if were_halted && running.is_empty() {
            return Ok(Some(paused));
        }
        if Instant::now() > deadline {
            return Ok(None);
        }
        for pid in running {
            match kill_process(pid, Signal::STOP) {
                Ok(()) => paused.0.push(pid),
                Err(Errno::SRCH) => {}
                Err(errno) => return Err(errno.into()),
            }
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// Reaps the children that have exited, except those in `spared`.
pub(crate) fn reap(spared: &[u32]) {
    for pid in list(spared) {
        // A listed child stays one until it is reaped.
        let _ = waitpid(Some(pid), WaitOptions::NOHANG);
    }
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
        let process = crate::protocol::describe_process(pid.as_raw_pid() as u32);
        crate::relay::complain(&format!("a process of the job ({process}) has not exited after SIGKILL"));
    }
}
