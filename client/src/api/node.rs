//! Queries the local node's identity and statistics.

use std::os::fd::BorrowedFd;

use nix::sys::statfs::{FUSE_SUPER_MAGIC, fstatfs};
use rustix::io::Errno;
use scifs_abi::{self as abi, Info};

use crate::error::Error;
use crate::process::{self, default_mount};
use crate::sys;

/// Returns the statistics of the default mount's node.
pub fn info() -> Result<Info, Error> {
    info_of(default_mount::open(process::current())?.get())
}

/// Returns whether a file or directory is on a SciFS mount.
pub fn is_on_mount(file: BorrowedFd<'_>) -> bool {
    let is_fuse = fstatfs(file).is_ok_and(|stat| stat.filesystem_type() == FUSE_SUPER_MAGIC);
    is_fuse && !matches!(sys::ioctl::info(file), Err(Errno::NOTTY | Errno::NOSYS | Errno::INVAL))
}

/// Returns the ID of the node whose mount has this file.
pub fn node_of(file: BorrowedFd<'_>) -> Result<u32, Error> {
    info_of(Ok(file)).map(|info| info.node)
}

pub(super) fn info_of(file: Result<BorrowedFd<'_>, Errno>) -> Result<Info, Error> {
    let reply = file.and_then(sys::ioctl::info).map_err(|errno| match errno {
        Errno::NOTTY | Errno::NOSYS => Error::NotOffered { what: "statistics" },
        errno => Error::Node { what: "reading node statistics", errno },
    })?;
    let info = reply.data;
    if info.version == abi::VERSION { Ok(info) } else { Err(Error::Version) }
}
