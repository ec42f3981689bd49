//! The *roster* of a job with `--hosts`, through which the hub tells the processes of rank 0 about the other hosts.
//!
//! It is a file with a byte for each rank. Beside it lies the *bell*, a FIFO that nobody reads. The hub writes to
//! it when a host is leaving or gone, so a process can have the kernel signal it then.
//!
//! Whatever runs on a rank holds a read lock on that rank's byte of the bell. It takes the lock first, and then
//! checks the roster. The hub does the reverse, so nothing is left on a leaving host once it has the write lock.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

/// The names of both files in the runtime directory of rank 0.
pub const ROSTER_FILE: &str = "roster";
pub const BELL_FILE: &str = "bell";

/// Rank 0 is always present, so its byte is free for [`Roster::declare_hosts_dispensable`].
const DECLARATION_OFFSET: u64 = 0;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    Present,
    /// The host has not been heard from for some seconds, and may come back.
    Silent,
    /// All that runs there must return.
    Leaving,
    /// It has left or is lost, for good.
    Gone,
}

impl Presence {
    const ALL: [Self; 4] = [Self::Present, Self::Silent, Self::Leaving, Self::Gone];

    /// Returns whether the job can no longer count on the host.
    pub fn is_given_up(self) -> bool {
        matches!(self, Self::Leaving | Self::Gone)
    }
}

#[derive(Debug)]
pub struct Roster(pub File);

impl Roster {
    pub fn presence(&self, rank: usize) -> Presence {
        if rank == 0 { Presence::Present } else { Presence::ALL[usize::from(self.byte(rank as u64))] }
    }

    pub fn is_any_host_silent(&self) -> bool {
        self.has(Presence::Silent)
    }

    pub fn is_any_host_gone(&self) -> bool {
        self.has(Presence::Gone)
    }

    fn has(&self, presence: Presence) -> bool {
        let ranks = self.0.metadata().map_or(0, |metadata| metadata.len() as usize);
        (0..ranks).any(|rank| self.presence(rank) == presence)
    }

    pub fn set_presence(&self, rank: usize, presence: Presence) -> io::Result<()> {
        self.0.write_all_at(&[presence as u8], rank as u64)
    }

    /// Says that the program has started, and can continue without other hosts.
    pub fn declare_hosts_dispensable(&self) -> io::Result<()> {
        self.0.write_all_at(&[1], DECLARATION_OFFSET)
    }

    pub fn are_hosts_dispensable(&self) -> bool {
        self.byte(DECLARATION_OFFSET) != 0
    }

    fn byte(&self, offset: u64) -> u8 {
        let mut byte = [0];
        // The hub has written all bytes, so they are in memory.
        self.0.read_exact_at(&mut byte, offset).map_or(0, |()| byte[0])
    }
}
