//! A model of the processes on the fast path, and of what `scifs::vm` does to their page tables.
//!
//! A load or store is a `pread` or `pwrite` of the real memfd, which is allowed while the model has a page
//! table entry for it. A hole in the memfd removes the entries, as it does in the kernel.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};
use std::os::fd::{AsRawFd, BorrowedFd, RawFd};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::fs::SeekFrom;
use scifs::coherence::Mode;
use scifs::pager::{FaultRange, File, MapGrant, Pager, PagerError, ProcessMappings};
use scifs_interleave::step;
use scios::WorkerPool;
use scios::limits::{MEMFD_START, PAGE_BYTES};
use scios::sync::{sleep, wait_for_reply};

use super::PageBytes;
use super::plan::{NodePlan, pick};
use super::runtime::fail;

const RETRY_DELAY: Duration = Duration::from_micros(100);

/// The page table entries of all processes on all nodes.
#[derive(Default)]
pub(super) struct PageTables(Mutex<BTreeMap<Entry, Mode>>);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    memfd: RawFd,
    page: u32,
    process: usize,
}

impl PageTables {
    pub(super) fn on_punch(&self, memfd: BorrowedFd<'_>, bytes: Range<u64>) {
        let page_at = |offset: u64| ((offset - MEMFD_START) / PAGE_BYTES as u64) as u32;
        // A hole before the first page unmaps the whole file.
        let pages = if bytes.start < MEMFD_START {
            0..=u32::MAX
        } else {
            page_at(bytes.start)..=page_at(bytes.end - 1)
        };
        let entries = entries_of(memfd.as_raw_fd(), pages);
        self.0.lock().retain(|entry, _| !entries.contains(entry));
    }
}

fn entries_of(memfd: RawFd, pages: RangeInclusive<u32>) -> RangeInclusive<Entry> {
    Entry { memfd, page: *pages.start(), process: 0 }..=Entry {
        memfd,
        page: *pages.end(),
        process: usize::MAX,
    }
}

/// The processes of one node.
pub(super) struct Processes {
    tables: Arc<PageTables>,
    can_write_protect: bool,
    has_huge_pages: bool,
    fault_threads: WorkerPool,
    memfds: Mutex<BTreeMap<u64, RawFd>>,
    /// The pages that the daemon has mapped and not revoked, by inode. The kernel may have unmapped them.
    present: Mutex<BTreeSet<(u64, u32)>>,
}

/// One process's mapping of one file.
#[derive(Clone)]
pub(super) struct Mapping {
    processes: Arc<Processes>,
    pager: Arc<Pager>,
    file: Arc<File>,
    process: usize,
    has_stored: bool,
}

impl Processes {
    pub(super) fn new(tables: &Arc<PageTables>, plan: &NodePlan) -> Self {
        Self {
            tables: Arc::clone(tables),
            can_write_protect: plan.can_write_protect,
            has_huge_pages: plan.has_huge_pages,
            fault_threads: WorkerPool::new("faults", 3, usize::MAX),
            memfds: Mutex::default(),
            present: Mutex::default(),
        }
    }

    pub(super) fn attach(self: &Arc<Self>, pager: &Arc<Pager>, file: &Arc<File>, process: usize) -> Mapping {
        file.memory().expose_empty(0..0);
        let memfd = file.memory().open_memfd().expect("a memfd can be created").as_raw_fd();
        self.memfds.lock().insert(file.inode(), memfd);
        if self.has_huge_pages {
            file.memory().expect_huge_pages();
        }
        Mapping {
            processes: Arc::clone(self),
            pager: Arc::clone(pager),
            file: Arc::clone(file),
            process,
            has_stored: false,
        }
    }
}

impl ProcessMappings for Processes {
    fn write_protect(&self, inode: u64, first: u32, pages: u32) -> bool {
        step();
        if self.can_write_protect
            && let Some(&memfd) = self.memfds.lock().get(&inode)
        {
            for (_, mode) in self.tables.0.lock().range_mut(entries_of(memfd, first..=first + (pages - 1))) {
                *mode = Mode::Read;
            }
        }
        step();
        self.can_write_protect
    }

