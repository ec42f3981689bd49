//! Moves pages between rank 0 and the worker: when the process leaves, on demand, and when it returns.

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Mutex;

use rangemap::RangeSet;
use scifs_spread_abi::{Machine, PAGE_BYTES};
use serde_bytes::ByteBuf;

use super::sources::Digester;
use super::{FileSource, Image, Lineage, MESSAGE_BYTES, Map, Region, is_moved, overlap};
use crate::cpu::Call;
use crate::curfew::Pass;
use crate::link::{Key, Route};
use crate::lock;
use crate::memory::page_map::{Entry, PageMap};
use crate::memory::{self, access, aligned_around, aligned_pieces, paging};
use crate::peer::{AttachError, Peer};
use crate::procfs::{self, KernelMapping};
use crate::report::OrFail;
use crate::wire::{Change, Offer, Order, Page, Reply};

const CHUNK_BYTES_MIN: usize = 1 << 20;
/// Each chunk can become a mapping in the worker, and `vm.max_map_count` is often 65,530.
const CHUNKS_MAX: usize = 1 << 14;
const ZERO_PAGE: [u8; PAGE_BYTES] = [0; _];

/// Why a process stays where it is. Nothing has changed then.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DepartError {
    #[error("its memory cannot be examined ({0}); it needs /proc and free descriptors, and must be dumpable")]
    Examine(#[from] io::Error),
    #[error(transparent)]
    Attach(#[from] AttachError),
    #[error("rank {0} has too little free memory")]
    Room(usize),
    #[error("rank {rank} cannot map its memory: {problem}")]
    Refused { rank: usize, problem: String },
}

/// The process's memory before it leaves.
#[derive(Default)]
struct Survey {
    map: Map,
    /// The pages that nobody else has.
    own: Vec<Range<usize>>,
    /// The mappings for which the program wants huge pages.
    huge: Vec<Range<usize>>,
}

impl Survey {
    fn take(executable: &Path) -> io::Result<Self> {
        let page_map = PageMap::open()?;
        let mut survey = Self::default();
        for mapping in procfs::mappings_with_flags()? {
            for addresses in memory::shared().program_addresses() {
                let part = overlap(&mapping.addresses, &addresses);
                if !part.is_empty() {
                    survey.add(&mapping, part, executable, &page_map)?;
                }
            }
        }
        survey.map.page_map = Some(page_map);
        Ok(survey)
    }

    fn add(
        &mut self,
        mapping: &KernelMapping,
        part: Range<usize>,
        executable: &Path,
        page_map: &PageMap,
    ) -> io::Result<()> {
        let file = (!mapping.is_anonymous).then(|| {
            let path = if mapping.is_copy_of_executable() { executable } else { mapping.path() };
            FileSource::new(path, mapping.identity, mapping.addresses.start, mapping.offset)
        });
        let KernelMapping { protection, is_withheld_on_fork, is_wiped_on_fork, .. } = *mapping;
        self.map
            .regions
            .insert(part.clone(), Region { protection, file, is_withheld_on_fork, is_wiped_on_fork });
        if file.is_some() {
            self.map.absent.insert(part);
            return Ok(());
        }
        if mapping.wants_huge_pages {
            self.huge.push(part.clone());
        }
        // Units may be evicted at any time, so the kernel's list alone would miss some.
        let paging::Contents { resident, far } = paging::contents_of(&part);
        for range in far {
            for piece in aligned_pieces(range, CHUNK_BYTES_MIN) {
                self.map.absent.insert(overlap(&aligned_around(piece.start, CHUNK_BYTES_MIN), &part));
            }
        }
        let mut pieces = Vec::new();
        for run in RangeSet::from_iter(page_map.used(&part)?.into_iter().chain(resident)) {
            let entries = page_map.entries(&run)?;
            for piece in aligned_pieces(run.clone(), CHUNK_BYTES_MIN) {
                let entries = &entries[(piece.start - run.start) / PAGE_BYTES..][..piece.len() / PAGE_BYTES];
                if entries.iter().any(|entry| entry.is_shared()) {
                    self.map.absent.insert(overlap(&aligned_around(piece.start, CHUNK_BYTES_MIN), &part));
                }
                pieces.push(piece);
            }
        }
        self.own.extend(pieces.into_iter().filter(|piece| !self.map.absent.contains(&piece.start)));
        Ok(())
    }
}

/// Performs an action while some pages of one region allow an access. The program does not run on rank 0.
fn with_access<T>(range: &Range<usize>, region: Region, access: i32, action: impl FnOnce() -> T) -> T {
    if region.allows(access) {
        return action();
    }
    memory::protect_here(range.clone(), access).or_fail("access the program's memory");
    let result = action();
    memory::protect_here(range.clone(), region.protection).or_fail("protect the program's memory");
    result
}

/// Reads pages of rank 0, up to the first that lies beyond the end of its file.
fn read_pages(range: &Range<usize>, region: Region) -> Vec<u8> {
    let mut bytes = vec![0; range.len()];
    let count = with_access(range, region, libc::PROT_READ, || access::read_here(range.start, &mut bytes));
    bytes.truncate(count - count % PAGE_BYTES);
    bytes
}

fn release(range: &Range<usize>) {
    // If this fails, as it does for locked pages, rank 0 merely keeps an outdated copy.
    let _ = paging::change(Call::new(
        libc::SYS_madvise,
        &[range.start, range.len(), libc::MADV_DONTNEED as usize],
    ));
}

impl Image {
    /// Moves the memory to a new worker, and returns how many bytes it has sent. No thread may be using it.
    pub(crate) fn depart(
        peer: Peer,
        pass: Pass,
        key: Key,
        lineage: Lineage,
        executable: &Path,
    ) -> Result<(Self, usize), DepartError> {
        let Survey { map, own, huge } = Survey::take(executable)?;
        let regions = map.regions.iter().map(|(range, region)| (range.clone(), region.protection)).collect();
        let absent = map.absent.iter().flat_map(|absent| map.regions_in(absent));
        let absent = absent.map(|(range, region)| (range, region.protection)).collect();
        if let Reply::Refusal(problem) = peer.request(Order::Lay { regions, absent }) {
            return Err(DepartError::Refused { rank: peer.rank, problem });
        }
        for range in huge {
            peer.queue(Change::Advise { range, advice: libc::MADV_HUGEPAGE });
        }
        for piece in own.iter().cloned().flat_map(|run| aligned_pieces(run, MESSAGE_BYTES)) {
            let region = *map.regions.get(&piece.start).expect("the pages are mapped");
            let bytes = ByteBuf::from(read_pages(&piece, region));
            assert_eq!(bytes.len(), piece.len(), "anonymous memory is readable");
            peer.queue(Change::Restore { address: piece.start, protection: region.protection, bytes });
            release(&piece);
        }
        let absent_bytes: usize = map.absent.iter().map(Range::len).sum();
        let chunk_bytes = (absent_bytes / CHUNKS_MAX).next_power_of_two().max(CHUNK_BYTES_MIN);
        let image = Self { peer, pass, key, inherited: lineage.id, chunk_bytes, map: Mutex::new(map) };
        image.send_machine();
        Ok((image, own.iter().map(Range::len).sum()))
    }

    /// Gives the worker what the library reads of the board.
    fn send_machine(&self) {
        let address = std::ptr::from_ref::<Machine>(&memory::board().machine) as usize;
        let mut bytes = vec![0; size_of::<Machine>()];
        access::read_here(address, &mut bytes);
        self.peer.queue(Change::Write { address, bytes: ByteBuf::from(bytes) });
    }

    /// Gives the worker the absent pages around an address. Returns false if its own page cannot be read.
    pub(super) fn supply_chunk(&self, map: &mut Map, address: usize) -> bool {
        let (addresses, &region) = map.regions.get_key_value(&address).expect("absent pages are mapped");
        // The chunks of a file are the same in every process, wherever that has mapped it.
        let position_of = |address| region.file.map_or(address, |file| file.offset_of(address));
        let chunk_start = address.saturating_sub(position_of(address) % self.chunk_bytes);
        let absent = map.absent.get(&address).expect("the page is absent");
        let chunk = overlap(&overlap(addresses, absent), &(chunk_start..chunk_start + self.chunk_bytes));

        // Reading a page maps it, and the map would then no longer show whose it is.
        map.page_map = map.page_map.take().or_else(|| PageMap::open().ok());
        let entries = map.page_map.as_ref().and_then(|it| it.entries(&chunk).ok()).unwrap_or_default();
        let bytes = read_pages(&chunk, region);
        // No page may be newer than a copy, whether it belongs to that copy or to another file.
        self.verify_copies_in(map);
        if !map.absent.contains(&address) {
            return true;
        }
        let supplied = chunk.start..chunk.start + bytes.len();
        if !supplied.contains(&address) {
            return false;
        }
        let contents: Vec<_> = bytes.chunks(PAGE_BYTES).collect();
        let is_own = |index: usize| {
            let entry = entries.get(index).copied().unwrap_or(Entry::UNUSED);
            entry.is_anonymous() && (region.file.is_some() || !entry.is_shared())
        };
        let digester = Digester::new(&self.key);
        let describe = |(index, page): (usize, &&[u8])| {
            if is_own(index) {
                Page::Own(ByteBuf::from(*page))
            } else if **page == ZERO_PAGE {
                Page::Zero
            } else {
                Page::Common(digester.digest(page))
            }
        };
        let offer = Offer {
            address: supplied.start,
            protection: region.protection,
            source: region.file.map_or(self.inherited, |file| file.id),
            position: position_of(supplied.start),
            pages: contents.iter().enumerate().map(describe).collect(),
        };
        let Reply::Missing(missing) = self.peer.request(Order::Offer(offer)) else {
            unreachable!("an offer has an answer")
        };
        if !missing.is_empty() {
            let pages: Vec<_> = missing.into_iter().map(|index| contents[index]).collect();
            self.peer.tell(Order::Complete(ByteBuf::from(pages.concat())));
        }
        for (index, page) in supplied.clone().step_by(PAGE_BYTES).enumerate() {
            if is_own(index) && is_moved(page) {
                release(&(page..page + PAGE_BYTES));
            }
        }
        map.absent.remove(supplied);
        true
    }

    /// Fetches the pages that only the worker has, and ends it. No thread may be using the memory.
    pub(crate) fn bring_back(&self) {
        let mut map = lock(&self.map);
        self.drop_copies_in(&mut map, &(0..usize::MAX));
        let present = map.regions.iter().flat_map(|(range, _)| map.absent.gaps(range));
        self.peer.tell(Order::Pack(present.collect()));
        // The worker reads the next pages while these are being stored.
        let mut ticket = self.peer.ask(Order::Collect { bytes: MESSAGE_BYTES });
        loop {
            let next = self.peer.ask(Order::Collect { bytes: MESSAGE_BYTES });
            let Some(Reply::Pages(runs)) = self.peer.take_reply(std::mem::replace(&mut ticket, next)) else {
                unreachable!("the worker returns pages")
            };
            if runs.is_empty() {
                break;
            }
            paging::review_now();
            for (address, bytes) in runs {
                let range = address..address + bytes.len();
                let region = *map.regions.get(&address).expect("the pages are mapped");
                let written = with_access(&range, region, libc::PROT_WRITE, || {
                    memory::populate(&range);
                    access::write_here(address, &bytes)
                });
                // Otherwise a file has been truncated, and the kernel would have discarded these pages too.
                assert!(written == bytes.len() || region.file.is_some(), "anonymous memory is writable");
            }
        }
        self.peer.close();
    }

    /// Has the worker fork, and returns the child's image. The memory must not change until rank 0 has forked
    /// too. Returns `None` if a resource is lacking.
    pub(crate) fn fork(&self) -> Option<Self> {
        let mut map = lock(&self.map);
        // Only this process has the descriptors with which its copies are verified.
        self.drop_copies_in(&mut map, &(0..usize::MAX));
        let map = Map { regions: map.regions.clone(), absent: map.absent.clone(), ..Map::default() };
        let pass = Pass::take(self.peer.rank).ok()?;
        let route = Route::random()?;
        if let Reply::Refusal(_) = self.peer.request(Order::Fork(route)) {
            return None;
        }
        let peer = self.peer.connect_to_child(&self.key, route)?;
        let child = Self { peer, pass, map: Mutex::new(map), ..*self };
        let mut map = lock(&child.map);
        for (range, region) in map.regions_in(&(0..usize::MAX)) {
            if region.is_withheld_on_fork {
                child.remove(&mut map, range);
            } else if region.is_wiped_on_fork {
                child.reset(&mut map, range, region);
            }
        }
        drop(map);
        Some(child)
    }
}
