//! Detects sequential access, including interleaved streams, to decide how many pages to map per fault.

use crate::pager::MruList;
use crate::vm::limits::RUN_PAGES_MAX;

/// The most recent sequential streams of a process, typically one per thread.
#[derive(Clone, Debug, Default)]
pub(super) struct FaultAround(MruList<Stream>);

#[derive(Clone, Copy, Debug)]
struct Stream {
    inode: u64,
    /// The page that faults next if the stream continues.
    next: u32,
    pages: u32,
    /// The page of the latest fault.
    last: u32,
}

impl FaultAround {
    /// Records a fault and returns how many pages to map, starting at `page`.
    pub(super) fn touch(&mut self, inode: u64, page: u32) -> u32 {
        let next = page.saturating_add(1);
        let continues = |stream: &Stream| stream.inode == inode && stream.next == page && page > 0;
        // A store that follows a load does not start a new stream.
        if self.0.find(continues).is_none()
            && self.0.find(|stream| stream.inode == inode && stream.last == page).is_some()
        {
            return 1;
        }
        let Some(stream) = self.0.find(continues) else {
            self.0.put(Stream { inode, next, pages: 1, last: page });
            return 1;
        };
        stream.next = next;
        stream.last = page;
        stream.pages = (stream.pages * 2).min(RUN_PAGES_MAX);
        stream.pages
    }

    /// Advances the stream past the pages that were actually mapped.
    pub(super) fn mapped(&mut self, inode: u64, page: u32, pages: u32) {
        let next = page.saturating_add(1);
        if let Some(stream) = self.0.find(|stream| stream.inode == inode && stream.next == next) {
            stream.next = page.saturating_add(pages);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sequential_access_grows_the_window() {
        let mut stream = FaultAround::default();
        let mut page = 0;
        let mut faults = 0;
        while page < 10 * RUN_PAGES_MAX {
            let pages = stream.touch(7, page);
            stream.mapped(7, page, pages);
            page += pages;
            faults += 1;
        }
        assert!(faults < 20, "{faults}");
    }

    #[test]
    fn random_access_maps_single_pages() {
        let mut stream = FaultAround::default();
        assert!((0..100).all(|n| stream.touch(7, n * 7_919 % 10_007) == 1));
        assert_eq!((stream.touch(7, 5), stream.touch(8, 6), stream.touch(8, 7)), (1, 1, 2));
    }
}
