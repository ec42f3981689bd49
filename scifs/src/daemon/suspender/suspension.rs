//! Keeps all threads of a process from running.
//!
//! A ptrace stop is invisible to the parent and to job control, SIGCONT does not end it, and the kernel ends
//! it when the tracing thread exits, even if the guard is killed. SIGSTOP is the fallback if ptrace is
//! denied.

use std::collections::HashSet;
use std::io;
use std::thread::JoinHandle;

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};
use nix::errno::Errno;
use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};

use super::{SCAN_INTERVAL, pids_in};
use crate::fuse::state_of;

/// Resumes the process when dropped.
pub(super) struct Suspension(Option<(Sender<()>, JoinHandle<()>)>);

impl Suspension {
    pub(super) fn start(process: Pid) -> io::Result<Self> {
        let (resume, resumed) = bounded(0);
        let tracer =
            std::thread::Builder::new().name("tracer".into()).spawn(move || hold(process, &resumed))?;
        Ok(Self(Some((resume, tracer))))
    }
}

impl Drop for Suspension {
    fn drop(&mut self) {
        if let Some((resume, tracer)) = self.0.take() {
            drop(resume);
            // The guard must not exit before SIGCONT is sent. It has no log to report a panic to.
            let _ = tracer.join();
        }
    }
}

fn hold(process: Pid, resumed: &Receiver<()>) {
    let mut traced = HashSet::new();
    let mut has_signaled = false;
    loop {
        for thread in pids_in(&format!("/proc/{process}/task")) {
            match state_of(thread) {
                // The parent of a killed process sees it exit only after the tracer has.
                Some(b'Z') => _ = waitpid(Some(thread), WaitOptions::NOHANG),
                Some(state) if !traced.contains(&thread) => match trace_and_stop(thread) {
                    Ok(()) => _ = traced.insert(thread),
                    Err(Errno::ESRCH) => {}
                    // A process that the user has stopped must stay stopped afterwards.
                    Err(_) if matches!(state, b'T' | b't') => {}
                    Err(_) => has_signaled |= kill_process(process, Signal::STOP).is_ok(),
                },
                _ => {}
            }
        }
        if resumed.recv_timeout(SCAN_INTERVAL) != Err(RecvTimeoutError::Timeout) {
            break;
        }
    }
    if has_signaled {
        // The process may have been killed.
        let _ = kill_process(process, Signal::CONT);
    }
}

/// Stops a thread before it next executes user code, until the calling thread exits.
#[allow(unsafe_code)]
fn trace_and_stop(thread: Pid) -> Result<(), Errno> {
    for request in [libc::PTRACE_SEIZE, libc::PTRACE_INTERRUPT] {
        // SAFETY: neither request accesses memory.
        Errno::result(unsafe { libc::ptrace(request, thread.as_raw_pid(), 0_usize, 0_usize) })?;
    }
    Ok(())
}
