//! Brings the processes that are away back to rank 0 before the job ends, so that they can outlive it.
//!
//! The job has a pipe. Each process that is away has a description of its own for it, with a shared lock, and
//! gets a signal when the pipe is written. The job's first process writes to it before it exits, and then waits
//! until all those locks are gone.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use rustix::fs::{FlockOperation, flock};

use crate::cpu::{Call, F_SETSIG, KICK};
use crate::{job, procfs, report};

/// A process that has been stopped cannot return. Others need time for their memory.
const RETURN_TIMEOUT: Duration = Duration::from_secs(60);
const LOCK_INTERVAL: Duration = Duration::from_millis(2);

/// Keeps the job from ending for as long as it exists.
#[derive(Debug)]
pub(crate) struct Pass(OwnedFd);

impl Pass {
    pub(crate) fn take() -> io::Result<Self> {
        let pipe = File::options().read(true).write(true).open(procfs::link_to(job::pipe().as_raw_fd()))?;
        let pass = Self(report::try_keep(&pipe)?);
        flock(&pass.0, FlockOperation::NonBlockingLockShared)?;
        Ok(pass)
    }

    /// Has the calling process interrupted when the curfew begins. It must look at [`has_begun`] afterwards.
    pub(crate) fn subscribe(&self) {
        let settings =
            [(libc::F_SETOWN, std::process::id() as i32), (F_SETSIG, KICK), (libc::F_SETFL, libc::O_ASYNC)];
        for (command, value) in settings {
            // Without the signal, the process still returns when it next runs.
            let _ =
                Call::new(libc::SYS_fcntl, &[self.descriptor() as usize, command as usize, value as usize])
                    .make();
        }
    }

    /// The signal must not reach a new program, which has no handler for it at first.
    pub(crate) fn unsubscribe(&self) {
        // It cannot fail for an open descriptor.
        let _ = rustix::fs::fcntl_setfl(&self.0, rustix::fs::OFlags::empty());
    }

    pub(crate) fn descriptor(&self) -> RawFd {
        self.0.as_raw_fd()
    }

    /// Lets the job end although this process is away.
    pub(crate) fn waive(&self) {
        // It cannot fail for a descriptor that has the lock.
        let _ = flock(&self.0, FlockOperation::Unlock);
    }
}

impl Drop for Pass {
    fn drop(&mut self) {
        report::forget(&self.0);
    }
}

pub(crate) fn has_begun() -> bool {
    job::table().is_ending.load(SeqCst)
}

/// Returns when no other process is away.
pub(crate) fn impose() {
    job::table().is_ending.store(true, SeqCst);
    // Nobody reads the pipe, and this is its first byte.
    let _ = rustix::io::write(job::pipe(), &[0]);
    let deadline = Instant::now() + RETURN_TIMEOUT;
    while flock(job::pipe(), FlockOperation::NonBlockingLockExclusive).is_err() {
        if Instant::now() > deadline {
            return report::say(
                "a background process has not returned from another rank, and is lost; wait for it before the \
                 job ends",
            );
        }
        std::thread::sleep(LOCK_INTERVAL);
    }
}
