//! File descriptors that tolerate being closed by the application.
//!
//! Daemons often close all unknown descriptors, and the numbers are then reused. The device and inode are
//! checked before each use, so that the library never locks or closes an unrelated file.

use std::os::fd::{AsFd, AsRawFd, BorrowedFd, IntoRawFd, OwnedFd, RawFd};

use rustix::io::Errno;

use crate::control::identity;

const HIGH_NUMBER_MIN: RawFd = 900;

/// Renumbers a descriptor if possible, since applications may rely on low numbers.
pub(crate) fn move_to_high_number(file: OwnedFd) -> OwnedFd {
    rustix::io::fcntl_dupfd_cloexec(&file, HIGH_NUMBER_MIN).unwrap_or(file)
}

#[derive(Debug)]
pub(crate) struct Descriptor {
    /// `None` only during drop.
    file: Option<OwnedFd>,
    identity: Identity,
}

type Identity = (u64, u64);

impl Descriptor {
    pub(crate) fn new(file: OwnedFd) -> Result<Self, Errno> {
        let identity = identity(file.as_fd())?;
        Ok(Self { file: Some(file), identity })
    }

    /// Borrows the descriptor, or fails with EBADF if the application has closed it.
    pub(crate) fn get(&self) -> Result<BorrowedFd<'_>, Errno> {
        let valid = self.file.as_ref().filter(|file| identity(file.as_fd()) == Ok(self.identity));
        valid.map(AsFd::as_fd).ok_or(Errno::BADF)
    }

    pub(crate) fn device(&self) -> u64 {
        self.identity.0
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
        let (valid, unrelated) = (Descriptor::new(memory()).unwrap(), memory());
        assert!(valid.get().is_ok());
        let number = valid.number().unwrap();
        let identity = (0, 0);
        let reused = Descriptor { file: Some(unrelated), identity };
        let other = reused.number().unwrap();
        assert_eq!(reused.get().map(drop), Err(Errno::BADF));
        drop((valid, reused));
        let is_open = |number| std::fs::read_link(format!("/proc/self/fd/{number}")).is_ok();
        assert!(!is_open(number) && is_open(other));
    }
}
