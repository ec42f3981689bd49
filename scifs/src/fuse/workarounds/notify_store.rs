//! Sends FUSE_NOTIFY_STORE directly from shared memory.
//!
//! `fuser::Notifier::store` takes a `&[u8]`. That cannot describe scattered frames that other processes may
//! modify, nor the unreadable byte that `extend` relies on.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{MemfdFlags, memfd_create};
use rustix::io::Errno;
use scios::limits::PAGE_BYTES;
use scios::memory::{Region, RegionSlice, write_gather};

const FUSE_NOTIFY_STORE: i32 = 4;

pub(crate) struct StoreNotifier {
    /// A duplicate of the session's `/dev/fuse` descriptor.
    device: OwnedFd,
    unreadable_byte: RegionSlice,
}

impl StoreNotifier {
    pub(crate) fn new(device: impl AsFd) -> io::Result<Self> {
        // Every access to a mapping of an empty file faults.
        let empty = memfd_create("scifs-unreadable", MemfdFlags::CLOEXEC)?;
        let page = Region::map(empty, PAGE_BYTES as u64).map_err(io::Error::other)?;
        let unreadable_byte = page.whole().part(0, 1).map_err(io::Error::other)?;
        Ok(Self { device: device.as_fd().try_clone_to_owned()?, unreadable_byte })
    }

    /// Raises the kernel's size to at least `size`, which must be positive. Blocks like [`Self::store`].
    ///
    /// FUSE has no notification for this. However, a store extends the file before it copies its data, so one
    /// from an unreadable address updates the size and then fails with EFAULT.
    pub(crate) fn extend(&self, inode: u64, size: u64) -> io::Result<()> {
        match self.store(inode, size - 1, std::slice::from_ref(&self.unreadable_byte)) {
            Err(error) if Errno::from_io_error(&error) == Some(Errno::FAULT) => Ok(()),
            result => result,
        }
    }

    pub(crate) fn device(&self) -> BorrowedFd<'_> {
        self.device.as_fd()
    }

    /// Returns whether the connection has ended. The error of a notification then varies between kernels.
    pub(crate) fn is_disconnected(&self) -> bool {
        let mut device = [PollFd::new(&self.device, PollFlags::empty())];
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
        write_gather(self.device.as_fd(), [&header, &body], data).map(drop)
    }
}
