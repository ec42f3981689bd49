//! Controls the kernel's page cache through FUSE notifications.
//!
//! A notification may block on a READ or a writeback WRITE of the same page. The calling thread must not owe
//! the reply to such a READ or hold a lock that the WRITE handler needs, and at least one FUSE worker must
//! stay free to serve them.

use std::cell::Cell;
use std::ffi::OsStr;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use fuser::{INodeNo, Notifier};
use parking_lot::RwLock;
use rustix::io::Errno;

use crate::failpoint::{self, Step};
use crate::fuse::convert::{PAGE, node_id};
use crate::fuse::inodes::{Call, InodeTable, Outcome};
use crate::fuse::workarounds::{Prefills, StoreNotifier, WritebackBarrier};
use crate::pager::{File, FileTable, KernelCache, PrefillGrant};

/// Inodes are hashed onto this many locks. A collision causes only a short wait.
const LOCK_STRIPES: usize = 64;

/// The delay before a failed invalidation is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(100);

thread_local! {
    static IS_FUSE_WORKER: Cell<bool> = const { Cell::new(false) };
}

/// Records that the calling thread reads requests from `/dev/fuse`.
pub(crate) fn mark_fuse_worker() {
    IS_FUSE_WORKER.set(true);
}

struct Connection {
    notifier: Notifier,
    store: StoreNotifier,
}

/// The page cache of the mount. Until [`Self::connect`] is called, all notifications are no-ops.
pub(crate) struct PageCache {
    connection: OnceLock<Connection>,
    barrier: OnceLock<Arc<WritebackBarrier>>,
    files: Arc<FileTable>,
    fuse_workers: usize,
    /// Held shared during a prefill, so that an invalidation can wait for it.
    prefill_locks: [RwLock<()>; LOCK_STRIPES],
    inodes: Arc<InodeTable>,
    pub(crate) prefills: Arc<Prefills>,
}

impl PageCache {
    pub(super) fn new(fuse_workers: usize, files: &Arc<FileTable>, inodes: &Arc<InodeTable>) -> Self {
        Self {
            connection: OnceLock::new(),
            barrier: OnceLock::new(),
            files: Arc::clone(files),
            fuse_workers,
            prefill_locks: std::array::from_fn(|_| RwLock::default()),
            inodes: Arc::clone(inodes),
            prefills: Arc::default(),
        }
    }

    pub(crate) fn connect(&self, notifier: Notifier, device: impl AsFd) -> io::Result<()> {
        let connection = Connection { notifier, store: StoreNotifier::new(device)? };
        self.connection.set(connection).map_err(|_| io::Error::other("the node is already mounted"))
    }

    /// Returns the connection's descriptor of `/dev/fuse`.
    pub(crate) fn device(&self) -> Option<BorrowedFd<'_>> {
        Some(self.connection.get()?.store.device())
    }

    pub(crate) fn set_barrier(&self, barrier: WritebackBarrier) {
        self.barrier.get_or_init(|| Arc::new(barrier));
    }

    /// Raises the kernel's `i_size` to at least `size`, and then blocks on the lock of the last page.
    pub(super) fn extend(&self, node: INodeNo, size: u64) -> io::Result<()> {
        self.connection.get().ok_or(io::ErrorKind::NotConnected)?.store.extend(node.0, size)
    }

    /// Blocks until the present holders of an inode's lock have released it.
    pub(crate) fn await_lock(&self, node: INodeNo) -> io::Result<()> {
        // The kernel locks the inode before it checks that it is a directory, and no entry has this name.
        match self
            .connection
            .get()
            .ok_or(io::ErrorKind::NotConnected)?
            .notifier
            .inval_entry(node, ".".as_ref())
        {
            Err(error) if Errno::from_io_error(&error) == Some(Errno::NOTDIR) => Ok(()),
            result => result,
        }
    }

    /// Drops the old dentry of a renamed directory. A lookup would move the dentry too, but cannot do so
    /// during another rename. Blocks on the parent's inode lock.
    pub(crate) fn invalidate_entry(&self, parent: u64, name: &OsStr) {
        self.notify("inval_entry", parent, |connection| {
            connection.notifier.inval_entry(INodeNo(parent), name)
        });
    }

    pub(crate) fn invalidate_file(&self, inode: u64) {
        // A length of 0 extends to the end of the file.
        self.invalidate(inode, 0, 0);
    }

    /// Blocks until the kernel has written back and dropped its present copy of a page.
    pub(crate) fn drop_page(&self, inode: u64, page: u64) {
        match self.files.get(inode) {
            Some(file) => self.invalidate_writable(&file, page * PAGE, PAGE),
            None => self.invalidate(inode, page * PAGE, PAGE),
        }
    }

    /// Empties the kernel inode of a fenced file for good, after the pager has revoked its pages. Blocks.
    pub(super) fn retire_node(&self, file: &File) {
        // The pager no longer tracks truncated pages.
        self.invalidate_file(file.inode());
        if let Some(barrier) = self.barrier.get() {
            barrier.unregister(caching_node(file), || false);
        }
    }

    fn caching_node(&self, inode: u64) -> u64 {
        self.files.get(inode).map_or(inode, |file| caching_node(&file))
    }

    /// Calls `done` once pages of the file may enter the cache, or with the reason why stores to them would
    /// be unsafe. Does not block.
    pub(crate) fn prepare_fill(&self, file: &Arc<File>, done: impl FnOnce(io::Result<()>) + Send + 'static) {
        let Some(barrier) = self.barrier.get() else { return done(Ok(())) };
        if !barrier.is_needed() && !file.is_lazy() {
            return done(Ok(()));
        }
        if !file.has_writers() {
            // A later writer cannot store to this page, because mmap(2) empties the file's page cache.
            return done(Ok(()));
        }
        let file = Arc::clone(file);
        let is_needed = barrier.is_needed();
        // Without a descriptor, a release invalidates the pages instead.
        let done = move |result| done(if is_needed { result } else { Ok(()) });
        let node = caching_node(&file);
        barrier.register(node, move || file.has_writers() && caching_node(&file) == node, done);
    }

    /// Makes the kernel ignore the attributes in the replies to all pending requests. Does not block.
    pub(crate) fn invalidate_attributes(&self, node: INodeNo) {
        // A negative offset leaves the pages alone. This allocates nothing, and fails only without a mount.
        self.notify("inval_inode", node.0, |connection| connection.notifier.inval_inode(node, -1, 0));
    }

    /// Records the release of a handle that allowed writable mappings.
    pub(crate) fn remove_writer(&self, file: &File) {
        file.kernel().end_writing();
        if let Some(barrier) = self.barrier.get()
            && !file.has_writers()
        {
            barrier.unregister(caching_node(file), || file.has_writers());
        }
    }

    /// Sends a notification whose failure cannot expose stale data, and is therefore only logged.
    fn notify(&self, kind: &str, inode: u64, send: impl FnOnce(&Connection) -> io::Result<()>) {
        if let Some(connection) = self.connection.get()
            && let Err(error) = send(connection)
        {
            tracing::debug!(%error, kind, inode, "FUSE notification failed");
        }
    }
}

