//! File descriptors that tolerate being closed by the application.
//!
//! Daemons often close all unknown descriptors, and the numbers are then reused. The device and inode are
//! checked before each use, so that the library never locks or closes an unrelated file.

use std::os::fd::{AsFd, AsRawFd, BorrowedFd, IntoRawFd, OwnedFd, RawFd};

use rustix::fs::{AtFlags, StatxFlags};
use rustix::io::Errno;
use rustix::process::{Resource, getrlimit};
use scifs_abi::INODE_BITS;

const HIGH_NUMBER_MIN: RawFd = 900;

/// Renumbers a descriptor if possible, since applications may rely on low numbers.
pub(crate) fn move_to_high_number(file: OwnedFd) -> OwnedFd {
    duplicate_at_high_number(file.as_fd()).unwrap_or(file)
}

/// Returns a duplicate from 900 on, or else in the upper half of the numbers that `RLIMIT_NOFILE` allows.
pub fn duplicate_at_high_number(file: BorrowedFd<'_>) -> Result<OwnedFd, Errno> {
    rustix::io::fcntl_dupfd_cloexec(file, HIGH_NUMBER_MIN).or_else(|_| {
        let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX).min(HIGH_NUMBER_MIN as u64);
        rustix::io::fcntl_dupfd_cloexec(file, (limit / 2) as RawFd)
    })
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Identity {
    pub(crate) device: u64,
    pub(crate) inode: u64,
}

impl Identity {
    /// Reads the cached attributes, which avoids a FUSE request.
    pub(crate) fn of(file: BorrowedFd<'_>) -> Result<Self, Errno> {
        let flags = AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC;
        let stat = rustix::fs::statx(file, c"", flags, StatxFlags::INO)?;
        let device = rustix::fs::makedev(stat.stx_dev_major, stat.stx_dev_minor);
        Ok(Self { device, inode: stat.stx_ino % (1 << INODE_BITS) })
    }
}

#[derive(Debug)]
pub(crate) struct Descriptor {
    /// `None` only during drop.
    file: Option<OwnedFd>,
    identity: Identity,
}

impl Descriptor {
    pub(crate) fn new(file: OwnedFd) -> Result<Self, Errno> {
        let identity = Identity::of(file.as_fd())?;
        Ok(Self { file: Some(file), identity })
    }

    /// Borrows the descriptor, or fails with EBADF if the application has closed it.
    pub(crate) fn get(&self) -> Result<BorrowedFd<'_>, Errno> {
        match &self.file {
            Some(file) if Identity::of(file.as_fd()) == Ok(self.identity) => Ok(file.as_fd()),
            _ => Err(Errno::BADF),
        }
    }

    pub(crate) fn device(&self) -> u64 {
        self.identity.device
    }

    /// Returns the raw descriptor without validating it.
    pub(crate) fn number(&self) -> Option<RawFd> {
        self.file.as_ref().map(AsRawFd::as_raw_fd)
    }
}

impl Drop for Descriptor {
    fn drop(&mut self) {
        if self.get().is_err()
            && let Some(file) = self.file.take()
        {
            // The number may now belong to another file, so do not close it.
            let _ = file.into_raw_fd();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reused_descriptor_number_is_neither_used_nor_closed() {
        let memory = || rustix::fs::memfd_create("test", rustix::fs::MemfdFlags::CLOEXEC).unwrap();
        let valid = Descriptor::new(memory()).unwrap();
        let unrelated = memory();
        assert!(valid.get().is_ok());
        let number = valid.number().unwrap();
        let identity = Identity { device: 0, inode: 0 };
        let reused = Descriptor { file: Some(unrelated), identity };
        let other = reused.number().unwrap();
        assert_eq!(reused.get().map(drop), Err(Errno::BADF));
        drop((valid, reused));
        let is_open = |number| std::fs::read_link(format!("/proc/self/fd/{number}")).is_ok();
        assert!(!is_open(number) && is_open(other));
    }
}
