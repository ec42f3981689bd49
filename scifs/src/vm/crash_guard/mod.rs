//! The crash guard: a small process that holds a duplicate of every userfaultfd and shared memfd.
//!
//! Without it, the daemon's exit would release the userfaultfds, and missing pages would silently read as
//! zeros. Instead the guard discards all pages and answers every fault with SIGBUS until the last attached
//! process exits. It is idle while the daemon runs. This file is the daemon's side.

mod companion;

use std::collections::VecDeque;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::process::Child;

use parking_lot::Mutex;
use rustix::io::Errno;
use scifs_abi::packets;
use scifs_control::tools::start_companion;

pub use companion::run;

/// The hidden `scifs` subcommand that runs the guard.
pub const COMMAND: &str = "keeper";

/// The first byte of a packet to the guard. An 8-byte process ID or inode number follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Update {
    /// Carries the process's userfaultfd.
    AddProcess,
    RemoveProcess,
    /// Carries the file's memfd.
    AddFile,
    RemoveFile,
}

pub(super) const PACKET_BYTES: usize = 9;

impl Update {
    const ALL: [Self; 4] = [Self::AddProcess, Self::RemoveProcess, Self::AddFile, Self::RemoveFile];

    fn to_bytes(self, id: u64) -> [u8; PACKET_BYTES] {
        let mut bytes = [0; PACKET_BYTES];
        let (kind, rest) = bytes.split_at_mut(1);
        kind.fill(self as u8);
        rest.copy_from_slice(&id.to_ne_bytes());
        bytes
    }

    fn from_bytes(bytes: &[u8]) -> Option<(Self, u64)> {
        let (kind, id) = bytes.split_first()?;
        let update = Self::ALL.into_iter().find(|update| *update as u8 == *kind)?;
        Some((update, u64::from_ne_bytes(id.try_into().ok()?)))
    }
}

struct Running {
    socket: OwnedFd,
    /// Updates that did not fit into the socket buffer, oldest first.
    backlog: VecDeque<(Update, u64, Option<OwnedFd>)>,
    /// Outlives the daemon unless it is killed.
    child: Child,
}

/// The daemon's handle to the guard process, which is started on first use.
#[derive(Default)]
pub(super) struct CrashGuard(Mutex<Option<Running>>);

impl CrashGuard {
    /// Starts the guard unless it is already running.
    pub(super) fn start(&self) -> Result<(), Errno> {
        let mut running = self.0.lock();
        if running.is_none() {
            *running = Some(start()?);
        }
        Ok(())
    }

    /// Sends or queues an update without blocking. Does nothing if the guard is not running.
    pub(super) fn update(&self, update: Update, id: u64, file: Option<BorrowedFd<'_>>) -> Result<(), Errno> {
        let mut running = self.0.lock();
        let Some(running) = &mut *running else { return Ok(()) };
        running.flush()?;
        if running.backlog.is_empty() {
            match send(&running.socket, update, id, file) {
                Err(Errno::AGAIN) => {}
                result => return result,
            }
        }
        // The socket buffer is full.
        let file = file.map(|file| file.try_clone_to_owned()).transpose();
        let file = file.map_err(|error| Errno::from_io_error(&error).unwrap_or(Errno::IO))?;
        running.backlog.push_back((update, id, file));
        Ok(())
    }

    /// Reaps the guard if it has exited. Returns true once per exit.
    pub(super) fn has_died(&self) -> bool {
        let exited = |running: &mut Running| running.child.try_wait().is_ok_and(|status| status.is_some());
        self.0.lock().take_if(exited).is_some()
    }

    /// Sends as much of the backlog as the socket accepts.
    pub(super) fn flush(&self) -> Result<(), Errno> {
        self.0.lock().as_mut().map_or(Ok(()), Running::flush)
    }
}

impl Running {
    fn flush(&mut self) -> Result<(), Errno> {
        while let Some((update, id, file)) = self.backlog.front() {
            match send(&self.socket, *update, *id, file.as_ref().map(AsFd::as_fd)) {
                Err(Errno::AGAIN) => return Ok(()),
                Err(error) => return Err(error),
                Ok(()) => drop(self.backlog.pop_front()),
            }
        }
        Ok(())
    }
}

fn send(to: &OwnedFd, update: Update, id: u64, file: Option<BorrowedFd<'_>>) -> Result<(), Errno> {
    packets::send(to.as_fd(), &update.to_bytes(id), file, false)
}

fn start() -> Result<Running, Errno> {
    match start_companion(&[COMMAND.into()]) {
        Ok((socket, child)) => Ok(Running { socket, backlog: VecDeque::new(), child }),
        Err(error) => {
            tracing::error!(%error, "failed to start the crash guard");
            Err(Errno::from_io_error(&error).unwrap_or(Errno::AGAIN))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn updates_round_trip_and_malformed_packets_are_rejected() {
        for update in Update::ALL {
            assert_eq!(Update::from_bytes(&update.to_bytes(77)), Some((update, 77)));
        }
        assert_eq!(Update::from_bytes(&[9; PACKET_BYTES]), None);
        assert_eq!(Update::from_bytes(&[0; 3]), None);
    }
}
