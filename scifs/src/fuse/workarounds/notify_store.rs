//! Sends FUSE_NOTIFY_STORE directly from shared memory.
//!
//! `fuser::Notifier::store` takes a `&[u8]`. That cannot describe scattered frames that other processes may
//! modify, nor the unreadable byte that size extension relies on.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use scios::memory::{RegionSlice, write_gather};

const FUSE_NOTIFY_STORE: i32 = 4;

/// Holds a duplicate of the session's `/dev/fuse` descriptor.
pub(crate) struct StoreNotifier(OwnedFd);

impl StoreNotifier {
    pub(crate) fn new(device: impl AsFd) -> io::Result<Self> {
        device.as_fd().try_clone_to_owned().map(Self)
    }

    pub(crate) fn device(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }

    /// Returns whether the connection has ended. The error of a notification then varies between kernels.
    pub(crate) fn is_disconnected(&self) -> bool {
        let mut device = [PollFd::new(&self.0, PollFlags::empty())];
        poll(&mut device, Some(&Timespec::default())) == Ok(1)
    }

    /// Copies `data` into the page cache. Blocks while an in-flight READ holds the lock of one of the pages.
    pub(crate) fn store(&self, inode: u64, offset: u64, data: &[RegionSlice]) -> io::Result<()> {
        let length = |bytes: usize| u32::try_from(bytes).map(u32::to_ne_bytes).map_err(io::Error::other);
        let bytes = data.iter().map(RegionSlice::bytes).sum();
        // struct fuse_notify_store_out
        let mut body = [0; 24];
        body[..8].copy_from_slice(&inode.to_ne_bytes());
        body[8..16].copy_from_slice(&offset.to_ne_bytes());
        body[16..20].copy_from_slice(&length(bytes)?);
        // struct fuse_out_header; request ID 0 marks a notification.
        let mut header = [0; 16];
        let total = header.len() + body.len() + bytes;
        header[..4].copy_from_slice(&length(total)?);
        header[4..8].copy_from_slice(&FUSE_NOTIFY_STORE.to_ne_bytes());
        write_gather(self.0.as_fd(), [&header, &body], data).map(drop)
    }
}
