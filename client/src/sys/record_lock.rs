//! Open file description locks (`F_OFD_SETLK`), which unlike POSIX record locks also exclude other threads.

use std::os::fd::BorrowedFd;

use nix::fcntl::{FcntlArg, fcntl};
use rustix::io::Errno;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Read,
    Write,
    Unlock,
}

/// Locks or unlocks a byte range, blocking if `wait` is set.
pub fn set_lock(
    file: BorrowedFd<'_>,
    kind: Kind,
    offset: u64,
    length: usize,
    wait: bool,
) -> Result<(), Errno> {
    let (Ok(start), Ok(length)) = (i64::try_from(offset), i64::try_from(length)) else {
        return Err(Errno::OVERFLOW);
    };
    let kind = match kind {
        Kind::Read => libc::F_RDLCK,
        Kind::Write => libc::F_WRLCK,
        Kind::Unlock => libc::F_UNLCK,
    };
    let lock = libc::flock {
        l_type: kind as libc::c_short,
        l_whence: libc::SEEK_SET as libc::c_short,
        l_start: start,
        l_len: length,
        l_pid: 0,
    };
    let command = if wait { FcntlArg::F_OFD_SETLKW(&lock) } else { FcntlArg::F_OFD_SETLK(&lock) };
    fcntl(file, command).map(drop).map_err(super::from_nix)
}
