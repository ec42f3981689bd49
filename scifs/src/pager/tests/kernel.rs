//! A model of the kernel page cache, as a FUSE daemon observes it. A page is locked during its READ, is
//! dirtied without notification, and is written back with WRITE before it is dropped. A fixed number of
//! worker threads serves both requests.

use std::cell::Cell;
use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded, unbounded};
use parking_lot::{Mutex, RwLock};
use scios::limits::PAGE_BYTES;
use scios::memory::RegionSlice;

use crate::pager::{KernelCache, Pager, PagerError, PrefillGrant};

pub(super) type Bytes = [u8; PAGE_BYTES];
type Request = Box<dyn FnOnce(&Arc<Pager>) + Send>;

/// Long enough that only a hang exceeds it.
pub(super) const TIMEOUT: Duration = Duration::from_secs(120);

/// A cache entry. Its mutex models the page lock.
#[derive(Default)]
struct Slot {
    bytes: Option<Box<Bytes>>,
    dirty: bool,
}

type Slots = HashMap<(u64, u32), Arc<Mutex<Slot>>>;

pub(super) struct Kernel {
    slots: Mutex<Slots>,
    requests: Mutex<Option<Sender<Request>>>,
    pager: RwLock<Weak<Pager>>,
    workers: usize,
    /// Read-locked during a prefill, which invalidations must wait for.
    prefilling: RwLock<()>,
    answered_reads: AtomicU64,
}

thread_local! {
    static IS_WORKER: Cell<bool> = const { Cell::new(false) };
}

impl Kernel {
    pub(super) fn new(workers: usize) -> Arc<Self> {
        let (requests, queue) = unbounded::<Request>();
        let kernel = Arc::new(Self {
            slots: Mutex::default(),
            requests: Mutex::new(Some(requests)),
            pager: RwLock::default(),
            workers,
            prefilling: RwLock::default(),
            answered_reads: AtomicU64::new(0),
        });
        for _ in 0..workers {
            let queue = queue.clone();
            let kernel = Arc::downgrade(&kernel);
            std::thread::spawn(move || work(&queue, &kernel));
        }
        kernel
    }

    pub(super) fn mount(&self, pager: &Arc<Pager>) {
        *self.pager.write() = Arc::downgrade(pager);
    }

    /// Stops the workers.
    pub(super) fn unmount(&self) {
        *self.requests.lock() = None;
    }

    /// Runs `request` on a worker.
    pub(super) fn request(&self, request: impl FnOnce(&Arc<Pager>) + Send + 'static) {
        if let Some(requests) = self.requests.lock().as_ref() {
            requests.send(Box::new(request)).unwrap();
        }
    }

    fn slot(&self, inode: u64, page: u32) -> Arc<Mutex<Slot>> {
        Arc::clone(self.slots.lock().entry((inode, page)).or_default())
    }

    /// Faults in a mapped page and accesses it. `access` returns its result and whether it dirtied the page.
    pub(super) fn with<T>(
        &self,
        inode: u64,
        page: u32,
        access: impl FnOnce(&mut Bytes) -> (T, bool),
    ) -> Result<T, PagerError> {
        let slot = self.slot(inode, page);
        let mut slot = slot.lock();
        if slot.bytes.is_none() {
            // The page stays locked until the READ completes.
            let (sender, receiver) = bounded(1);
            self.request(move |pager| {
                let file = pager.file(inode).unwrap();
                pager.io().cache_fault(&file, page, pager.now(), move |result| {
                    let bytes = result.map(|bytes| Box::new(*bytes.first_chunk::<PAGE_BYTES>().unwrap()));
                    sender.send(bytes).unwrap();
                });
            });
            slot.bytes = Some(receiver.recv_timeout(TIMEOUT).expect("READ timed out")?);
            self.answered_reads.fetch_add(1, Ordering::SeqCst);
        }
        let Slot { bytes, dirty } = &mut *slot;
        let (result, changed) = access(bytes.as_mut().unwrap());
        *dirty |= changed;
        Ok(result)
    }

    fn drop_page(&self, inode: u64, page: u32, slot: &mut Slot) {
        let Some(bytes) = slot.bytes.take() else { return };
        if std::mem::take(&mut slot.dirty) {
            let (sender, receiver) = bounded(1);
            self.request(move |pager| {
                if let Some(file) = pager.files().get(inode) {
                    let offset = u64::from(page) * PAGE_BYTES as u64;
                    pager.io().write_back(&file, offset, &bytes[..]).unwrap();
                }
                sender.send(()).unwrap();
            });
            receiver.recv_timeout(TIMEOUT).expect("WRITE timed out");
        }
    }

    /// Reclaims a page as the kernel does under memory pressure, without notifying the daemon.
    pub(super) fn shrink(&self, inode: u64, page: u32) {
        let slot = self.slot(inode, page);
        let mut slot = slot.lock();
        self.drop_page(inode, page, &mut slot);
    }

    /// Blocks all invalidations until the returned guard is dropped.
    pub(super) fn block_invalidations(&self) -> impl Drop {
        self.prefilling.read()
    }

    /// Returns whether the page is locked, as it is during a READ.
    pub(super) fn is_filling(&self, inode: u64, page: u32) -> bool {
        self.slot(inode, page).try_lock().is_none()
    }

    pub(super) fn cached(&self) -> usize {
        let slots: Vec<_> = self.slots.lock().values().cloned().collect();
        slots.iter().filter(|slot| slot.lock().bytes.is_some()).count()
    }
}

impl KernelCache for Kernel {
    fn invalidate(&self, inode: u64, offset: u64, bytes: u64) {
        drop(self.prefilling.write());
        let first = offset / PAGE_BYTES as u64;
        let range = first..first + bytes.div_ceil(PAGE_BYTES as u64);
        let mut in_range: Vec<_> = {
            let slots = self.slots.lock();
            let inside =
                |(slot_inode, page): &(u64, u32)| *slot_inode == inode && range.contains(&u64::from(*page));
            slots.iter().filter(|(key, _)| inside(key)).map(|(key, slot)| (*key, Arc::clone(slot))).collect()
        };
        in_range.sort_by_key(|(key, _)| *key);
        for ((inode, page), slot) in in_range {
            self.drop_page(inode, page, &mut slot.lock());
        }
    }

    fn prefill(&self, inode: u64, first: u32, grant: &mut PrefillGrant<'_>) {
        let Some(_prefilling) = self.prefilling.try_read() else { return };
        let reads_before = self.answered_reads.load(Ordering::SeqCst);
        let Some(pages) = grant(u32::MAX) else { return };
        let bytes: Vec<u8> = pages.frames.iter().flat_map(RegionSlice::to_vec).collect();
        for (page, bytes) in (first..).zip(bytes.as_chunks::<PAGE_BYTES>().0) {
            let slot = self.slot(inode, page);
            // A READ ends the prefill, since a store may follow it.
            let Some(mut slot) = slot.try_lock() else { return };
            if pages.is_writable && self.answered_reads.load(Ordering::SeqCst) != reads_before {
                return;
            }
            slot.bytes = Some(Box::new(*bytes.first_chunk().unwrap()));
        }
    }

    fn is_worker(&self) -> bool {
        IS_WORKER.get()
    }

    fn workers(&self) -> usize {
        self.workers
    }
}

fn work(queue: &Receiver<Request>, kernel: &Weak<Kernel>) {
    IS_WORKER.set(true);
    for request in queue {
        let Some(pager) = kernel.upgrade().and_then(|kernel| kernel.pager.read().upgrade()) else {
            return;
        };
        request(&pager);
    }
}
