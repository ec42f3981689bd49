//! A model of the kernel's page cache and of the FUSE workers.
//!
//! A page is locked during its READ and its writeback. It is dirtied without any notification, and written
//! back before it is dropped.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use scifs::pager::{KernelCache, Pager, PagerError, PrefillGrant};
use scios::limits::PAGE_BYTES;
use scios::sync::{Mutex, Reply, RwLock, sleep, wait_for_reply};
use scios::{Nanos, WorkerPool};

use super::PageBytes;
use super::plan::NodePlan;
use super::runtime::fail;

thread_local! {
    static IS_WORKER: Cell<bool> = const { Cell::new(false) };
}

type PageKey = (u64, u32);

#[derive(Default)]
struct CachedPage {
    /// The mutex stands for the page's lock in the kernel.
    bytes: Mutex<Option<Box<PageBytes>>>,
    is_dirty: AtomicBool,
    /// The READs so far, and whether the last one is unanswered.
    reads: AtomicU64,
    is_reading: AtomicBool,
}

pub(super) struct PageCache {
    pager: OnceLock<Weak<Pager>>,
    workers: WorkerPool,
    worker_count: usize,
    has_writeback_barrier: bool,
    pages: parking_lot::Mutex<BTreeMap<PageKey, Arc<CachedPage>>>,
    /// Read-locked during a prefill, for which invalidations must wait.
    prefilling: RwLock<()>,
}

impl PageCache {
    pub(super) fn new(plan: &NodePlan) -> Self {
        Self {
            pager: OnceLock::new(),
            workers: WorkerPool::new("fuse", plan.fuse_workers, usize::MAX),
            worker_count: plan.fuse_workers,
            has_writeback_barrier: plan.has_writeback_barrier,
            pages: parking_lot::Mutex::default(),
            prefilling: RwLock::default(),
        }
    }

    pub(super) fn mount(&self, pager: &Arc<Pager>) {
        self.pager.get_or_init(|| Arc::downgrade(pager));
    }

    /// Passes a request to a worker, and blocks for its reply. No request may fail.
    pub(super) fn request<T: Send + 'static>(
        &self,
        name: &str,
        handle: impl FnOnce(&Pager, Reply<Result<T, PagerError>>) + Send + 'static,
    ) -> T {
        let pager = self.pager.get().and_then(Weak::upgrade);
        let result = wait_for_reply(|reply| {
            let job = move || {
                IS_WORKER.set(true);
                if let Some(pager) = pager {
                    handle(&pager, reply);
                }
            };
            self.workers.execute(job).expect("the queue has no limit");
        });
        match result {
            Some(Ok(value)) => value,
            Some(Err(error)) => fail(format!("a {name} request has failed: {error}")),
            None => fail(format!("a {name} request got no reply")),
        }
    }

    /// Faults in a mapped page, and passes it to `access`, which returns whether it has stored to it.
    pub(super) fn access(&self, inode: u64, index: u32, access: impl FnOnce(&mut PageBytes) -> bool) {
        let page = self.page(inode, index);
        let mut bytes = page.bytes.lock();
        if access(bytes.get_or_insert_with(|| self.read(inode, index, &page))) {
            page.is_dirty.store(true, Relaxed);
        }
    }

    fn read(&self, inode: u64, index: u32, page: &CachedPage) -> Box<PageBytes> {
        page.reads.fetch_add(1, Relaxed);
        page.is_reading.store(true, Relaxed);
        let bytes = self.request("READ", move |pager, reply| {
            let file = pager.file(inode).expect("no file is deleted");
            pager.io().cache_fault(&file, index, Nanos::monotonic(), |result| {
                reply.send(result.map(|bytes| Box::new(PageBytes::try_from(bytes).expect("a whole page"))));
            });
        });
        page.is_reading.store(false, Relaxed);
        bytes
    }

    /// Writes back the dirty pages of a range, which stay cached.
    pub(super) fn write_back_range(&self, inode: u64, indexes: RangeInclusive<u32>) {
        for (index, page) in self.pages_in(inode, indexes) {
            // Only a dirty page is locked, so this never waits for a READ that is under way.
            while page.is_dirty.load(Relaxed) {
                match page.bytes.try_lock() {
                    Some(bytes) => self.write_back_page(inode, index, &page, &bytes),
                    None => sleep(Duration::from_micros(50)),
                }
            }
        }
    }

    /// Writes back and drops the pages of a range.
    pub(super) fn drop_range(&self, inode: u64, indexes: RangeInclusive<u32>) {
        for (index, page) in self.pages_in(inode, indexes) {
            let mut bytes = page.bytes.lock();
            self.write_back_page(inode, index, &page, &bytes);
            *bytes = None;
        }
    }

    fn write_back_page(&self, inode: u64, index: u32, page: &CachedPage, bytes: &Option<Box<PageBytes>>) {
        if page.is_dirty.load(Relaxed)
            && let Some(bytes) = bytes.clone()
        {
            self.request("WRITE", move |pager, reply| {
                let file = pager.file(inode).expect("no file is deleted");
                reply.send(pager.io().write_back(&file, u64::from(index) * PAGE_BYTES as u64, &*bytes));
            });
            page.is_dirty.store(false, Relaxed);
        }
    }

    /// Looks up each page only when its turn has come.
    fn pages_in(
        &self,
        inode: u64,
        indexes: RangeInclusive<u32>,
    ) -> impl Iterator<Item = (u32, Arc<CachedPage>)> {
        let mut next = *indexes.start();
        std::iter::from_fn(move || {
            let pages = self.pages.lock();
            let (&(found, index), page) = pages.range((inode, next)..).next()?;
            next = index + 1;
            (found == inode && indexes.contains(&index)).then(|| (index, Arc::clone(page)))
        })
    }

    fn page(&self, inode: u64, index: u32) -> Arc<CachedPage> {
        Arc::clone(self.pages.lock().entry((inode, index)).or_default())
    }
}

