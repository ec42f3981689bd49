//! Tracks the truncations that have extended a file, but not yet the mappings on every node.
//!
//! A kernel drops stores beyond the size that it knows, so such a truncation must not report success. It cannot
//! always wait either: its kernel holds back the file's dirty pages until the reply, and the other kernel may
//! need one of them before it can take the new size. The other node then reports [`ShortMappings`], and the
//! truncation fails with EINTR, which releases the pages. Repeating the call waits for that node again.

use parking_lot::Mutex;
use rustc_hash::FxHashSet;

use crate::namespace::Inode;

/// The files whose mappings on this node do not reach the end that an acknowledged truncation has set. It has
/// one entry for each such truncation.
#[derive(Default)]
pub(crate) struct ShortMappings(Mutex<Vec<Inode>>);

impl ShortMappings {
    pub(crate) fn insert(&self, inode: Inode) {
        self.0.lock().push(inode);
    }

    pub(crate) fn remove(&self, inode: Inode) {
        let mut files = self.0.lock();
        let position = files.iter().position(|other| *other == inode);
        files.swap_remove(position.expect("each entry is removed once"));
    }

    pub(crate) fn contains(&self, inode: Inode) -> bool {
        self.0.lock().contains(&inode)
    }
}

/// Identifies a truncation and its repetitions.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Growth {
    pub(crate) inode: Inode,
    pub(crate) thread: u32,
    pub(crate) size: u64,
}

/// The local truncations that have extended their file, and whose caller has had no result other than EINTR.
///
/// Many runtimes repeat such a call unasked. It must not cut off what has been appended since its first attempt.
#[derive(Default)]
pub(crate) struct UnconfirmedGrowths(Mutex<FxHashSet<Growth>>);

impl UnconfirmedGrowths {
    pub(crate) fn insert(&self, growth: Growth) {
        self.0.lock().insert(growth);
    }

    pub(crate) fn remove(&self, growth: Growth) {
        self.0.lock().remove(&growth);
    }

    pub(crate) fn contains(&self, growth: Growth) -> bool {
        self.0.lock().contains(&growth)
    }

    pub(crate) fn forget_file(&self, inode: Inode) {
        self.0.lock().retain(|growth| growth.inode != inode);
    }
}
