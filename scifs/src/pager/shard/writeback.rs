//! Queues kernel writebacks that arrive while their shard is locked.
//!
//! A process may hold its `mmap_lock` while it waits for a writeback, and the holder of the shard lock may be
//! waiting to map a page into that process. A writeback must therefore not block on the shard lock. The next
//! thread to lock the shard applies the queued writebacks before anything else.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use scios::sync::Mutex;

use crate::coherence::PageId;
use crate::pager::file::File;
use crate::pager::limits::QUEUED_WRITEBACKS_MAX;

pub(super) struct Writeback {
    pub(super) file: Arc<File>,
    pub(super) page: PageId,
    /// The offset of `bytes` within the page.
    pub(super) offset: usize,
    pub(super) bytes: Vec<u8>,
}

#[derive(Default)]
pub(super) struct WritebackQueue {
    /// Lets `take` skip the lock in the common case.
    non_empty: AtomicBool,
    entries: Mutex<Vec<Writeback>>,
}

impl WritebackQueue {
    /// Appends a writeback. Returns false if the queue is full.
    pub(super) fn push(&self, writeback: Writeback) -> bool {
        let mut entries = self.entries.lock();
        if entries.len() >= QUEUED_WRITEBACKS_MAX {
            return false;
        }
        entries.push(writeback);
        self.non_empty.store(true, Ordering::Release);
        true
    }

    pub(super) fn take(&self) -> Vec<Writeback> {
        if !self.non_empty.load(Ordering::Acquire) {
            return Vec::new();
        }
        let mut entries = self.entries.lock();
        self.non_empty.store(false, Ordering::Release);
        std::mem::take(&mut *entries)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pager::file::FileTable;

    #[test]
    fn queue_is_fifo_and_bounded() {
        let memory = scios::memory::Memory::new(1 << 20).unwrap();
        let file = FileTable::new(&memory).get_or_create(7).unwrap();
        let entry = |n| Writeback { file: Arc::clone(&file), page: file.page(n), offset: 0, bytes: vec![1] };
        let queue = WritebackQueue::default();
        assert!(queue.take().is_empty());
        let all = 0..QUEUED_WRITEBACKS_MAX as u32;
        assert!(all.clone().all(|n| queue.push(entry(n))));
        assert!(!queue.push(entry(0)));
        assert!(queue.take().iter().map(|entry| entry.page.index).eq(all));
        assert!(queue.take().is_empty());
    }
}
