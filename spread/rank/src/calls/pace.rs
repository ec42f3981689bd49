//! Keeps a large write from copying its data again and again.
//!
//! All data of a write is copied before the call. That is wasted if the kernel takes only a little, or if a
//! signal arrives meanwhile and the call starts over. With a profiler's timer, it would never finish.

use std::cell::Cell;

use rustix::io::Result;

use crate::cpu::{self, Call, RESTART};

/// A write of up to this size is copied without further thought, and a larger one in such steps.
pub(super) const STEP_BYTES: usize = 1 << 20;

/// A write, by its descriptor and its length.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Write {
    pub(super) file: usize,
    pub(super) bytes: usize,
}

thread_local! {
    /// The write that has last given way to one of the program's signals.
    static INTERRUPTED: Cell<Option<Write>> = const { Cell::new(None) };
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) enum Pace {
    #[default]
    Ordinary,
    /// Signals do not interrupt a write to a file, so one that arrives during the copy waits for its end.
    Uninterruptible,
    /// A signal ends the copy for a pipe or a socket. The repeated call then returns a short count, as it
    /// does in Linux when a signal arrives in the middle.
    Interruptible(Write),
}

impl Pace {
    /// Returns the pace of a write, and the number of bytes that the kernel is offered.
    pub(super) fn choose(write: Write, is_nonblocking: bool) -> (Self, usize) {
        if write.bytes <= STEP_BYTES {
            return (Self::Ordinary, write.bytes);
        }
        let Some(capacity) = capacity(write.file) else { return (Self::Uninterruptible, write.bytes) };
        let status = Call::new(libc::SYS_fcntl, &[write.file, libc::F_GETFL as usize]).make().unwrap_or(0);
        if INTERRUPTED.take() == Some(write) || is_nonblocking || status as i32 & libc::O_NONBLOCK != 0 {
            // A datagram that is cut to this length is still too long, and so is never sent in part.
            (Self::Ordinary, write.bytes.min(STEP_BYTES.max(2 * capacity)))
        } else {
            (Self::Interruptible(write), write.bytes)
        }
    }

    /// Fails if the copy should end for a signal.
    pub(super) fn give_way(self) -> Result<()> {
        if let Self::Interruptible(write) = self
            && cpu::caught().next().is_some()
        {
            INTERRUPTED.set(Some(write));
            return Err(RESTART);
        }
        Ok(())
    }

    pub(super) fn make(self, call: Call) -> Result<usize> {
        match (self, call.make_interruptibly()) {
            (Self::Uninterruptible, Err(RESTART)) => call.make(),
            (_, Err(RESTART)) => self.give_way().and(Err(RESTART)),
            (_, result) => result,
        }
    }
}

/// Returns how much the kernel buffers for a pipe or a socket, or `None` for any other file.
fn capacity(file: usize) -> Option<usize> {
    let mut bytes = 0_u32;
    let mut length = size_of::<u32>() as u32;
    let level = libc::SOL_SOCKET as usize;
    let option = libc::SO_SNDBUF as usize;
    let arguments = [file, level, option, &raw mut bytes as usize, &raw mut length as usize];
    if Call::new(libc::SYS_getsockopt, &arguments).make().is_ok() {
        return Some(bytes as usize);
    }
    Call::new(libc::SYS_fcntl, &[file, libc::F_GETPIPE_SZ as usize]).make().ok()
}
