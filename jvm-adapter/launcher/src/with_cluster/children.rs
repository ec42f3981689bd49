//! Adopts, reaps and kills the processes that a command leaves behind.

use std::fs;
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, set_child_subreaper, waitpid};
use scifs_command::CliError;

const POLL_INTERVAL: Duration = Duration::from_millis(2);
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

/// Makes this process the parent of every descendant whose own parent exits.
pub(super) fn adopt_orphans() -> Result<(), CliError> {
    set_child_subreaper(Some(getpid())).map_err(|errno| CliError::Signals(errno.into()))
}

/// Lists the children of this process, including zombies, except those in `spared`.
fn list(spared: &[u32]) -> Vec<Pid> {
    let child = |entry: fs::DirEntry| {
        let pid: u32 = entry.file_name().to_str()?.parse().ok()?;
        let stat = fs::read(entry.path().join("stat")).ok()?;
        // The command name, which may contain anything, is followed by the state and the parent.
        let fields = stat.rsplit(|byte| *byte == b')').next()?;
        let parent: u32 = str::from_utf8(fields).ok()?.split_whitespace().nth(1)?.parse().ok()?;
        if parent == std::process::id() && !spared.contains(&pid) { Pid::from_raw(pid as i32) } else { None }
    };
    fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(child).collect()
}

/// Reaps the children that have exited, except those in `spared`.
pub(super) fn reap(spared: &[u32]) {
    for pid in list(spared) {
        // A listed child stays one until it is reaped.
        let _ = waitpid(Some(pid), WaitOptions::NOHANG);
    }
}

/// Kills all descendants except those of `spared`. Returns the children that remain after `timeout`.
pub(super) fn kill(spared: &[u32], timeout: Duration) -> Vec<Pid> {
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
pub(super) fn kill_all() {
    for pid in kill(&[], EXIT_TIMEOUT) {
        let process = crate::protocol::describe_process(pid.as_raw_pid() as u32);
        super::complain(&format!("a process of the job ({process}) has not exited after SIGKILL"));
    }
}
