//! The memory of a process that is away, as rank 0 knows it.
//!
//! Rank 0 keeps all mappings, so its kernel still judges every change to them. It also keeps the pages of the
//! *absent* ranges, which the worker fetches when the program first touches them. Those are files and what the
//! process has inherited, and so cost rank 0 nothing. All other pages are the worker's, whatever rank 0 has at
//! their addresses.
//!
//! The worker makes the changes in the order in which they were queued, and before it performs any later order.
//! A change therefore needs no round trip of its own.

mod copies;
mod mappings;
mod sources;
mod transfer;

use std::ops::Range;
use std::sync::{Arc, Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};

use copies::Copies;
pub(crate) use copies::{USES_RECORD_LOCKS, before_record_lock};
use rangemap::{RangeMap, RangeSet};
use rustix::io::{Errno, Result};
use serde_bytes::ByteBuf;
pub(crate) use sources::{FileSource, Lineage};
pub(crate) use transfer::DepartError;

use super::page_map::PageMap;
use super::{access, inputs, is_shareable, overlap};
use crate::curfew::Pass;
use crate::link::Key;
use crate::lock;
use crate::peer::Peer;
use crate::wire::{Change, Order, Reply, SourceId};

/// The most data in one message. Its copies for encoding and encryption then stay in the processor's cache.
const MESSAGE_BYTES: usize = 192 << 10;

/// Every access to the program's memory holds this lock, so none overlaps a move. A thread that locks it for
/// writing must have locked the space.
static CURRENT: RwLock<Option<Arc<Image>>> = RwLock::new(None);

pub(super) fn hold() -> RwLockReadGuard<'static, Option<Arc<Image>>> {
    CURRENT.read().expect("a panic ends the process")
}

/// Keeps all other threads from accessing the program's memory through this runtime.
pub(crate) fn hold_exclusively() -> RwLockWriteGuard<'static, Option<Arc<Image>>> {
    CURRENT.write().expect("a panic ends the process")
}

/// Returns `None` unless the process is away. The caller must prevent a move for as long as it relies on that.
pub(crate) fn current() -> Option<Arc<Image>> {
    hold().clone()
}

/// Performs an action if the process is away, and keeps it there meanwhile. The action must not access the
/// program's memory.
pub(crate) fn if_away<T>(action: impl FnOnce(&Image) -> T) -> Option<T> {
    hold().as_deref().map(action)
}

/// What all pages of a mapping have in common.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Region {
    protection: i32,
    file: Option<FileSource>,
    /// It has `MADV_DONTFORK`, or `MADV_WIPEONFORK`.
    is_withheld_on_fork: bool,
    is_wiped_on_fork: bool,
}

impl Region {
    fn new(protection: i32, file: Option<FileSource>) -> Self {
        Self { protection, file, is_withheld_on_fork: false, is_wiped_on_fork: false }
    }

    /// On x86-64, writable pages are readable too.
    fn allows(&self, access: i32) -> bool {
        self.protection & (access | libc::PROT_WRITE) != 0
    }
}

#[derive(Debug, Default)]
struct Map {
    regions: RangeMap<usize, Region>,
    absent: RangeSet<usize>,
    copies: Copies,
    /// A forked child has to open its own.
    page_map: Option<PageMap>,
}

impl Map {
    fn regions_in(&self, range: &Range<usize>) -> Vec<(Range<usize>, Region)> {
        self.regions.overlapping(range).map(|(part, region)| (overlap(part, range), *region)).collect()
    }

    fn absent_in(&self, range: &Range<usize>) -> Vec<Range<usize>> {
        self.absent.overlapping(range).map(|part| overlap(part, range)).collect()
    }

    /// Returns how many bytes from an address on allow an access.
    fn accessible_bytes(&self, address: usize, bytes: usize, access: i32) -> usize {
        let end = address.saturating_add(bytes);
        let mut next = address;
        while next < end
            && let Some((addresses, region)) = self.regions.get_key_value(&next)
            && region.allows(access)
        {
            next = addresses.end.min(end);
        }
        next - address
    }
}

#[derive(Debug)]
pub(crate) struct Image {
    pub(crate) peer: Peer,
    pub(crate) pass: Pass,
    key: Key,
    /// The source under which the worker looks for inherited pages.
    inherited: SourceId,
    /// The unit in which absent pages are fetched.
    chunk_bytes: usize,
    map: Mutex<Map>,
}

/// Accesses on behalf of the program. The caller holds [`CURRENT`].
impl Image {
    /// Returns `None` for memory that stays on rank 0.
    pub(super) fn accessible_bytes(&self, address: usize, bytes: usize, access: i32) -> Option<usize> {
        is_moved(address).then(|| lock(&self.map).accessible_bytes(address, bytes, access))
    }

