//! Brings the processes that are away back to rank 0 before the job ends, so that they can outlive it.
//!
//! The job has a pipe. Each process that is away has a description of its own for it, with a shared lock, and
//! gets a signal when the pipe is written. The job's first process writes to it before it exits, and then waits
//! until all those locks are gone.
//!
//! With `--hosts`, the pipe is the bell of the [roster](scifs_channel::roster). The signal then also says that a host
//! is leaving or gone.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use rustix::fs::{FlockOperation, flock};

use crate::cpu::{self, Call, F_SETSIG, KICK};
use crate::report::{self, Kept};
use crate::{job, procfs};

/// A process that has been stopped cannot return. Others need time for their memory.
const RETURN_TIMEOUT: Duration = Duration::from_secs(60);
const LOCK_INTERVAL: Duration = Duration::from_millis(2);

/// The bell may have rung before this process could hear it.
static IS_ROSTER_UNREAD: AtomicBool = AtomicBool::new(false);

/// A description of the job's pipe, through which a process keeps hosts from leaving.
#[derive(Debug)]
pub(crate) struct Anchor(Kept);

impl Anchor {
    pub(crate) fn new() -> io::Result<Self> {
        let pipe = File::options().read(true).write(true).open(procfs::link_to(job::pipe().as_raw_fd()))?;
        Ok(Self(Kept::new(&pipe)?))
    }

    /// Keeps a host in the job until [`Self::release`]. Returns false if it is too late for that.
    pub(crate) fn hold(&self, rank: usize) -> bool {
        let is_held = self.lock(rank, libc::F_RDLCK) && !job::presence(rank).is_given_up();
        if !is_held {
            self.release(rank);
        }
        is_held
    }

    pub(crate) fn release(&self, rank: usize) {
        self.lock(rank, libc::F_UNLCK);
    }

    fn lock(&self, rank: usize, kind: i32) -> bool {
        let mut lock = [kind as usize, rank, 1, 0];
        let arguments = [self.0.as_raw_fd() as usize, libc::F_OFD_SETLK as usize, lock.as_mut_ptr() as usize];
        job::roster().is_none() || Call::new(libc::SYS_fcntl, &arguments).make().is_ok()
    }
}

/// Keeps the job from ending, and a host from leaving, for as long as it exists.
#[derive(Debug)]
pub(crate) struct Pass {
    anchor: Anchor,
    rank: usize,
}

impl Pass {
    /// Fails if the job is ending, or the rank is leaving.
    pub(crate) fn take(rank: usize) -> io::Result<Self> {
        let anchor = Anchor::new()?;
        flock(&anchor.0, FlockOperation::NonBlockingLockShared)?;
        if anchor.hold(rank) { Ok(Self { anchor, rank }) } else { Err(io::ErrorKind::HostUnreachable.into()) }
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
        IS_ROSTER_UNREAD.fetch_or(job::presence(self.rank).is_given_up(), SeqCst);
    }

    /// The signal must not reach a new program, which has no handler for it at first.
    pub(crate) fn unsubscribe(&self) {
        // It cannot fail for an open descriptor.
        let _ = rustix::fs::fcntl_setfl(&self.anchor.0, rustix::fs::OFlags::empty());
    }

    pub(crate) fn descriptor(&self) -> RawFd {
        self.anchor.0.as_raw_fd()
    }

    /// Lets the job end although this process is away.
    pub(crate) fn waive(&self) {
        // It cannot fail for a descriptor that has the lock.
        let _ = flock(&self.anchor.0, FlockOperation::Unlock);
    }
}

/// Returns whether the bell has rung since the last call. One thread of the process learns that.
pub(crate) fn take_ring() -> bool {
    cpu::acknowledge_curfew() | (IS_ROSTER_UNREAD.load(SeqCst) && IS_ROSTER_UNREAD.swap(false, SeqCst))
}

pub(crate) fn has_begun() -> bool {
    job::table().is_ending.load(SeqCst)
}

/// Returns when no other process is away.
pub(crate) fn impose() {
    job::table().is_ending.store(true, SeqCst);
    // Nobody reads the pipe, but it has room for far more bytes than the hub writes.
    let _ = rustix::io::write(job::pipe(), &[0]);
    let mut deadline = Instant::now() + RETURN_TIMEOUT;
    while flock(job::pipe(), FlockOperation::NonBlockingLockExclusive).is_err() {
        if job::is_any_host_silent() {
            deadline = Instant::now() + RETURN_TIMEOUT;
        } else if Instant::now() > deadline {
            return report::say(
                "a background process has not returned from another rank, and is lost; wait for it before the \
                 job ends",
            );
        }
        std::thread::sleep(LOCK_INTERVAL);
    }
}
