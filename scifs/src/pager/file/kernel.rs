//! What the kernel is doing with a file. That decides how its pages may enter and leave the page cache.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use parking_lot::{Mutex, RwLock, RwLockWriteGuard};
use scios::limits::PAGE_BYTES;

use crate::coherence::Mode;
use crate::namespace::Permissions;
use crate::pager::limits::INLINE_REVOCATION_TIMEOUT;

/// An offset beyond the maximum file size.
const NO_TRUNCATION: u64 = u64::MAX;

#[derive(Debug)]
pub struct KernelState {
    /// The number of local handles open for writing.
    writers: AtomicU32,
    /// Blocks later writers until the first has invalidated the read-only pages in the page cache.
    opening: Mutex<()>,
    /// Set for good by the kernel's first resize request. See `prepare_resize`.
    resizing: AtomicBool,
    /// Read-locked by each FUSE worker or receive thread that is invalidating pages of this file.
    inline_revocations: RwLock<()>,
    /// The offset at which a page was truncated while in the page cache, or `NO_TRUNCATION`.
    tail_truncation: AtomicU64,
    permissions: Mutex<KnownPermissions>,
    /// The kernel may have admitted a caller by outdated permissions. That caller's request can arrive after
    /// the permissions have been corrected, so this stays set while the file is in use.
    needs_access_checks: AtomicBool,
    /// The fields of [`CacheTraffic`].
    surrendered: AtomicU32,
    written_back: AtomicU32,
}

/// The permissions in the kernel's inode.
#[derive(Debug, PartialEq, Eq)]
enum KnownPermissions {
    /// No request has concerned the file yet.
    Unused,
    Confirmed(Permissions),
    Uncertain,
}

/// Counts what became of a file's writable pages in the page cache. The counts wrap around.
#[derive(Clone, Copy, Debug, Default)]
pub struct CacheTraffic {
    /// The pages of a strict file that were invalidated because another node asked for them.
    pub surrendered: u32,
    pub written_back: u32,
}

impl Default for KernelState {
    fn default() -> Self {
        Self {
            writers: AtomicU32::new(0),
            opening: Mutex::default(),
            resizing: AtomicBool::new(false),
            inline_revocations: RwLock::default(),
            tail_truncation: AtomicU64::new(NO_TRUNCATION),
            permissions: Mutex::new(KnownPermissions::Unused),
            needs_access_checks: AtomicBool::new(false),
            surrendered: AtomicU32::new(0),
            written_back: AtomicU32::new(0),
        }
    }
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

    /// Records that the kernel has these permissions.
    pub fn set_permissions(&self, permissions: Permissions) {
        *self.permissions.lock() = KnownPermissions::Confirmed(permissions);
    }

    /// Records that the kernel is getting these permissions, in a reply that it may ignore.
    pub fn offer_permissions(&self, permissions: Permissions) {
        let mut known = self.permissions.lock();
        match *known {
            KnownPermissions::Unused => *known = KnownPermissions::Confirmed(permissions),
            KnownPermissions::Confirmed(confirmed) if confirmed == permissions => {}
            _ => *known = KnownPermissions::Uncertain,
        }
    }

    pub fn has_permissions(&self, permissions: Permissions) -> bool {
        *self.permissions.lock() == KnownPermissions::Confirmed(permissions)
    }

    pub fn set_needs_access_checks(&self, is_needed: bool) {
        self.needs_access_checks.store(is_needed, Ordering::SeqCst);
    }

    pub fn needs_access_checks(&self) -> bool {
        self.needs_access_checks.load(Ordering::SeqCst)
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
        if self.writers.fetch_update(Ordering::SeqCst, Ordering::SeqCst, decrement).is_err() {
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
        self.inline_revocations.is_locked_exclusive()
    }

    /// Records a truncation inside a page that the kernel caches and cannot write back now. The tail is
    /// zeroed again when the writeback arrives.
    pub(in crate::pager) fn set_tail_truncation(&self, offset: u64) {
        self.tail_truncation.store(offset, Ordering::SeqCst);
    }

    /// Clears and returns the truncation offset if it lies in `page`. Called when the kernel writes back or
    /// rereads the page.
    pub(in crate::pager) fn take_tail_truncation(&self, page: u32) -> Option<u64> {
        let clear = |offset| (offset / PAGE_BYTES as u64 == u64::from(page)).then_some(NO_TRUNCATION);
        self.tail_truncation.fetch_update(Ordering::SeqCst, Ordering::SeqCst, clear).ok()
    }

    /// Clears the recorded offset after a failed truncation.
    pub fn cancel_tail_truncation(&self) {
        self.tail_truncation.store(NO_TRUNCATION, Ordering::SeqCst);
    }
}