    /// Reads up to the first inaccessible byte, and returns the number of bytes read.
    pub(super) fn read(&self, address: usize, bytes: &mut [u8]) -> usize {
        if inputs::read(address, bytes) {
            return bytes.len();
        }
        let mut done = 0;
        while done < bytes.len() {
            match self.read_piece(address + done, &mut bytes[done..]) {
                0 => break,
                count => done += count,
            }
        }
        done
    }

    fn read_piece(&self, address: usize, bytes: &mut [u8]) -> usize {
        if !is_moved(address) {
            let count = bytes_that_stay(address, bytes.len());
            return access::read_here(address, &mut bytes[..count]);
        }
        let map = lock(&self.map);
        let wanted = address..address + map.accessible_bytes(address, bytes.len(), libc::PROT_READ);
        if wanted.is_empty() {
            return 0;
        }
        if let Some(absent) = map.absent.get(&address) {
            return access::read_here(address, &mut bytes[..overlap(absent, &wanted).len()]);
        }
        let present = map.absent.gaps(&wanted).next().expect("the first byte is present");
        let ticket = self.peer.ask(Order::Read { address, bytes: present.len().min(MESSAGE_BYTES) });
        drop(map);
        let Some(Reply::Bytes(found)) = self.peer.take_reply(ticket) else { unreachable!("a read has data") };
        bytes[..found.len()].copy_from_slice(&found);
        found.len()
    }

    /// Writes up to the first inaccessible byte, and returns the number of bytes written.
    pub(super) fn write(&self, address: usize, bytes: &[u8]) -> usize {
        let mut done = 0;
        while done < bytes.len() {
            let rest = &bytes[done..];
            match self.write_piece(address + done, &rest[..rest.len().min(MESSAGE_BYTES)]) {
                0 => break,
                count => done += count,
            }
        }
        done
    }

    fn write_piece(&self, address: usize, bytes: &[u8]) -> usize {
        if !is_moved(address) {
            return access::write_here(address, &bytes[..bytes_that_stay(address, bytes.len())]);
        }
        let mut map = lock(&self.map);
        let written = &bytes[..self.prepare_write(&mut map, address, bytes.len())];
        if !written.is_empty() {
            inputs::note_write(address, written);
            self.peer.queue(Change::Write { address, bytes: ByteBuf::from(written) });
        }
        written.len()
    }

    /// Supplies the pages of a write, and returns how many of its bytes can be written.
    fn prepare_write(&self, map: &mut Map, address: usize, bytes: usize) -> usize {
        // Threads that are running in the worker see the data at once, and it may tell them of a change to a file.
        self.verify_copies_in(map);
        let writable = address..address + map.accessible_bytes(address, bytes, libc::PROT_WRITE);
        while !writable.is_empty()
            && let Some(absent) = map.absent_in(&writable).first()
        {
            if !self.supply_chunk(map, absent.start) {
                return absent.start - address;
            }
        }
        writable.len()
    }

    /// Replaces a word if it has the value `old`, and returns the value that it has had.
    pub(super) fn exchange(&self, address: usize, old: u32, new: u32) -> Result<u32> {
        let mut map = lock(&self.map);
        if self.prepare_write(&mut map, address, size_of::<u32>()) == 0 {
            return Err(Errno::FAULT);
        }
        match self.peer.request(Order::Exchange { address, old, new }) {
            Reply::Word(found) => found.ok_or(Errno::FAULT),
            reply => unreachable!("the reply is {reply:?}"),
        }
    }

    /// Makes sure that the worker has the page of an address. Returns false if it lies beyond the end of its file.
    pub(crate) fn supply(&self, address: usize) -> bool {
        let mut map = lock(&self.map);
        !map.absent.contains(&address) || self.supply_chunk(&mut map, address)
    }

    /// Works like [`Self::supply`], but also returns false for a page that cannot be read.
    pub(crate) fn supply_data(&self, address: usize) -> bool {
        self.supply(address) && lock(&self.map).accessible_bytes(address, 1, libc::PROT_READ) == 1
    }
}

/// Returns whether the memory at an address moves with its process.
pub(super) fn is_moved(address: usize) -> bool {
    is_shareable(address) && super::shared().program_addresses().any(|part| part.contains(&address))
}

/// Returns how many bytes precede the next memory that moves.
fn bytes_that_stay(address: usize, bytes: usize) -> usize {
    let distances = super::shared().program_addresses().filter_map(|part| part.start.checked_sub(address));
    distances.fold(bytes, usize::min)
}
