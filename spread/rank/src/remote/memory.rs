//! The private memory of a process that is away, in its worker.
//!
//! It is a patchwork of anonymous memory, private mappings of the [store](super::store), and absent ranges. The
//! last are mappings of an empty file, so they have their real protection and cause SIGBUS when they are touched.

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::{AsRawFd, OwnedFd};
use std::rc::Rc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;

use rustix::fs::MemfdFlags;
use rustix::io::Result;
use scifs_spread_abi::PAGE_BYTES;
use serde_bytes::ByteBuf;

use super::store::{EMPTY, POSITIONS_END, Slots, ZEROS};
use crate::broker::Client;
use crate::clocks;
use crate::cpu::Call;
use crate::memory::page_map::PageMap;
use crate::memory::{self, WRITABLE};
use crate::report::OrFail;
use crate::wire::{Change, Offer, Page, SourceId};

/// A mapping keeps its source alive, so a descriptor only saves a request to the broker.
const OPEN_SOURCES_MAX: usize = 128;

/// The default of `vm.max_map_count`.
const USUAL_MAPPINGS_MAX: usize = 65_530;

/// The worker has used half of its mappings.
pub(super) static IS_CROWDED: AtomicBool = AtomicBool::new(false);

/// An offer whose missing pages are on their way.
struct Delivery {
    offer: Offer,
    /// This is `None` if the store cannot be used.
    slots: Option<Slots>,
    missing: Vec<usize>,
}

pub(super) struct Memory {
    empty_file: OwnedFd,
    sources: BTreeMap<SourceId, Rc<File>>,
    delivery: Option<Delivery>,
    /// The changes that may follow before the mappings are counted again.
    spare_changes: usize,
    /// The pages that have yet to return to rank 0.
    packed: VecDeque<Range<usize>>,
}

fn map(address: usize, bytes: usize, protection: i32, file: Option<(&dyn AsRawFd, usize)>) -> Result<usize> {
    let mut flags = libc::MAP_PRIVATE | libc::MAP_NORESERVE;
    if address != 0 {
        flags |= libc::MAP_FIXED;
    }
    if file.is_none() {
        flags |= libc::MAP_ANONYMOUS;
    }
    let (file, offset) = file.map_or((usize::MAX, 0), |(file, offset)| (file.as_raw_fd() as usize, offset));
    Call::new(libc::SYS_mmap, &[address, bytes, protection as usize, flags as usize, file, offset]).make()
}

fn protect(range: &Range<usize>, protection: i32) -> Result<()> {
    Call::new(libc::SYS_mprotect, &[range.start, range.len(), protection as usize]).make().map(drop)
}

/// Moves pages that may belong to several mappings.
fn move_pages(range: &Range<usize>, target: usize) -> Result<()> {
    let flags = (libc::MREMAP_MAYMOVE | libc::MREMAP_FIXED) as usize;
    let mut next = range.start;
    while next < range.end {
        let bytes = memory::end_of_mapping(next, range.end).min(range.end) - next;
        Call::new(libc::SYS_mremap, &[next, bytes, bytes, flags, target + (next - range.start)]).make()?;
        next += bytes;
    }
    Ok(())
}

impl Memory {
    pub(super) fn new(bytes: usize, fixed: Option<Range<usize>>) -> io::Result<Self> {
        // Without this file, the memory could never return.
        PageMap::open()?;
        memory::start_privately(bytes);
        if let Some(addresses) = fixed {
            memory::shared().set_fixed(addresses);
        }
        let empty_file = rustix::fs::memfd_create("scifs-spread-absent", MemfdFlags::CLOEXEC)?;
        Ok(Self {
            empty_file,
            sources: BTreeMap::new(),
            delivery: None,
            spare_changes: USUAL_MAPPINGS_MAX / 8,
            packed: VecDeque::new(),
        })
    }

    pub(super) fn map(&self, range: &Range<usize>, protection: i32, is_absent: bool) -> Result<()> {
        let file: Option<(&dyn AsRawFd, usize)> = is_absent.then_some((&self.empty_file, 0));
        if !memory::is_shareable(range.start) {
            // This is a copy of a mapping of rank 0. It is as old as the last round trip, and so must be the time.
            clocks::distrust_estimates();
        }
        let flags = [range.start, range.len(), libc::MADV_DONTDUMP as usize];
        map(range.start, range.len(), protection, file)?;
        // A core dump would have to go through all that malloc has reserved.
        Call::new(libc::SYS_madvise, &flags).make().map(drop)
    }

