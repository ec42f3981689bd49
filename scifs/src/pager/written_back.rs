//! What the kernel writes back of pages that its cache has.
//!
//! A process may have its memory locked while its kernel waits for this, and whoever has a shard locked may be waiting for that process: a
//! page is mapped for it. So this never waits for a shard. What can't be put in place at once is kept, and put there before
//! anything else happens in the shard.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use super::access::part_of;
use super::fault::PageFault;
use super::file::{File, page_range};
use super::limits::WRITTEN_BACK_MAX;
use super::pages::Pages;
use super::requests::zero_from;
use super::shard::number_of;
use super::turn::{After, Turn};
use super::word::About;
use crate::coherence::{Mode, PageId};

/// A part of a page, from `at` on.
pub(super) struct WrittenBack {
    file: Arc<File>,
    page: PageId,
    at: usize,
    bytes: Vec<u8>,
}

/// Of one shard, but not behind its lock.
#[derive(Default)]
pub(super) struct Inbox {
    some: AtomicBool,
    parts: Mutex<Vec<WrittenBack>>,
}

impl Inbox {
    /// Gives the part back if there are too many.
    fn put(&self, part: WrittenBack) -> Option<WrittenBack> {
        let mut parts = self.parts.lock();
        if parts.len() >= WRITTEN_BACK_MAX {
            return Some(part);
        }
        parts.push(part);
        self.some.store(true, Ordering::Release);
        None
    }

    fn has_some(&self) -> bool {
        self.some.load(Ordering::Acquire)
    }

    fn take(&self) -> Vec<WrittenBack> {
        let mut parts = self.parts.lock();
        self.some.store(false, Ordering::Release);
        std::mem::take(&mut *parts)
    }
}

impl Pages {
    /// Takes in what the kernel writes back of pages that it has.
    pub fn write_back(&self, file: &Arc<File>, offset: u64, data: &[u8]) -> Result<(), PageFault> {
        let (first, last) = page_range(offset, data.len() as u64).ok_or(PageFault::Range)?;
        for index in first..=last {
            let Some(part) = part_of(offset, data.len(), index) else { continue };
            let Some(bytes) = data.get(part.in_range..part.in_range + part.bytes) else { continue };
            let (page, at) = (file.page(index), part.in_page);
            let mut after = After::default();
            if self
                .try_turn_about(About::one(page), &mut after, |turn| turn.put_in_place(file, page, at, bytes))
            {
                continue;
            }
            let number = number_of(page.extent());
            let part = WrittenBack { file: Arc::clone(file), page, at, bytes: bytes.to_vec() };
            let refused = self.written_back.get(number).and_then(|inbox| inbox.put(part));
            if refused.is_some() {
                self.turn(number, &mut after, |turn| turn.put_in_place(file, page, at, bytes));
            }
        }
        Ok(())
    }
}

impl Turn<'_> {
    /// What came while the shard was locked.
    pub(super) fn take_written_back(&mut self) {
        let Some(inbox) = self.pages.written_back.get(self.number).filter(|inbox| inbox.has_some()) else {
            return;
        };
        for WrittenBack { file, page, at, bytes } in inbox.take() {
            self.put_in_place(&file, page, at, &bytes);
        }
    }

    fn put_in_place(&self, file: &File, page: PageId, at: usize, bytes: &[u8]) {
        if !self.is_mapped(page, Mode::Write) {
            return tracing::debug!(?page, "the kernel wrote back a page that isn't its own any more");
        }
        file.touch(page, |frame| frame.write_at(at, bytes));
        if let Some(cut) = file.take_cut_in_kernel(page.index) {
            zero_from(file, page, cut);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pager::files::Files;

    #[test]
    fn parts_come_out_in_order_and_no_more_are_kept_than_allowed() {
        let memory = scios::memory::Memory::new(1 << 20).unwrap();
        let file = Files::new(&memory).get_or_make(7).unwrap();
        let part = |n| WrittenBack { file: Arc::clone(&file), page: file.page(n), at: 0, bytes: vec![1] };
        let inbox = Inbox::default();
        assert!(inbox.take().is_empty());
        let all = 0..WRITTEN_BACK_MAX as u32;
        assert!(all.clone().all(|n| inbox.put(part(n)).is_none()));
        assert!(inbox.put(part(0)).is_some());
        assert!(inbox.take().iter().map(|part| part.page.index).eq(all));
        assert!(inbox.take().is_empty());
    }
}
