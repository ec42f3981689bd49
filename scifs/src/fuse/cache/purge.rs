//! Lets the mount guard empty the kernel's caches when the daemon has stalled beyond its lease, or has died.
//!
//! Timeouts do not suffice for that. Cached pages have none, and that of a reply starts only when the stalled
//! daemon gets to send it. The daemon therefore lists the inodes at risk in memory that it shares with the
//! guard.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crossbeam_channel::bounded;
use parking_lot::Mutex;
use rustix::fs::{MemfdFlags, ftruncate, memfd_create};
use scios::WorkerPool;
use scios::memory::Region;

use super::limits::{PURGE_LIST_MAX, PURGE_THREADS_MAX};
use crate::fuse::convert::PAGE;
use crate::namespace::limits::FILE_BYTES_MAX;
use crate::namespace::{Inode, ROOT};

const SLOT_BYTES: usize = size_of::<Inode>();
const LIST_BYTES: usize = PURGE_LIST_MAX * SLOT_BYTES;

const FUSE_NOTIFY_INVAL_INODE: u32 = 2;

/// An invalidation that takes longer is assumed to be blocked.
const PATIENCE: Duration = Duration::from_millis(5);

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

    /// Makes the kernel ignore the replies that are under way, and ask the daemon before it enters the mount.
    pub fn drop_attributes(&self) {
        for inode in self.inodes().into_iter().chain([ROOT]) {
            // A negative offset leaves the pages alone.
            self.invalidate(inode, -1, 0);
        }
    }

    /// Drops the pages that read(2) could use, in the background. Waits for that for at most `timeout`.
    pub fn drop_pages(&self, timeout: Duration) {
        let this = self.clone();
        let (finished, wait) = bounded::<()>(0);
        let _ = std::thread::Builder::new().name("purger".into()).spawn(move || {
            let pool = WorkerPool::new("purge", PURGE_THREADS_MAX, 0);
            let mut ranges =
                Vec::from_iter(this.inodes().into_iter().map(|inode| (inode, 0..FILE_BYTES_MAX / PAGE)));
            // An invalidation stops at a page that is dirty or that awaits the daemon's reply, and then drops
            // it as soon as it can. Splitting its range reaches the pages beyond.
            while !ranges.is_empty() {
                ranges = this.invalidate_ranges(&pool, ranges);
            }
            drop(finished);
        });
        let _ = wait.recv_timeout(timeout);
    }

    /// Starts to invalidate ranges of pages, and returns those that need another attempt.
    fn invalidate_ranges(&self, pool: &WorkerPool, ranges: Vec<Pages>) -> Vec<Pages> {
        let mut running = Vec::new();
        let mut remaining = Vec::new();
        for (inode, pages) in ranges {
            let this = self.clone();
            let (finished, wait) = bounded::<()>(0);
            let (offset, bytes) = (pages.start * PAGE, (pages.end - pages.start) * PAGE);
            let started = pool.execute(move || {
                this.invalidate(inode, offset.cast_signed(), bytes);
                drop(finished);
            });
            match started {
                Ok(()) => running.push((wait, (inode, pages))),
                Err(_) => remaining.push((inode, pages)),
            }
        }
        if running.is_empty() {
            std::thread::sleep(PATIENCE);
        }
        let deadline = Instant::now() + PATIENCE;
        running.retain(|(wait, _)| wait.recv_deadline(deadline).is_err_and(|error| error.is_timeout()));
        remaining.extend(running.into_iter().flat_map(|(_, range)| split(range)));
        remaining
    }

    fn inodes(&self) -> BTreeSet<Inode> {
        let mut bytes = vec![0; LIST_BYTES];
        let _ = self.list.read_exact_at(&mut bytes, 0);
        let slots = bytes.as_chunks().0.iter();
        slots.map(|slot| Inode::from_ne_bytes(*slot)).filter(|inode| *inode != 0).collect()
    }

    fn invalidate(&self, inode: Inode, offset: i64, bytes: u64) {
        // struct fuse_out_header, in which request ID 0 marks a notification, and
        // fuse_notify_inval_inode_out.
        let header = [40, FUSE_NOTIFY_INVAL_INODE, 0, 0].map(u32::to_ne_bytes);
        let body = [inode, offset.cast_unsigned(), bytes].map(u64::to_ne_bytes);
        // This fails only if the kernel no longer has the inode or the mount.
        let _ = rustix::io::write(&self.device, &[header.as_flattened(), body.as_flattened()].concat());
    }
}

type Pages = (Inode, Range<u64>);

/// Splits a range into smaller ones, unless it is a single page.
fn split((inode, pages): Pages) -> Vec<Pages> {
    const PARTS: u64 = 16;
    let count = pages.end - pages.start;
    let step = count.div_ceil(PARTS);
    let starts = pages.clone().step_by(step as usize).filter(|_| count > 1);
    starts.map(|start| (inode, start..pages.end.min(start + step))).collect()
}
