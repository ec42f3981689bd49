//! Signals and waits for processes that are not children of this one.

use std::time::{Duration, Instant};

use procfs::FromRead;
use procfs::process::Stat;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, kill_process, pidfd_open};

/// Identifies a process by PID and start time, to guard against PID reuse.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Process {
    pid: u32,
    /// The start time in clock ticks since boot.
    started_ticks: u64,
}

impl Process {
    /// Looks up a live process. Zombies count as exited.
    pub fn from_pid(pid: u32) -> Option<Self> {
        let stat = Stat::from_file(format!("/proc/{pid}/stat")).ok()?;
        if matches!(stat.state, 'Z' | 'X') { None } else { Some(Self { pid, started_ticks: stat.starttime }) }
    }

    pub fn pid(self) -> u32 {
        self.pid
    }

    pub fn is_running(self) -> bool {
        Self::from_pid(self.pid) == Some(self)
    }

    pub fn children(self) -> Vec<Self> {
        let stats =
            procfs::process::all_processes().into_iter().flatten().filter_map(|it| it.ok()?.stat().ok());
        let children = stats.filter(|stat| stat.ppid.cast_unsigned() == self.pid);
        children.map(|stat| Self { pid: stat.pid.cast_unsigned(), started_ticks: stat.starttime }).collect()
    }

    /// Waits for the process to exit. Returns `false` on timeout.
    pub fn wait(self, timeout: Duration) -> bool {
        let deadline = Instant::now() + timeout;
        let Some(pid) = self.typed_pid() else { return true };
        let Ok(pidfd) = pidfd_open(pid, PidfdFlags::empty()) else { return !self.is_running() };
        loop {
            if !self.is_running() {
                return true;
            }
            let remaining = deadline.saturating_duration_since(Instant::now());
            let remaining =
                Timespec { tv_sec: remaining.as_secs() as i64, tv_nsec: i64::from(remaining.subsec_nanos()) };
            match poll(&mut [PollFd::new(&pidfd, PollFlags::IN)], Some(&remaining)) {
                Ok(0) => return false,
                Ok(_) => return true,
                Err(Errno::INTR) => {}
                Err(_) => return !self.is_running(),
            }
        }
    }

    /// Sends a signal if the process is still running.
    pub fn signal(self, signal: Signal) {
        if let Some(pid) = self.typed_pid()
            && self.is_running()
        {
            // The process may have exited since the check.
            let _ = kill_process(pid, signal);
        }
    }

    fn typed_pid(self) -> Option<Pid> {
        i32::try_from(self.pid).ok().and_then(Pid::from_raw)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::{Command, Stdio};

    #[test]
    fn waits_for_exit_and_detects_pid_reuse() {
        let mut child = Command::new("cat").stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
        let process = Process::from_pid(child.id()).unwrap();
        assert!(process.is_running() && !process.wait(Duration::ZERO));
        let other = Process { started_ticks: process.started_ticks + 1, ..process };
        assert!(!other.is_running() && other.wait(Duration::ZERO));
        process.signal(Signal::TERM);
        assert!(process.wait(Duration::from_secs(60)), "a zombie counts as exited");
        child.wait().unwrap();
        assert_eq!(Process::from_pid(child.id()), None);
    }
}
