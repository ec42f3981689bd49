//! Reads ahead for a program that reads a file in small pieces.
//!
//! The position of the descriptor lags while the worker answers. That is why only *private* files are read ahead:
//! the process has opened them itself, and has not let any other have them.

#![allow(non_upper_case_globals)]

use std::collections::BTreeSet;
use std::os::fd::{BorrowedFd, RawFd};

use libc::{
    SYS_clone, SYS_close, SYS_close_range, SYS_dup2, SYS_dup3, SYS_fork, SYS_open, SYS_openat, SYS_read,
    SYS_sendmmsg, SYS_sendmsg, SYS_vfork,
};
use rustix::fs::{FileType, OFlags, SeekFrom};
use rustix::io::{FdFlags, Result};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use crate::cpu::Call;
use crate::memory;
use crate::report::OrFail;

/// A window has this many times what the program has read in a row, which also bounds the waste.
const GROWTH: usize = 3;
const WINDOW_BYTES_MAX: usize = 512 << 10;

/// The data that follows the position of a descriptor.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Window {
    file: RawFd,
    data: ByteBuf,
}

/// Reads of one descriptor with no other call of rank 0 between them.
#[derive(Clone, Copy, Debug)]
struct Streak {
    file: RawFd,
    bytes: usize,
    /// The size of the last read, if that should be followed by a window.
    step: Option<usize>,
}

#[derive(Debug, Default)]
pub(super) struct Scout {
    private: BTreeSet<RawFd>,
    streak: Option<Streak>,
}

#[allow(unsafe_code)]
fn borrow(file: RawFd) -> BorrowedFd<'static> {
    // SAFETY: a private descriptor is open, and only the calling thread could close it.
    unsafe { BorrowedFd::borrow_raw(file) }
}

impl Scout {
    pub(super) fn new(private: &[RawFd]) -> Self {
        Self { private: private.iter().copied().collect(), streak: None }
    }

    pub(super) fn private_files_after_exec(&self) -> Vec<RawFd> {
        let survives = |file: &RawFd| rustix::io::fcntl_getfd(borrow(*file)) == Ok(FdFlags::empty());
        self.private.iter().copied().filter(survives).collect()
    }

    /// Returns whether the call is a small read that continues a streak.
    pub(super) fn observe(&mut self, call: Call, result: Result<usize>) -> bool {
        let [first, second, third, ..] = call.arguments;
        let file = first as RawFd;
        let streak = self.streak.take().filter(|streak| streak.file == file);
        match (call.number, result) {
            (SYS_read, Ok(bytes @ 1..)) if bytes == third && self.private.contains(&file) => {
                let is_worthwhile = streak.is_some() && 2 * bytes <= WINDOW_BYTES_MAX;
                let before = streak.map_or(0, |streak| streak.bytes);
                self.streak =
                    Some(Streak { file, bytes: before + bytes, step: is_worthwhile.then_some(bytes) });
                return is_worthwhile;
            }
            (SYS_open | SYS_openat, Ok(opened)) => _ = self.private.insert(opened as RawFd),
            (SYS_dup2 | SYS_dup3, Ok(_)) if self.private.contains(&file) => {
                _ = self.private.insert(second as RawFd)
            }
            (SYS_dup2 | SYS_dup3, _) => _ = self.private.remove(&(second as RawFd)),
            (SYS_close, _) => _ = self.private.remove(&file),
            (SYS_close_range, _) => {
                self.private.retain(|it| !(first as u32..=second as u32).contains(&(*it as u32)))
            }
            (SYS_clone | SYS_fork | SYS_vfork | SYS_sendmsg | SYS_sendmmsg, _) => self.private.clear(),
            _ => {}
        }
        false
    }

    pub(super) fn read_ahead(&mut self) -> Option<Window> {
        let streak = self.streak.as_mut()?;
        let step = streak.step.take()?;
        let file = borrow(streak.file);
        let is_ordinary = FileType::from_raw_mode(rustix::fs::fstat(file).ok()?.st_mode).is_file()
            && !rustix::fs::fcntl_getfl(file).ok()?.contains(OFlags::DIRECT)
            && super::is_plain_file_system(file);
        if !is_ordinary {
            self.private.remove(&streak.file);
            return None;
        }
        let mut data = vec![0; (GROWTH * streak.bytes).min(WINDOW_BYTES_MAX) / step * step];
        let bytes = rustix::io::pread(file, &mut data, rustix::fs::tell(file).ok()?).ok()?;
        data.truncate(bytes);
        Some(Window { file: streak.file, data: ByteBuf::from(data) })
    }

    /// Moves the position to where the program is.
    pub(super) fn advance(&mut self, bytes: usize) {
        if bytes > 0 {
            let streak = self.streak.as_mut().expect("a window follows a read");
            rustix::fs::seek(borrow(streak.file), SeekFrom::Current(bytes as i64))
                .or_fail("advance in a file");
            streak.bytes += bytes;
        }
    }
}

/// A window in the worker.
#[derive(Debug, Default)]
pub(super) struct Buffer {
    window: Option<Window>,
    consumed: usize,
}

impl Buffer {
    pub(super) fn new(window: Option<Window>) -> Self {
        Self { window, consumed: 0 }
    }

    /// Only rank 0 says that a file has ended, or that a buffer is bad.
    pub(super) fn answer(&mut self, call: Call) -> Option<usize> {
        let [file, address, bytes, ..] = call.arguments;
        let window = self.window.as_ref().filter(|it| call.number == SYS_read && it.file == file as RawFd)?;
        memory::write(address, window.data[self.consumed..].get(..bytes)?).ok()?;
        self.consumed += bytes;
        Some(bytes)
    }

    pub(super) fn consumed_bytes(&self) -> usize {
        self.consumed
    }
}