impl KernelCache for PageCache {
    fn invalidate(&self, inode: u64, offset: u64, bytes: u64) {
        drop(self.prefilling.write());
        let page_at = |offset: u64| (offset / PAGE_BYTES as u64) as u32;
        self.drop_range(inode, page_at(offset)..=page_at(offset + bytes - 1));
    }

    fn write_back(&self, inode: u64) -> bool {
        if self.has_writeback_barrier {
            self.write_back_range(inode, 0..=u32::MAX);
        }
        self.has_writeback_barrier
    }

    /// Like the daemon, this stops at the first page for which the kernel has sent a READ since it began, or
    /// was waiting for one. It overwrites any other page, even a dirty one.
    fn prefill(&self, inode: u64, first: u32, grant: &mut PrefillGrant<'_>) {
        const PAGES_MAX: u32 = 32;
        let Some(_prefilling) = self.prefilling.try_read() else { return };
        let pages = (first..first + PAGES_MAX).map(|index| self.page(inode, index));
        let pages: Vec<_> = pages.take_while(|page| !page.is_reading.load(Relaxed)).collect();
        let reads_before: Vec<_> = pages.iter().map(|page| page.reads.load(Relaxed)).collect();
        let Some(granted) = grant(pages.len() as u32) else { return };
        let frames = granted.frames.iter().flat_map(|run| {
            (0..run.bytes())
                .step_by(PAGE_BYTES)
                .map(|offset| run.part(offset, PAGE_BYTES).expect("a whole page"))
        });
        for ((page, reads_before), frame) in pages.iter().zip(reads_before).zip(frames) {
            let Some(mut bytes) = page.bytes.try_lock() else { return };
            if page.reads.load(Relaxed) != reads_before {
                return;
            }
            let bytes = bytes.insert(Box::new([0; PAGE_BYTES]));
            frame.read_to(&mut **bytes).expect("the frame is accessible");
        }
    }

    fn is_worker(&self) -> bool {
        IS_WORKER.get()
    }

    fn workers(&self) -> usize {
        self.worker_count
    }
}