    fn kill_mappers(&self, inode: u64, page: u32) -> bool {
        fail(format!("page {page} of inode {inode} could not be unmapped"))
    }

    fn may_be_mapped(&self, inode: u64, page: u32) -> bool {
        self.present.lock().contains(&(inode, page))
    }

    fn on_unmapped(&self, inode: u64, page: u32) {
        self.present.lock().remove(&(inode, page));
    }
}

impl Mapping {
    /// Faults until the process may access a page. That holds until the caller lets another thread run.
    pub(super) fn fault_in(&mut self, page: u32, mode: Mode) {
        self.has_stored |= mode == Mode::Write;
        while self.mode_of(page) < Some(mode) {
            let pages_left = (self.file.size() / PAGE_BYTES as u64) as u32 - page;
            let range = FaultRange {
                page,
                pages_max: pick(&[1, 1, 1, 4, 64]).min(pages_left),
                shared_max: pick(&[1, 16]).min(pages_left),
                has_stored: self.has_stored,
            };
            let result = wait_for_reply(|reply| {
                let this = self.clone();
                let serve = move || {
                    let mapping = this.clone();
                    this.pager.io().process_fault(&this.file, range, mode, move |result| {
                        reply.send(result.map(|grant| mapping.install(page, grant)));
                        // The process may run at once, while the daemon still has the shard locked.
                        sleep(Duration::from_micros(pick(&[0, 10])));
                    });
                };
                self.processes.fault_threads.execute(serve).expect("the queue has no limit");
            });
            match result {
                Some(Ok(())) => {}
                Some(Err(PagerError::Busy)) => sleep(RETRY_DELAY),
                Some(Err(error)) => fail(format!("a fault on page {page} has failed: {error}")),
                None => fail(format!("a fault on page {page} got no reply")),
            }
        }
    }

    pub(super) fn load(&self, page: u32) -> PageBytes {
        let mut bytes = [0; PAGE_BYTES];
        assert_eq!(rustix::io::pread(self.memfd(), &mut bytes, position(page)), Ok(PAGE_BYTES));
        bytes
    }

    pub(super) fn store(&self, offset: u64, bytes: &[u8]) {
        assert_eq!(rustix::io::pwrite(self.memfd(), bytes, MEMFD_START + offset), Ok(bytes.len()));
    }

    fn install(&self, page: u32, MapGrant { mode, pages, pages_before, arrived, .. }: MapGrant<'_>) {
        for neighbour in (page - pages_before..page + pages).filter(|neighbour| *neighbour != page) {
            self.map(neighbour, mode);
        }
        if let Some(arrived) = arrived {
            // UFFDIO_COPY fails if the memfd has a frame already.
            if self.has_frame(page) {
                assert!(arrived.store());
            } else {
                self.store(u64::from(page) * PAGE_BYTES as u64, arrived.bytes());
                arrived.mark_stored();
            }
        }
        if !self.has_frame(page) {
            self.file.frames().allocate_frame(page);
        }
        if !self.processes.can_write_protect && mode == Mode::Write && self.mode_of(page) == Some(Mode::Read)
        {
            self.file.frames().unmap_frame(page);
        }
        self.map(page, mode);
    }

    fn map(&self, page: u32, mode: Mode) {
        self.processes.present.lock().insert((self.file.inode(), page));
        if self.has_frame(page) {
            let mut entries = self.processes.tables.0.lock();
            let held = entries.entry(self.entry(page)).or_insert(mode);
            if self.processes.can_write_protect {
                *held = mode.max(*held);
            }
        }
    }

    fn mode_of(&self, page: u32) -> Option<Mode> {
        self.processes.tables.0.lock().get(&self.entry(page)).copied()
    }

    fn has_frame(&self, page: u32) -> bool {
        rustix::fs::seek(self.memfd(), SeekFrom::Data(position(page))) == Ok(position(page))
    }

    fn entry(&self, page: u32) -> Entry {
        Entry { memfd: self.memfd().as_raw_fd(), page, process: self.process }
    }

    fn memfd(&self) -> BorrowedFd<'_> {
        self.file.memory().file().expect("the memfd of a mapped file stays open")
    }
}

fn position(page: u32) -> u64 {
    MEMFD_START + u64::from(page) * PAGE_BYTES as u64
}
