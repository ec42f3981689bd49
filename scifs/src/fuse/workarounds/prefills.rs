//! Keeps a prefill of the page cache from overwriting a store, or from blocking a truncation.
//!
//! NOTIFY_STORE overwrites a page even if it is dirty. While a prefill is under way, another thread may fault
//! on one of its pages, get it through a READ, and store to it. That READ can be neither delayed nor failed: it
//! holds the page's lock, for which the prefill waits, and an error may raise SIGBUS.
//!
//! The prefill is cut short instead. The kernel locks each page before it accesses the source of that page's
//! data, so it has not yet done so when the READ arrives. The source is a memfd, which the daemon truncates
//! before it replies. The prefill then fails with EFAULT at that page, and leaves it alone.
//!
//! Kernel readahead would need none of this, but it would add a second READ to every fault on a contended page.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::fs::{MemfdFlags, memfd_create};
use scios::limits::PAGE_BYTES;
use scios::memory::{Region, RegionSlice};

use crate::namespace::Inode;
use crate::pager::PREFILL_PAGES_MAX;

const BUFFER_BYTES: u64 = PREFILL_PAGES_MAX as u64 * PAGE_BYTES as u64;

/// The prefills of a mount, and the requests that limit them.
#[derive(Default)]
pub(crate) struct Prefills(Mutex<State>);

#[derive(Default)]
struct State {
    /// The unanswered READs for each page of a file.
    reads: BTreeMap<(Inode, u32), Reads>,
    /// Has an entry for each truncation in progress.
    paused: Vec<Inode>,
    /// Has at most one entry for each FUSE worker, as has `spare_buffers`.
    running: Vec<Running>,
    spare_buffers: Vec<Buffer>,
}

struct Reads {
    count: u32,
    since: Instant,
}

struct Running {
    inode: Inode,
    /// The pages that may still be stored. Only the end changes.
    pages: Range<u32>,
    /// Exists while the kernel may be copying writable pages.
    buffer: Option<Buffer>,
}

/// A source of data that can be withdrawn while the kernel is copying it.
struct Buffer {
    memfd: File,
    region: Arc<Region>,
}

/// Counts a READ as unanswered until it is dropped.
pub(crate) struct PendingRead {
    prefills: Arc<Prefills>,
    inode: Inode,
    page: u32,
}

/// Prevents new prefills of a file until it is dropped.
pub(crate) struct Pause {
    prefills: Arc<Prefills>,
    inode: Inode,
}

/// A prefill that READs can shorten. It must exist before the pages are granted.
pub(crate) struct Prefill<'a> {
    prefills: &'a Prefills,
    inode: Inode,
    first: u32,
}

impl Prefills {
    /// Records a READ. Once this has succeeded, no prefill overwrites a store that follows the reply.
    pub(crate) fn on_read(self: &Arc<Self>, inode: Inode, page: u32) -> io::Result<PendingRead> {
        let mut state = self.0.lock();
        for running in &mut state.running {
            if running.inode == inode && running.pages.contains(&page) {
                if let Some(buffer) = &running.buffer {
                    buffer.memfd.set_len(bytes_of(running.pages.start..page) as u64)?;
                }
                running.pages.end = page;
            }
        }
        state.reads.entry((inode, page)).or_insert(Reads { count: 0, since: Instant::now() }).count += 1;
        Ok(PendingRead { prefills: Arc::clone(self), inode, page })
    }

    pub(crate) fn has_read_older_than(&self, inode: Inode, age: Duration) -> bool {
        self.0
            .lock()
            .reads
            .range((inode, 0)..=(inode, u32::MAX))
            .any(|(_, reads)| reads.since.elapsed() > age)
    }

    pub(crate) fn pause(self: &Arc<Self>, inode: Inode) -> Pause {
        self.0.lock().paused.push(inode);
        Pause { prefills: Arc::clone(self), inode }
    }

    pub(crate) fn is_running(&self, inode: Inode) -> bool {
        self.0.lock().running.iter().any(|running| running.inode == inode)
    }

    /// Starts a prefill at page `first`, unless it would have to end there.
    pub(crate) fn begin(&self, inode: Inode, first: u32) -> Option<Prefill<'_>> {
        let mut state = self.0.lock();
        if state.paused.contains(&inode) || state.position(inode, first).is_some() {
            return None;
        }
        let mut end = first.saturating_add(PREFILL_PAGES_MAX);
        if let Some(((_, page), _)) = state.reads.range((inode, first)..(inode, end)).next() {
            end = *page;
        }
        if end == first {
            return None;
        }
        state.running.push(Running { inode, pages: first..end, buffer: None });
        Some(Prefill { prefills: self, inode, first })
    }
}

impl State {
    fn position(&self, inode: Inode, first: u32) -> Option<usize> {
        self.running.iter().position(|running| running.inode == inode && running.pages.start == first)
    }

