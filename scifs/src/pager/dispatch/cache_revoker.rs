//! Revokes pages from the kernel page cache, with no shard lock held.
//!
//! The thread that needs a revocation normally performs it inline, which saves a wakeup. An invalidation
//! blocks until a FUSE worker has handled the resulting writeback, so one worker must always stay free.
//! Workers therefore need a permit to block, and there is one permit fewer than there are workers.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use scios::limits::PAGE_BYTES;
use scios::sync::{Condvar, Mutex};
use smallvec::SmallVec;

use crate::coherence::PageId;
use crate::pager::file::{File, FileTable, Run, coalesce, inode_of};
use crate::pager::host::{KernelCache, PrefillGrant};
use crate::pager::metrics::Metrics;
use crate::pager::shard::{DeferredActions, Shards};

/// Bounds the delay if `wait_for_progress` misses a notification.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

thread_local! {
    static IS_TIMER_THREAD: Cell<bool> = const { Cell::new(false) };
}

/// Declares that the calling thread runs the page timers.
pub(super) fn mark_timer_thread() {
    IS_TIMER_THREAD.set(true);
}

struct Permit<'a>(&'a AtomicUsize);

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        self.0.fetch_add(1, Ordering::AcqRel);
    }
}

pub(crate) struct CacheRevoker {
    shards: Arc<Shards>,
    files: Arc<FileTable>,
    cache: Arc<dyn KernelCache>,
    metrics: Arc<Metrics>,
    permits: AtomicUsize,
    /// Signalled after each revocation. The mutex guards nothing.
    progress: Condvar,
    progress_lock: Mutex<()>,
}

impl CacheRevoker {
    pub(crate) fn new(
        shards: &Arc<Shards>,
        files: &Arc<FileTable>,
        cache: &Arc<dyn KernelCache>,
        metrics: &Arc<Metrics>,
    ) -> Self {
        Self {
            shards: Arc::clone(shards),
            files: Arc::clone(files),
            cache: Arc::clone(cache),
            metrics: Arc::clone(metrics),
            permits: AtomicUsize::new(cache.workers().saturating_sub(1)),
            progress: Condvar::new(),
            progress_lock: Mutex::new(()),
        }
    }

    pub(super) fn on_fuse_worker(&self) -> bool {
        self.cache.is_worker()
    }

    fn try_acquire_permit(&self) -> Option<Permit<'_>> {
        let decrement = |permits: usize| permits.checked_sub(1);
        self.permits
            .try_update(Ordering::AcqRel, Ordering::Acquire, decrement)
            .ok()
            .map(|_| Permit(&self.permits))
    }

    /// Revokes a claimed run if this thread may block on the kernel. Returns whether it did.
    pub(super) fn try_revoke_inline(
        &self,
        run: Run,
        file: Option<Arc<File>>,
        deferred: &mut DeferredActions,
    ) -> bool {
        // A postponed READ keeps its page locked until the timer thread starts it, so an invalidation on that
        // thread could wait for ever.
        if IS_TIMER_THREAD.get() {
            return false;
        }
        let is_worker = self.cache.is_worker();
        let permit = if is_worker { self.try_acquire_permit() } else { None };
        if is_worker && permit.is_none() {
            return false;
        }
        let Some(file) = file.or_else(|| self.files.get(inode_of(run.first))) else { return false };
        file.kernel().try_revoke_inline(|| self.revoke_in_file(run, Some(&file), deferred))
    }

    /// Invalidates a claimed run until the kernel holds none of it, then reports that to the engine.
    pub(super) fn revoke(&self, run: Run, deferred: &mut DeferredActions) {
        self.revoke_in_file(run, self.files.get(inode_of(run.first)).as_ref(), deferred);
    }

    fn revoke_in_file(&self, run: Run, file: Option<&Arc<File>>, deferred: &mut DeferredActions) {
        self.metrics.pages_revoked.add(u64::from(run.pages));
        loop {
            // Leave stale pages to the truncating thread. The kernel may be blocked reading their successors.
            let is_current = |page: &PageId| file.is_none_or(|file| file.is_current(*page));
            for part in coalesce(run.iter().filter(is_current).collect::<SmallVec<_, 2>>()) {
                self.invalidate(part, file);
            }
            if self
                .shards
                .with_run(run, deferred, |shard| shard.cache_requests().finish_invalidation(run, file))
            {
                break;
            }
        }
        self.progress.notify_all();
    }

    /// Makes the kernel write back and drop a run. The kernel may reread it immediately.
    pub(super) fn invalidate(&self, run: Run, file: Option<&Arc<File>>) {
        let offset = u64::from(run.first.index) * PAGE_BYTES as u64;
        let bytes = u64::from(run.pages) * PAGE_BYTES as u64;
        match file {
            Some(file) if file.has_writers() => self.cache.invalidate_writable(file, offset, bytes),
            _ => self.cache.invalidate(inode_of(run.first), offset, bytes),
        }
    }

    /// Blocks until the kernel has written back a file's dirty pages, which stay cached. Returns false if
    /// that is not possible.
    pub(super) fn write_back(&self, file: &File) -> bool {
        self.cache.write_back(file.inode())
    }

    /// Blocks briefly, or until another thread finishes a revocation.
    pub(super) fn wait_for_progress(&self) {
        self.progress.wait_for(&mut self.progress_lock.lock(), POLL_INTERVAL);
    }

    /// Stores the pages returned by `grant` in the page cache, if this thread may block on the kernel.
    ///
    /// Like an invalidation, this waits for pending READs of the pages and needs a permit. A receive thread
    /// never prefills, because such a READ may depend on a message that it has yet to receive.
    pub(crate) fn try_prefill(&self, file: &File, first: u32, grant: &mut PrefillGrant<'_>) {
        if !self.cache.is_worker() {
            return;
        }
        if let Some(_permit) = self.try_acquire_permit() {
            file.kernel().try_prefill(|| self.cache.prefill(file.inode(), first, grant));
        }
    }
}
