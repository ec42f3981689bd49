//! Safe wrappers for the system calls that neither rustix nor nix provides.
#![allow(unsafe_code)]

use std::io;
use std::os::fd::{AsFd, AsRawFd};

use nix::errno::Errno;
use nix::libc;

/// Writes back the dirty pages of a file. Unlike fsync(2), this does not lock the inode or send FSYNC.
pub(super) fn sync_file_range(file: impl AsFd) -> io::Result<()> {
    let flags =
        libc::SYNC_FILE_RANGE_WAIT_BEFORE | libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    // SAFETY: the call takes no pointers. A length of 0 extends to the end of the file.
    Errno::result(unsafe { libc::sync_file_range(file.as_fd().as_raw_fd(), 0, 0, flags) })?;
    Ok(())
}
