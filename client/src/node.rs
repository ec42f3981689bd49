//! Queries the local node's identity and statistics.

use std::os::fd::BorrowedFd;

use nix::sys::statfs::{FUSE_SUPER_MAGIC, fstatfs};
use rustix::io::Errno;

use crate::abi::{self, Info};
use crate::error::Error;
use crate::{mount, sys};

/// Returns the statistics of the default mount's node.
pub fn info() -> Result<Info, Error> {
    info_of(mount::default_mount()?.get())
}

/// Returns whether a file or directory is on a SciFS mount.
pub fn is_on_mount(file: BorrowedFd<'_>) -> bool {
    let is_fuse = fstatfs(file).is_ok_and(|stat| stat.filesystem_type() == FUSE_SUPER_MAGIC);
    is_fuse && !matches!(sys::ioctl::info(file), Err(Errno::NOTTY | Errno::NOSYS | Errno::INVAL))
}

pub(crate) fn info_of(file: Result<BorrowedFd<'_>, Errno>) -> Result<Info, Error> {
    let (_, reply) = file.and_then(sys::ioctl::info).map_err(|errno| match errno {
        Errno::NOTTY | Errno::NOSYS => Error::NotOffered { what: "statistics" },
        errno => Error::Node { what: "reading node statistics", errno },
    })?;
    let info = Info::from_bytes(&reply).map_err(|_| Error::Version)?;
    if info.version == abi::VERSION { Ok(info) } else { Err(Error::Version) }
}
