//! Suspends the processes that map a node's pages while its daemon is stopped beyond the end of its lease.
//!
//! A running daemon revokes all mappings when its lease expires. A stopped one cannot, so it continually
//! sends a deadline to the mount guard, which enforces it.
//!
//! The guard suspends processes because it cannot unmap their pages. Invalidating the page cache blocks at
//! the first dirty page until the daemon accepts the writeback, and punching the memfd removes the only copy
//! of a frame. Suspension touches no data, and its cost does not depend on how much is mapped.

mod heartbeat;
mod mappers;
mod suspension;

use std::fmt;
use std::os::fd::BorrowedFd;
use std::time::Duration;

use rustix::process::Pid;
use scifs_abi::packets;
use scios::{Nanos, failpoint};

pub use self::heartbeat::start_heartbeat;
use self::mappers::Mappers;
use crate::fuse::cache::Purger;

/// How often the guard looks for new processes and threads while it suspends them.
const SCAN_INTERVAL: Duration = Duration::from_millis(20);

/// The guard's side: receives deadlines, and suspends the processes once the latest has passed. Dropping it
/// resumes them.
pub struct Suspender {
    daemon: Pid,
    /// The minor device number of the mount.
    minor: u32,
    deadline: Nanos,
    mappers: Option<Mappers>,
    purger: Purger,
}

impl Suspender {
    pub fn new(daemon: Pid, minor: u32, purger: Purger) -> Self {
        if let Some(failpoint) = failpoint::Directory::get() {
            failpoint.use_clock_of(daemon.as_raw_pid().cast_unsigned());
        }
        Self { daemon, minor, deadline: Nanos::MAX, mappers: None, purger }
    }

    /// Enforces the latest deadline on `socket`, and returns the time until the next call is due.
    pub fn poll(&mut self, socket: BorrowedFd<'_>) -> Duration {
        // Read the clock first, so that a delay in the guard is not blamed on the daemon.
        let now = Nanos::monotonic();
        let mut bytes = [0; 8];
        while let Ok((8, _)) = packets::receive(socket, &mut bytes, false) {
            self.deadline = Nanos(u64::from_ne_bytes(bytes));
        }
        if now < self.deadline {
            failpoint::set_processes_running(true);
            self.mappers = None;
            return self.deadline.since(now).min(heartbeat::INTERVAL_MAX);
        }
        if self.mappers.is_none() {
            self.purger.drop_attributes();
        }
        let mappers = self.mappers.get_or_insert_with(|| Mappers::new(self.daemon, self.minor));
        mappers.suspend();
        if mappers.are_all_known() {
            failpoint::set_processes_running(false);
        }
        SCAN_INTERVAL
    }
}

impl fmt::Debug for Suspender {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Suspender").field("deadline", &self.deadline).finish_non_exhaustive()
    }
}

/// Lists the processes or threads in a directory of `/proc`.
fn pids_in(directory: &str) -> impl Iterator<Item = Pid> + use<> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?))
}
