//! The open file descriptions, by FUSE file handle.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use fuser::INodeNo;
use parking_lot::RwLock;
use rustc_hash::FxHashMap;
use rustix::io::Errno;

use super::Updater;
use crate::fuse::convert::node_id;
use crate::fuse::reply::RequestCount;
use crate::namespace::Inode;
use crate::pager::{FencingToken, File};
use crate::vm::Ancestry;

/// An open file description. Open directories have no state.
pub(crate) struct Handle {
    pub(crate) inode: Inode,
    pub(crate) file: Arc<File>,
    pub(crate) token: FencingToken,
    pub(crate) readable: bool,
    pub(crate) writable: bool,
    pub(crate) opener: Ancestry,
    pub(crate) updater: Option<Updater>,
    /// A request must be counted before it tests the fence, so that a revocation can wait for all that
    /// passed.
    pub(crate) requests: RequestCount,
    /// The owner in the last request for a lock, or 0.
    last_locker: AtomicU64,
    is_revoked: AtomicBool,
    /// The number of writes through this handle that took the resize lock.
    extensions: AtomicU32,
    /// The lock owner, which stands for the process, of the last write that no close has followed, or 0.
    last_writer: AtomicU64,
}

impl Handle {
    pub(crate) fn new(token: FencingToken, opener: Ancestry, readable: bool, writable: bool) -> Self {
        Self {
            inode: token.file.inode(),
            file: Arc::clone(&token.file),
            token,
            readable,
            writable,
            opener,
            updater: None,
            requests: RequestCount::default(),
            last_locker: 0.into(),
            is_revoked: false.into(),
            extensions: 0.into(),
            last_writer: 0.into(),
        }
    }

    /// Returns the ID of the kernel's inode.
    pub(crate) fn node(&self) -> INodeNo {
        node_id(self.inode, self.token.fences)
    }

    /// Returns whether mmap(2) permits a shared writable mapping, which requires O_RDWR.
    pub(crate) fn allows_writable_mapping(&self) -> bool {
        self.readable && self.writable
    }

    pub(crate) fn on_write(&self, lock_owner: u64) {
        self.last_writer.store(lock_owner, Ordering::Relaxed);
    }

    /// Returns whether a process that closes a descriptor has thereby completed its writes. A child that
    /// closes the descriptor that it has inherited from the writer has not.
    pub(crate) fn completes_writes(&self, lock_owner: u64) -> bool {
        self.last_writer.compare_exchange(lock_owner, 0, Ordering::Relaxed, Ordering::Relaxed).is_ok()
    }

    pub(crate) fn on_lock_request(&self, owner: u64) {
        self.last_locker.store(owner, Ordering::Release);
    }

    pub(crate) fn has_requested_lock(&self) -> bool {
        self.last_locker.load(Ordering::Acquire) != 0
    }

    /// Fences this handle alone, because its process has lost a lock or its program has lost writes.
    pub(crate) fn revoke(&self) {
        self.is_revoked.store(true, Ordering::Release);
    }

    pub(crate) fn is_revoked(&self) -> bool {
        self.is_revoked.load(Ordering::Acquire)
    }

    pub(crate) fn is_fenced(&self) -> bool {
        self.token.is_fenced() || self.is_revoked()
    }

    /// Counts an extension and decides whether to request the size delegation. The first is skipped because
    /// it may be the only one. Retries are rare because they fail while another node has the file open.
    pub(crate) fn should_request_delegation(&self) -> bool {
        self.extensions.fetch_add(1, Ordering::Relaxed) % 64 == 1
    }
}

#[derive(Default)]
pub(crate) struct Handles(RwLock<Table>);

#[derive(Default)]
struct Table {
    /// File handles are never reused.
    last_fh: u64,
    by_fh: FxHashMap<u64, Arc<Handle>>,
}

impl Handles {
    pub(crate) fn insert(&self, handle: Handle) -> u64 {
        let mut table = self.0.write();
        table.last_fh += 1;
        let fh = table.last_fh;
        table.by_fh.insert(fh, Arc::new(handle));
        fh
    }

    pub(crate) fn get(&self, fh: u64) -> Result<Arc<Handle>, Errno> {
        self.0.read().by_fh.get(&fh).map(Arc::clone).ok_or(Errno::BADF)
    }

    /// Works like [`Self::get`], but fails with ESTALE if the cluster has deleted the file.
    pub(crate) fn get_live(&self, fh: u64) -> Result<Arc<Handle>, Errno> {
        let handle = self.get(fh)?;
        if handle.file.is_deleted() { Err(Errno::STALE) } else { Ok(handle) }
    }

    pub(crate) fn remove(&self, fh: u64) -> Option<Arc<Handle>> {
        self.0.write().by_fh.remove(&fh)
    }

    pub(crate) fn all(&self) -> Vec<Arc<Handle>> {
        self.0.read().by_fh.values().cloned().collect()
    }

    /// Returns the handles through which an owner may have taken record locks on a file.
    pub(super) fn with_record_locks(&self, inode: Inode, owner: u64) -> Vec<u64> {
        let table = self.0.read();
        let mut handles: Vec<_> = table
            .by_fh
            .iter()
            .filter(|(_, handle)| handle.inode == inode && handle.has_requested_lock())
            .collect();
        let is_owners = |handle: &Handle| handle.last_locker.load(Ordering::Acquire) == owner;
        // If several owners share a handle, it knows only the last.
        if handles.iter().any(|(_, handle)| is_owners(handle)) {
            handles.retain(|(_, handle)| is_owners(handle));
        }
        handles.into_iter().map(|(fh, _)| *fh).collect()
    }

    pub(crate) fn opened_by(&self, inode: Inode, process: u32) -> Vec<u64> {
        let table = self.0.read();
        let opened = table
            .by_fh
            .iter()
            .filter(|(_, handle)| handle.inode == inode && handle.opener.process == process);
        opened.map(|(fh, _)| *fh).collect()
    }

    pub(crate) fn numbers(&self) -> Vec<u64> {
        self.0.read().by_fh.keys().copied().collect()
    }

    pub(crate) fn count(&self) -> usize {
        self.0.read().by_fh.len()
    }
}