    /// Rank 0 has told the program that the change has been made, so a failure ends the process.
    pub(super) fn apply(&mut self, change: Change) {
        if change.data_bytes() == 0 {
            self.expect_mappings();
        }
        if matches!(change, Change::Unmap(_)) {
            // A descriptor would keep a source in the store after its last mapping.
            self.sources.clear();
        }
        let result = match change {
            Change::Map { range, protection, is_absent } => self.map(&range, protection, is_absent),
            Change::Unmap(range) => Call::new(libc::SYS_munmap, &[range.start, range.len()]).make().map(drop),
            Change::Protect { range, protection } => protect(&range, protection),
            Change::Move { range, target } => move_pages(&range, target),
            Change::Advise { range, advice } => {
                // This is only a hint, which the pages of the store do not accept.
                let _ = Call::new(libc::SYS_madvise, &[range.start, range.len(), advice as usize]).make();
                Ok(())
            }
            Change::Write { address, bytes } => memory::write(address, &bytes[..]),
            Change::Restore { address, protection, bytes } if protection & libc::PROT_WRITE == 0 => {
                let range = address..address + bytes.len();
                protect(&range, WRITABLE)
                    .and_then(|()| memory::write(address, &bytes[..]))
                    .and_then(|()| protect(&range, protection))
            }
            Change::Restore { address, bytes, .. } => {
                memory::populate(&(address..address + bytes.len()));
                memory::write(address, &bytes[..])
            }
        };
        result.or_fail("change the memory of a process; check vm.max_map_count and the free memory");
    }

    /// Prepares for a change that can split a mapping in three. The patchwork can thus have far more mappings
    /// than the program. It starts afresh when the process has been on rank 0.
    fn expect_mappings(&mut self) {
        self.spare_changes = self.spare_changes.saturating_sub(1);
        if self.spare_changes == 0 {
            let limit = std::fs::read_to_string("/proc/sys/vm/max_map_count").unwrap_or_default();
            let limit = limit.trim().parse().unwrap_or(USUAL_MAPPINGS_MAX);
            let used =
                std::fs::read("/proc/self/maps").unwrap_or_default().split(|byte| *byte == b'\n').count();
            IS_CROWDED.store(used > limit / 2, SeqCst);
            self.spare_changes = limit / 8;
        }
    }

    /// Returns the indices of the pages whose data the rank lacks. If there are none, the pages are mapped.
    pub(super) fn consider(&mut self, offer: Offer, broker: &Client) -> Vec<usize> {
        let has_common_pages = offer.pages.iter().any(|page| matches!(page, Page::Common(_)));
        let slots = if has_common_pages { self.lock_slots(&offer, broker) } else { None };
        let is_missing = |index: &usize| match &offer.pages[*index] {
            Page::Common(digest) => slots.as_ref().is_none_or(|slots| slots.digests[*index] != *digest),
            Page::Zero | Page::Own(_) => false,
        };
        let missing: Vec<_> = (0..offer.pages.len()).filter(is_missing).collect();
        self.delivery = Some(Delivery { offer, slots, missing: missing.clone() });
        if missing.is_empty() {
            self.complete(&[]);
        }
        missing
    }

    fn lock_slots(&mut self, offer: &Offer, broker: &Client) -> Option<Slots> {
        let end =
            offer.position.checked_add(offer.pages.len() * PAGE_BYTES).filter(|it| *it <= POSITIONS_END)?;
        if !self.sources.contains_key(&offer.source) {
            if self.sources.len() == OPEN_SOURCES_MAX {
                self.sources.clear();
            }
            self.sources.insert(offer.source, Rc::new(broker.open_source(offer.source).ok()?));
        }
        Slots::lock(Rc::clone(&self.sources[&offer.source]), offer.position..end).ok()
    }

