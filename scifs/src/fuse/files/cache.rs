//! The kernel's page cache behind the mount, as pages see it.

use std::ffi::OsStr;
use std::fmt;
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, MutexGuard, RwLock};

use crate::vm::Attaching;
use crate::fuse::kernel::{Notifier, is_worker};
use crate::pager::{File, ForKernel, KernelCache};

/// Exists before the mount does; until then, and on a node without a mount, there is nothing to drop.
pub(super) struct MountedCache {
    notifier: OnceLock<Notifier>,
    workers: usize,
    /// Other programs than the kernel that have pages.
    attaching: OnceLock<Arc<dyn Attaching>>,
    /// By inode: locked for reading while the kernel is given pages that it has not asked for.
    giving: [RwLock<()>; LOCKS],
    /// By inode: locked while the kernel is told how long a file is, so that it hears the newest size last.
    sizing: [Mutex<()>; LOCKS],
}

/// Files that share a lock only wait for each other a little.
const LOCKS: usize = 64;

impl MountedCache {
    pub(super) fn new(workers: usize) -> Self {
        Self {
            notifier: OnceLock::new(),
            workers,
            attaching: OnceLock::new(),
            giving: std::array::from_fn(|_| RwLock::default()),
            sizing: std::array::from_fn(|_| Mutex::default()),
        }
    }

    pub(super) fn share(&self, attaching: &Arc<dyn Attaching>) {
        self.attaching.get_or_init(|| Arc::clone(attaching));
    }

    pub(super) fn mounted(&self, notifier: Notifier) {
        if self.notifier.set(notifier).is_err() {
            tracing::error!("a node was mounted twice");
        }
    }

    /// Nothing before there is a mount, and on nodes without one.
    pub(super) fn notifier(&self) -> Option<&Notifier> {
        self.notifier.get()
    }

    /// Mappings of the file reach up to its end now.
    pub(super) fn grow(&self, file: &File) {
        if let Some(attaching) = self.attaching.get() {
            attaching.resized(file.inode(), file.size());
        }
        let _sizing = self.sizing(file.inode());
        self.grow_in_kernel(file.inode(), file.size());
    }

    /// Whoever tells the kernel a file's size finds it out and tells it as long as this is there.
    pub(super) fn sizing(&self, inode: u64) -> MutexGuard<'_, ()> {
        by_inode(&self.sizing, inode).lock()
    }

    /// The kernel alone takes the file for at least so long, until it is told otherwise.
    pub(super) fn grow_in_kernel(&self, inode: u64, size: u64) {
        let Some(notifier) = self.notifier.get() else { return };
        if let Err(error) = notifier.grow(inode, size) {
            tracing::debug!(%error, inode, size, "the kernel was not told that a file has grown");
        }
    }

    /// A directory is somewhere else now. The kernel would find it there as well, but not while it moves it on. Waits for whoever changes the
    /// directory in which it was.
    pub(super) fn forget_name(&self, parent: u64, name: &OsStr) {
        let Some(notifier) = self.notifier.get() else { return };
        if let Err(error) = notifier.inval_entry(parent, name) {
            tracing::debug!(%error, parent, "the kernel did not forget a name");
        }
    }

    /// A mapping of the file gets a page.
    pub(super) fn fill(&self, file: &Arc<File>) {
        if let Some(notifier) = self.notifier.get().filter(|notifier| notifier.copies() && file.has_writers())
        {
            let theirs = Arc::clone(file);
            notifier.give(file.inode(), move || theirs.has_writers());
        }
    }

    /// A file that programs could write to was closed.
    pub(super) fn end_writing(&self, file: &File) {
        file.end_writing();
        if let Some(notifier) = self.notifier.get().filter(|_| !file.has_writers()) {
            notifier.end_writing(file.inode(), || file.has_writers());
        }
    }

    pub(super) fn drop_all(&self, inode: u64) {
        // A length of 0 stands for everything behind the offset.
        self.drop_pages(inode, 0, 0);
    }
}

fn by_inode<T>(locks: &[T; LOCKS], inode: u64) -> &T {
    let [first, ..] = locks;
    locks.get(inode as usize % LOCKS).unwrap_or(first)
}

impl KernelCache for MountedCache {
    fn drop_pages(&self, inode: u64, offset: u64, bytes: u64) {
        let Some(notifier) = self.notifier.get() else { return };
        // What was granted before may be on its way to the cache.
        drop(by_inode(&self.giving, inode).write());
        if let Err(error) = notifier.inval_inode(inode, offset, bytes) {
            // The mount is gone, and its page cache with it.
            tracing::debug!(%error, inode, "the kernel did not drop pages");
        }
    }

    fn take_pages(&self, file: &Arc<File>, offset: u64, bytes: u64) {
        let Some(notifier) = self.notifier.get() else { return };
        let (inode, theirs) = (file.inode(), Arc::clone(file));
        notifier.write_back(inode, offset, bytes, move || theirs.has_writers());
        self.drop_pages(inode, offset, bytes);
        notifier.wait_for_copies(inode, offset, bytes);
    }

    fn give(&self, inode: u64, grant: &mut dyn FnMut() -> Option<ForKernel>) {
        let Some(notifier) = self.notifier.get() else { return };
        // Who drops pages comes first.
        let Some(_giving) = by_inode(&self.giving, inode).try_read() else { return };
        let Some(pages) = grant() else { return };
        if let Err(error) = notifier.store(inode, pages.offset, &pages.frames) {
            // It will ask for them.
            tracing::debug!(%error, inode, "the kernel did not take pages");
        }
    }

    fn is_worker(&self) -> bool {
        is_worker()
    }

    fn leave_to_workers(&self) {
        if let Some(notifier) = self.notifier.get() {
            notifier.leave_to_workers();
        }
    }

    fn workers(&self) -> usize {
        self.workers
    }
}

impl fmt::Debug for MountedCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MountedCache").field("workers", &self.workers).finish_non_exhaustive()
    }
}
