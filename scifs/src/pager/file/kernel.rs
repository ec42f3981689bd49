//! What the kernel is doing with a file. That decides how its pages may enter and leave the page cache.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use scios::sync::{Mutex, RwLock, RwLockWriteGuard};

use crate::coherence::Mode;
use crate::pager::limits::INLINE_REVOCATION_TIMEOUT;

#[derive(Debug, Default)]
pub struct KernelState {
    /// The number of local handles open for writing.
    writers: AtomicU32,
    /// Blocks later writers until the first has invalidated the read-only pages in the page cache.
    opening: Mutex<()>,
    /// Set for good by the kernel's first resize request. See `prepare_resize`.
    resizing: AtomicBool,
    /// Read-locked by each FUSE worker or receive thread that is invalidating pages of this file.
    inline_revocations: RwLock<()>,
    /// The fields of [`CacheTraffic`].
    surrendered: AtomicU32,
    written_back: AtomicU32,
}

/// Counts what became of a file's writable pages in the page cache. The counts wrap around.
#[derive(Clone, Copy, Debug, Default)]
pub struct CacheTraffic {
    /// The pages of a strict file that were invalidated because another node asked for them.
    pub surrendered: u32,
    pub written_back: u32,
}

impl KernelState {
    pub(super) fn has_writers(&self) -> bool {
        self.writers.load(Ordering::SeqCst) > 0
    }

    /// Returns the permission that the page cache needs. The kernel does not report stores to cached pages, so
    /// all cached pages of a file that is open for writing must be held exclusively.
    pub(in crate::pager) fn cache_mode(&self) -> Mode {
        if self.has_writers() { Mode::Write } else { Mode::Read }
    }

    pub(in crate::pager) fn on_surrendered(&self, pages: u16) {
        self.surrendered.fetch_add(pages.into(), Ordering::Relaxed);
    }

    pub(in crate::pager) fn on_written_back(&self) {
        self.written_back.fetch_add(1, Ordering::Relaxed);
    }

    pub fn cache_traffic(&self) -> CacheTraffic {
        CacheTraffic {
            surrendered: self.surrendered.load(Ordering::Relaxed),
            written_back: self.written_back.load(Ordering::Relaxed),
        }
    }

    /// Counts a new writer. The first one runs `on_first`, and later ones wait until it has returned.
    pub(in crate::pager) fn add_writer(&self, on_first: impl FnOnce()) {
        let _opening = self.opening.lock();
        if self.writers.fetch_add(1, Ordering::SeqCst) == 0 {
            on_first();
        }
    }

    /// Records that a writable handle was closed.
    pub fn end_writing(&self) {
        // An unbalanced close is a bug in the caller, but must not wrap the counter.
        let decrement = |writers: u32| writers.checked_sub(1);
        if self.writers.try_update(Ordering::SeqCst, Ordering::SeqCst, decrement).is_err() {
            tracing::error!("writer count underflow");
        }
    }

    /// Disables inline revocation before a resize, and returns whether the resize may proceed.
    ///
    /// The kernel suspends writeback of a file until its resize request is answered, so an invalidation may
    /// block for that long and needs a dedicated thread. The switch is permanent because writeback stops
    /// before the request reaches the daemon.
    ///
    /// Returns false while an inline revocation is running. If that persists, the revoking thread is waiting
    /// for the reply, which may depend on that thread. The caller must then make the kernel retry.
    pub fn prepare_resize(&self) -> bool {
        self.resizing.store(true, Ordering::SeqCst);
        self.inline_revocations.try_write().is_some()
    }

    /// Runs `revoke` on this thread unless it could block on a resize or layout change. Returns whether it
    /// ran.
    pub(in crate::pager) fn try_revoke_inline(&self, revoke: impl FnOnce()) -> bool {
        let Some(_guard) = self.inline_revocations.try_read() else { return false };
        if self.resizing.load(Ordering::SeqCst) {
            return false;
        }
        revoke();
        true
    }

    /// Runs `prefill` unless the layout is changing. It counts as an inline revocation, but remains possible
    /// after a resize, because the cache pauses prefills during one.
    pub(in crate::pager) fn try_prefill(&self, prefill: impl FnOnce()) {
        if let Some(_guard) = self.inline_revocations.try_read() {
            prefill();
        }
    }

    /// Waits for the inline revocations that are running, and prevents new ones while the guard exists.
    /// Returns `None` if they do not end in time.
    pub(in crate::pager) fn block_inline_revocations(&self) -> Option<RwLockWriteGuard<'_, ()>> {
        self.inline_revocations.try_write_for(INLINE_REVOCATION_TIMEOUT)
    }

    #[cfg(test)]
    pub(in crate::pager) fn is_revoking_inline(&self) -> bool {
        self.inline_revocations.is_locked()
    }

    #[cfg(test)]
    pub(in crate::pager) fn is_blocking_inline_revocations(&self) -> bool {
        // A writer that is still waiting keeps readers out too.
        self.inline_revocations.try_read().is_none()
    }
}
