//! Lets the mount guard invalidate cached attributes when the daemon has stalled beyond its lease, or died.
//!
//! Timeouts do not suffice for that, because that of a reply starts only when the kernel applies it. The
//! daemon therefore lists the inodes at risk in memory that it shares with the guard.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;
use rustix::fs::{MemfdFlags, ftruncate, memfd_create};
use scios::memory::Region;

use super::limits::PURGE_LIST_MAX;
use crate::namespace::{Inode, ROOT};

const SLOT_BYTES: usize = size_of::<Inode>();
const LIST_BYTES: usize = PURGE_LIST_MAX * SLOT_BYTES;

const FUSE_NOTIFY_INVAL_INODE: u32 = 2;

/// The daemon's side of the list. An empty slot is 0.
pub(crate) struct PurgeList {
    memfd: OwnedFd,
    slots: Arc<Region>,
    free: Mutex<Vec<u16>>,
}

/// Keeps an inode on the list until it is dropped.
pub(crate) struct Listed {
    list: Arc<PurgeList>,
    slot: u16,
}

impl PurgeList {
    pub(crate) fn new() -> io::Result<Arc<Self>> {
        let memfd = memfd_create("purge-list", MemfdFlags::CLOEXEC)?;
        ftruncate(&memfd, LIST_BYTES as u64)?;
        let slots = Region::map(memfd.try_clone()?, LIST_BYTES as u64).map_err(io::Error::other)?;
        Ok(Arc::new(Self { memfd, slots, free: Mutex::new((0..PURGE_LIST_MAX as u16).collect()) }))
    }

    /// Lists an inode, unless the list is full.
    pub(crate) fn insert(self: &Arc<Self>, inode: Inode) -> Option<Listed> {
        let slot = self.free.lock().pop()?;
        self.store(slot, inode);
        Some(Listed { list: Arc::clone(self), slot })
    }

    fn store(&self, slot: u16, inode: Inode) {
        let word =
            self.slots.slice(u64::from(slot) * SLOT_BYTES as u64, SLOT_BYTES).expect("the slot exists");
        word.atomic().expect("slots are aligned").store(inode, Ordering::SeqCst);
    }
}

impl AsFd for PurgeList {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.memfd.as_fd()
    }
}

impl Drop for Listed {
    fn drop(&mut self) {
        self.list.store(self.slot, 0);
        self.list.free.lock().push(self.slot);
    }
}

/// The guard's side. It keeps the FUSE connection alive, and has no log to report errors to.
#[derive(Clone, Debug)]
pub struct Purger {
    device: Arc<OwnedFd>,
    list: Arc<File>,
}

impl Purger {
    /// Takes the descriptors that `FuseService::guard_descriptors` has returned.
    pub fn new([device, list]: [OwnedFd; 2]) -> Self {
        Self { device: Arc::new(device), list: Arc::new(list.into()) }
    }

    /// Makes the kernel ignore the replies that are under way, and ask the daemon for all attributes.
    pub fn drop_attributes(&self) {
        for inode in self.inodes().into_iter().chain([ROOT]) {
            self.invalidate(inode);
        }
    }

    fn inodes(&self) -> BTreeSet<Inode> {
        let mut bytes = vec![0; LIST_BYTES];
        let _ = self.list.read_exact_at(&mut bytes, 0);
        let slots = bytes.as_chunks().0.iter();
        slots.map(|slot| Inode::from_ne_bytes(*slot)).filter(|inode| *inode != 0).collect()
    }

    fn invalidate(&self, inode: Inode) {
        // struct fuse_out_header, in which request ID 0 marks a notification, and
        // fuse_notify_inval_inode_out.
        let header = [40, FUSE_NOTIFY_INVAL_INODE, 0, 0].map(u32::to_ne_bytes);
        // A negative offset leaves the pages alone.
        let body = [inode, (-1_i64).cast_unsigned(), 0].map(u64::to_ne_bytes);
        // This fails only if the kernel no longer has the inode or the mount.
        let _ = rustix::io::write(&self.device, &[header.as_flattened(), body.as_flattened()].concat());
    }
}
