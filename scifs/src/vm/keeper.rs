//! What is left of a node when its daemon has ended, however that happened: a small process that has a copy of every userfaultfd and of
//! every memory file that programs share.
//!
//! Without it the kernel would let go of the programs' mappings, and what isn't mapped would read as zeros. So it takes all pages away
//! and answers every fault with SIGBUS, until the last of these programs has ended. While the daemon lives it only holds on to what
//! it is given.

mod holding;

use std::collections::VecDeque;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::process::Child;

use parking_lot::Mutex;
use rustix::io::Errno;
use scifs_client::packets;

use crate::tools::start_companion;

pub use holding::run;

/// The subcommand that this program is started again with.
pub const COMMAND: &str = "keeper";

/// What the keeper is told, as the first byte of a packet; a number of 8 bytes follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Told {
    /// A process, with its userfaultfd.
    Process,
    ProcessGone,
    /// A memory file, by its inode.
    File,
    FileGone,
}

pub(super) const PACKET_BYTES: usize = 9;

impl Told {
    const ALL: [Self; 4] = [Self::Process, Self::ProcessGone, Self::File, Self::FileGone];

    fn to_bytes(self, number: u64) -> [u8; PACKET_BYTES] {
        let mut bytes = [0; PACKET_BYTES];
        let (kind, rest) = bytes.split_at_mut(1);
        kind.fill(self as u8);
        rest.copy_from_slice(&number.to_ne_bytes());
        bytes
    }

    fn from_bytes(bytes: &[u8]) -> Option<(Self, u64)> {
        let (kind, number) = bytes.split_first()?;
        let told = Self::ALL.into_iter().find(|told| *told as u8 == *kind)?;
        Some((told, u64::from_ne_bytes(number.try_into().ok()?)))
    }
}

struct Started {
    socket: OwnedFd,
    /// What it had no time to hear yet, in order.
    unheard: VecDeque<(Told, u64, Option<OwnedFd>)>,
    /// It ends after the daemon, unless somebody kills it.
    child: Child,
}

/// The daemon's end. The keeper is started when it is needed for the first time.
#[derive(Default)]
pub(super) struct Keeper(Mutex<Option<Started>>);

impl Keeper {
    /// Whether there is one, by now.
    pub(super) fn start(&self) -> Result<(), Errno> {
        let mut started = self.0.lock();
        if started.is_none() {
            *started = Some(start()?);
        }
        Ok(())
    }

    /// Never waits. Before the first `start` there is nobody to tell.
    pub(super) fn tell(&self, told: Told, number: u64, file: Option<BorrowedFd<'_>>) -> Result<(), Errno> {
        let mut started = self.0.lock();
        let Some(started) = &mut *started else { return Ok(()) };
        started.tell_unheard()?;
        if started.unheard.is_empty() {
            match send(&started.socket, told, number, file) {
                Err(Errno::AGAIN) => {}
                result => return result,
            }
        }
        // It has a lot to read.
        let file = file.map(|file| file.try_clone_to_owned()).transpose();
        let file = file.map_err(|error| Errno::from_io_error(&error).unwrap_or(Errno::IO))?;
        started.unheard.push_back((told, number, file));
        Ok(())
    }

    /// True once for each that has ended.
    pub(super) fn has_died(&self) -> bool {
        let ended = |started: &mut Started| started.child.try_wait().is_ok_and(|status| status.is_some());
        self.0.lock().take_if(ended).is_some()
    }

    /// Tells what the keeper had no time for.
    pub(super) fn go_on(&self) -> Result<(), Errno> {
        self.0.lock().as_mut().map_or(Ok(()), Started::tell_unheard)
    }
}

impl Started {
    fn tell_unheard(&mut self) -> Result<(), Errno> {
        while let Some((told, number, file)) = self.unheard.front() {
            match send(&self.socket, *told, *number, file.as_ref().map(AsFd::as_fd)) {
                Err(Errno::AGAIN) => return Ok(()),
                Err(error) => return Err(error),
                Ok(()) => drop(self.unheard.pop_front()),
            }
        }
        Ok(())
    }
}

fn send(to: &OwnedFd, told: Told, number: u64, file: Option<BorrowedFd<'_>>) -> Result<(), Errno> {
    packets::send(to.as_fd(), &told.to_bytes(number), file, false)
}

fn start() -> Result<Started, Errno> {
    match start_companion(&[COMMAND.into()]) {
        Ok((socket, child)) => Ok(Started { socket, unheard: VecDeque::new(), child }),
        Err(error) => {
            tracing::error!(%error, "cannot start the process that guards programs against the daemon's death");
            Err(Errno::from_io_error(&error).unwrap_or(Errno::AGAIN))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_told_is_understood_and_nothing_else() {
        for told in Told::ALL {
            assert_eq!(Told::from_bytes(&told.to_bytes(77)), Some((told, 77)));
        }
        assert_eq!(Told::from_bytes(&[9; PACKET_BYTES]), None);
        assert_eq!(Told::from_bytes(&[0; 3]), None);
    }
}
