//! Safe wrappers for the system calls that neither rustix nor nix provides.
#![allow(unsafe_code)]

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, FromRawFd};

use nix::errno::Errno;
use nix::libc;

/// A `struct file_handle` as produced by the kernel's `fuse_encode_fh`.
#[repr(C)]
struct InodeHandle {
    handle_bytes: libc::c_uint,
    handle_type: libc::c_int,
    /// The high and low halves of the inode number, then the generation.
    data: [u32; 3],
}

const FILEID_INO64_GEN: libc::c_int = 0x81;

/// Opens an inode read-only, by number, on the file system that contains `mount`. The inode must be in the
/// kernel's inode cache.
pub(super) fn open_inode(mount: impl AsFd, inode: u64) -> io::Result<File> {
    let data = [(inode >> 32) as u32, inode as u32, 0];
    let mut handle =
        InodeHandle { handle_bytes: size_of_val(&data) as u32, handle_type: FILEID_INO64_GEN, data };
    let flags = libc::O_RDONLY | libc::O_CLOEXEC;
    // SAFETY: the kernel reads a `file_handle` header followed by `handle_bytes` bytes, all within `handle`.
    let result =
        unsafe { libc::open_by_handle_at(mount.as_fd().as_raw_fd(), (&raw mut handle).cast(), flags) };
    let fd = Errno::result(result)?;
    // SAFETY: `fd` was just opened and has no other owner.
    Ok(unsafe { File::from_raw_fd(fd) })
}

/// Writes back the dirty pages of a file. Unlike fsync(2), this does not lock the inode or send FSYNC.
pub(super) fn sync_file_range(file: impl AsFd) -> io::Result<()> {
    let flags =
        libc::SYNC_FILE_RANGE_WAIT_BEFORE | libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    // SAFETY: the call takes no pointers. A length of 0 extends to the end of the file.
    Errno::result(unsafe { libc::sync_file_range(file.as_fd().as_raw_fd(), 0, 0, flags) })?;
    Ok(())
}
