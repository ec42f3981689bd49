//! Tracks the open handles of the control file and their claims, and issues file keys.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use scifs_abi::FileKey;

use crate::namespace::Inode;
use crate::sync::futex::BarrierName;

/// Distinguishes control and directory handles from those of regular files.
const CONTROL_HANDLE: u64 = 1 << 63;
const DIRECTORY_HANDLE: u64 = 1 << 62;

#[derive(Default)]
pub(crate) struct ControlFiles {
    /// SipHash with a random key.
    key_hasher: RandomState,
    opened: AtomicU64,
    handles: Mutex<FxHashMap<u64, ControlHandle>>,
    /// The directories of the valid watch keys, by secret. An open directory has at most one.
    watch_keys: Mutex<FxHashMap<u64, Inode>>,
}

#[derive(Default)]
struct ControlHandle {
    /// The inodes on which the handle may have claims.
    claimed: BTreeSet<Inode>,
    /// Barriers that broke when an incarnation ended, once for each thread that has yet to be told.
    lost_barriers: Vec<BarrierName>,
}

impl ControlFiles {
    /// Returns the key for the opens that follow a number of fences.
    pub(crate) fn key(&self, inode: Inode, fences: u32) -> FileKey {
        FileKey { inode, secret: self.key_hasher.hash_one(inode).wrapping_add(fences.into()) }
    }

    /// Returns the number of fences that preceded a key, or `None` if it is forged. There were `raised` in
    /// all.
    pub(crate) fn fences_before(&self, key: FileKey, raised: u32) -> Option<u32> {
        let fences = key.secret.wrapping_sub(self.key_hasher.hash_one(key.inode));
        u32::try_from(fences).ok().filter(|fences| *fences <= raised)
    }

    pub(crate) fn write_key(&self, inode: Inode) -> FileKey {
        FileKey { inode, secret: self.key_hasher.hash_one((inode, "write")) }
    }

    /// Returns a handle for an open directory, which needs no state unless it is asked for a watch key.
    pub(crate) fn open_directory(&self) -> u64 {
        DIRECTORY_HANDLE | self.opened.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns a key that is valid until the handle of the directory is released.
    pub(crate) fn issue_watch_key(&self, directory: Inode, fh: u64) -> FileKey {
        let secret = self.watch_secret(fh);
        self.watch_keys.lock().insert(secret, directory);
        FileKey { inode: directory, secret }
    }

    pub(crate) fn is_watch_key(&self, key: FileKey) -> bool {
        self.watch_keys.lock().get(&key.secret) == Some(&key.inode)
    }

    pub(crate) fn release_directory(&self, fh: u64) {
        self.watch_keys.lock().remove(&self.watch_secret(fh));
    }

    fn watch_secret(&self, fh: u64) -> u64 {
        self.key_hasher.hash_one((fh, "watch"))
    }

    /// Returns a new handle. Handles are never reused.
    pub(crate) fn open(&self) -> u64 {
        let fh = CONTROL_HANDLE | self.opened.fetch_add(1, Ordering::Relaxed);
        self.handles.lock().insert(fh, ControlHandle::default());
        fh
    }

    pub(crate) fn is_open(&self, fh: u64) -> bool {
        self.handles.lock().contains_key(&fh)
    }

    pub(crate) fn add_claim(&self, fh: u64, inode: Inode) {
        if let Some(handle) = self.handles.lock().get_mut(&fh) {
            handle.claimed.insert(inode);
        }
    }

    pub(crate) fn add_lost_barrier(&self, fh: u64, name: BarrierName) {
        if let Some(handle) = self.handles.lock().get_mut(&fh) {
            handle.lost_barriers.push(name);
        }
    }

    /// Returns whether an arrival must fail because the barrier broke with an earlier incarnation.
    pub(crate) fn take_lost_barrier(&self, fh: u64, name: BarrierName) -> bool {
        let take = |lost: &mut Vec<_>| lost.extract_if(.., |lost| *lost == name).next().is_some();
        self.handles.lock().get_mut(&fh).is_some_and(|handle| take(&mut handle.lost_barriers))
    }

    /// Removes a handle and returns the inodes that it had claims on.
    pub(crate) fn remove(&self, fh: u64) -> BTreeSet<Inode> {
        self.handles.lock().remove(&fh).unwrap_or_default().claimed
    }

    /// Forgets a deleted file and returns the handles that had claims on it.
    pub(crate) fn forget(&self, inode: Inode) -> Vec<u64> {
        let mut handles = self.handles.lock();
        handles.iter_mut().filter_map(|(fh, handle)| handle.claimed.remove(&inode).then_some(*fh)).collect()
    }

    pub(crate) fn handles(&self) -> Vec<u64> {
        self.handles.lock().keys().copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watch_key_is_valid_only_for_its_directory_and_while_that_is_open() {
        let files = ControlFiles::default();
        let handles = [files.open_directory(), files.open_directory()];
        let keys = handles.map(|fh| files.issue_watch_key(5, fh));
        assert!(!files.is_watch_key(FileKey { inode: 6, ..keys[0] }));
        files.release_directory(handles[0]);
        assert_eq!(keys.map(|key| files.is_watch_key(key)), [false, true]);
    }
}