    fn running_mut(&mut self, prefill: &Prefill<'_>) -> &mut Running {
        let index =
            self.position(prefill.inode, prefill.first).expect("a prefill is listed until it is dropped");
        &mut self.running[index]
    }
}

impl Prefill<'_> {
    /// Returns the number of pages before the first that the kernel has asked for.
    pub(crate) fn pages_max(&self) -> u32 {
        self.prefills.0.lock().running_mut(self).pages.len() as u32
    }

    /// Copies the frames of writable pages, and returns the source from which the kernel must take them.
    pub(crate) fn make_withdrawable(&self, frames: &[RegionSlice]) -> io::Result<RegionSlice> {
        let spare = self.prefills.0.lock().spare_buffers.pop();
        let buffer = spare.map_or_else(Buffer::new, Ok)?;
        let copy = buffer.fill(frames)?;

        let mut state = self.prefills.0.lock();
        let running = state.running_mut(self);
        running.buffer = Some(buffer);
        // A READ may have arrived since the pages were granted.
        copy.part(0, copy.bytes().min(bytes_of(running.pages.clone()))).map_err(io::Error::other)
    }
}

impl Buffer {
    fn new() -> io::Result<Self> {
        let memfd = File::from(memfd_create("scifs-prefill", MemfdFlags::CLOEXEC)?);
        let region = Region::map(memfd.try_clone()?.into(), BUFFER_BYTES).map_err(io::Error::other)?;
        Ok(Self { memfd, region })
    }

    fn fill(&self, frames: &[RegionSlice]) -> io::Result<RegionSlice> {
        // The previous use may have truncated it.
        self.memfd.set_len(BUFFER_BYTES)?;
        let mut filled = 0;
        for frame in frames {
            let target = self.region.slice(filled as u64, frame.bytes()).map_err(io::Error::other)?;
            target.copy_from(frame).map_err(io::Error::other)?;
            filled += frame.bytes();
        }
        self.region.slice(0, filled).map_err(io::Error::other)
    }
}

impl Drop for Prefill<'_> {
    fn drop(&mut self) {
        let mut state = self.prefills.0.lock();
        if let Some(index) = state.position(self.inode, self.first) {
            let running = state.running.swap_remove(index);
            state.spare_buffers.extend(running.buffer);
        }
    }
}

impl Drop for PendingRead {
    fn drop(&mut self) {
        let mut state = self.prefills.0.lock();
        let key = (self.inode, self.page);
        match state.reads.get_mut(&key) {
            Some(reads) if reads.count > 1 => reads.count -= 1,
            _ => drop(state.reads.remove(&key)),
        }
    }
}

impl Drop for Pause {
    fn drop(&mut self) {
        let mut state = self.prefills.0.lock();
        if let Some(index) = state.paused.iter().position(|inode| *inode == self.inode) {
            state.paused.swap_remove(index);
        }
    }
}

fn bytes_of(pages: Range<u32>) -> usize {
    pages.len() * PAGE_BYTES
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsFd;

    use scios::memory::write_gather;

    use super::*;

    fn frames(pages: usize) -> [RegionSlice; 1] {
        [Region::new("test", (pages * PAGE_BYTES) as u64).unwrap().whole()]
    }

    /// Returns the number of pages of a source that the kernel can copy.
    fn readable_pages(source: &RegionSlice) -> usize {
        let sink = tempfile::tempfile().unwrap();
        write_gather(sink.as_fd(), [&[], &[]], std::slice::from_ref(source)).unwrap_or(0) / PAGE_BYTES
    }

    #[test]
    fn a_read_ends_a_prefill_at_its_page_whenever_it_arrives() {
        let prefills = Arc::new(Prefills::default());
        let before = prefills.on_read(1, 18).unwrap();
        let _other_file = prefills.on_read(2, 11).unwrap();
        let prefill = prefills.begin(1, 10).unwrap();
        assert_eq!(prefill.pages_max(), 8);

        drop(prefills.on_read(1, 16).unwrap());
        let source = prefill.make_withdrawable(&frames(8)).unwrap();
        assert_eq!(readable_pages(&source), 6);
        drop(prefills.on_read(1, 13).unwrap());
        assert_eq!(readable_pages(&source), 3);

        drop(prefill);
        drop(before);
        let next = prefills.begin(1, 10).unwrap();
        assert_eq!(readable_pages(&next.make_withdrawable(&frames(12)).unwrap()), 12);
    }

    #[test]
    fn no_prefill_starts_during_a_truncation_of_its_file() {
        let prefills = Arc::new(Prefills::default());
        let [first, second] = [prefills.pause(1), prefills.pause(1)];
        drop(first);
        assert!(prefills.begin(1, 0).is_none());
        assert!(prefills.begin(2, 0).is_some());
        drop(second);
        assert!(prefills.begin(1, 0).is_some());
    }
}