    /// Maps the pages of the last offer, given the data of the missing ones.
    pub(super) fn complete(&mut self, data: &[u8]) {
        self.expect_mappings();
        let delivery = self.delivery.take().expect("an offer precedes its data");
        delivery
            .install(data)
            .or_fail("map the pages of a process; check vm.max_map_count and the free memory");
    }

    /// Finds the pages in some ranges that rank 0 does not have. The program does not run here again.
    pub(super) fn pack(&mut self, ranges: &[Range<usize>]) {
        let mut find = || {
            let page_map = PageMap::open()?;
            for range in ranges {
                protect(range, libc::PROT_READ)?;
                self.packed.extend(page_map.anonymous(range)?);
            }
            io::Result::Ok(())
        };
        find().or_fail("return the memory of a process");
    }

    /// Returns about this many bytes of those pages, and nothing at their end.
    pub(super) fn collect(&mut self, mut room: usize) -> Vec<(usize, ByteBuf)> {
        let mut runs = Vec::new();
        while room > 0
            && let Some(run) = self.packed.pop_front()
        {
            let mut bytes = vec![0; run.len().min(room)];
            memory::read_bytes(run.start, &mut bytes).or_fail("return the memory of a process");
            room -= bytes.len();
            if bytes.len() < run.len() {
                self.packed.push_front(run.start + bytes.len()..run.end);
            }
            runs.push((run.start, ByteBuf::from(bytes)));
        }
        runs
    }
}

impl Delivery {
    fn install(mut self, data: &[u8]) -> io::Result<()> {
        let mut received = vec![None; self.offer.pages.len()];
        for (index, page) in self.missing.iter().zip(data.chunks(PAGE_BYTES)) {
            received[*index] = Some(page);
        }
        if let Some(slots) = &mut self.slots {
            fill_empty_slots(slots, &self.offer.pages, &received)?;
        }
        // The worker gets a private copy of each page that differs from its slot.
        let mut copies = Vec::new();
        for (index, page) in self.offer.pages.iter().enumerate() {
            let in_slot = self.slots.as_ref().map_or(ZEROS, |slots| slots.digests[index]);
            match page {
                Page::Own(bytes) => copies.push((index, &bytes[..])),
                Page::Zero if in_slot != ZEROS => copies.push((index, &[0; PAGE_BYTES])),
                Page::Common(digest) if in_slot != *digest => {
                    copies.extend(received[index].map(|it| (index, it)))
                }
                Page::Zero | Page::Common(_) => {}
            }
        }

        let Offer { address, protection, position, .. } = self.offer;
        let bytes = self.offer.pages.len() * PAGE_BYTES;
        let file = self.slots.as_ref().map(|slots| (slots.file() as &dyn AsRawFd, position));
        if copies.is_empty() {
            map(address, bytes, protection, file)?;
            return Ok(());
        }
        // Other threads must never see the pages before they are complete.
        let start = map(0, bytes, WRITABLE, file)?;
        for (index, page) in copies {
            #[allow(unsafe_code)]
            // SAFETY: the mapping is new and writable, and nothing else refers to it.
            unsafe {
                ((start + index * PAGE_BYTES) as *mut u8).copy_from_nonoverlapping(page.as_ptr(), PAGE_BYTES);
            }
        }
        protect(&(start..start + bytes), protection)?;
        let flags = (libc::MREMAP_MAYMOVE | libc::MREMAP_FIXED) as usize;
        Call::new(libc::SYS_mremap, &[start, bytes, bytes, flags, address]).make()?;
        Ok(())
    }
}

fn fill_empty_slots(slots: &mut Slots, pages: &[Page], received: &[Option<&[u8]>]) -> io::Result<()> {
    let mut has_changed = false;
    for (index, page) in pages.iter().enumerate() {
        if slots.digests[index] != EMPTY {
            continue;
        }
        match (page, received[index]) {
            (Page::Common(digest), Some(data)) => {
                slots.fill(index, data)?;
                slots.digests[index] = *digest;
            }
            (Page::Zero, _) => {
                slots.clear(index..index + 1)?;
                slots.digests[index] = ZEROS;
            }
            _ => continue,
        }
        has_changed = true;
    }
    if has_changed { slots.publish() } else { Ok(()) }
}