impl Connection {
    /// Repeats a step of an invalidation until it succeeds, or the inode or the mount is gone. Giving up
    /// would let another node have a page that processes can still access here.
    fn retry(&self, inode: u64, step: impl Fn() -> io::Result<()>) {
        while let Err(error) = step() {
            if error.kind() == io::ErrorKind::NotFound || self.store.is_disconnected() {
                return;
            }
            tracing::warn!(%error, inode, "failed to invalidate the page cache; retrying");
            std::thread::sleep(RETRY_DELAY);
        }
    }
}

/// Returns the node ID of the one kernel inode that may have pages of the file.
fn caching_node(file: &File) -> u64 {
    node_id(file.inode(), file.fences().enforced()).0
}

fn stripe<T>(locks: &[T; LOCK_STRIPES], inode: u64) -> &T {
    &locks[inode as usize % LOCK_STRIPES]
}

impl KernelCache for PageCache {
    fn invalidate(&self, inode: u64, offset: u64, bytes: u64) {
        let Some(connection) = self.connection.get() else { return };
        // Wait for pages that have been granted but not yet stored.
        drop(stripe(&self.prefill_locks, inode).write());
        let node = INodeNo(self.caching_node(inode));
        connection.retry(inode, || {
            if failpoint::fails(Step::Invalidate) {
                return Err(io::ErrorKind::OutOfMemory.into());
            }
            connection.notifier.inval_inode(node, offset.cast_signed(), bytes.cast_signed())
        });
    }

    fn invalidate_writable(&self, file: &Arc<File>, offset: u64, bytes: u64) {
        self.invalidate(file.inode(), offset, bytes);
        if let Some(barrier) = self.barrier.get()
            && let Some(connection) = self.connection.get()
        {
            connection.retry(file.inode(), || barrier.wait(caching_node(file), offset, bytes));
        }
    }

    fn write_back(&self, inode: u64) -> bool {
        self.barrier.get().is_some_and(|barrier| barrier.write_back(self.caching_node(inode)))
    }

    fn prefill(&self, inode: u64, first: u32, grant: &mut PrefillGrant<'_>) {
        self.notify("store", inode, |connection| {
            // A pending invalidation has priority.
            let Some(_guard) = stripe(&self.prefill_locks, inode).try_read() else { return Ok(()) };
            let Some(prefill) = self.prefills.begin(inode, first) else { return Ok(()) };
            let node = INodeNo(self.caching_node(inode));
            let offset = u64::from(first) * PAGE;
            let end = offset + u64::from(prefill.pages_max()) * PAGE;
            let Some(size) = self.inodes.with(node, |record| record.belief.begin_prefill(offset, end)) else {
                return Ok(());
            };
            let stored = match grant((size.saturating_sub(offset) / PAGE) as u32) {
                Some(pages) if !pages.is_writable => connection.store.store(node.0, offset, &pages.frames),
                // The file's first writer may have come after `prepare_fill`.
                Some(pages) if self.barrier.get().is_some_and(|barrier| barrier.protects(node.0)) => prefill
                    .make_withdrawable(&pages.frames)
                    .and_then(|source| connection.store.store(node.0, offset, &[source])),
                _ => Ok(()),
            };
            self.inodes.update(node, |record| record.belief.finish(Call::Prefill { size }, Outcome::Done));
            stored
        });
    }

    fn is_worker(&self) -> bool {
        IS_FUSE_WORKER.get()
    }

    fn workers(&self) -> usize {
        self.fuse_workers
    }
}
