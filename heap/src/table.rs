//! The hash tables of names, types, descriptions and interned objects, which map byte strings to a word and a
//! payload.
//!
//! A table is an open-addressed array of pointers to records. Each change is committed by one store, so a
//! crash can only leak a record or an array.

use crate::Error;
use crate::allocator::Allocator;
use crate::memory::Word;
use crate::region::{Guard, Region, Space, offset};

pub(crate) const NAME_BYTES_MAX: usize = 4096;
const CAPACITY_MIN: usize = 16;
pub(crate) const TOMBSTONE: u64 = 1;
/// The part of a slot that holds the record's address. The rest repeats the hash, so that a probe does not
/// fetch the pages of unrelated records.
pub(crate) const ADDRESS: u64 = (1 << 48) - 1;
/// A record starts with its value, its hash, and the lengths of its key and payload.
pub(crate) const RECORD_HEADER_BYTES: usize = 32;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Names,
    Types,
    Interned,
    /// What tools show for a type. The key is its ID. Programs never read this table.
    Descriptions,
}

impl Kind {
    /// Returns the file offset of the table's lock, which the address of its array follows.
    pub(crate) fn offset(self) -> usize {
        offset::TABLES + self as usize * 64
    }
}

/// A locked table.
pub(crate) struct Table<'r> {
    region: &'r Region,
    guard: Guard<'r>,
    /// The address of the array, whose first word is its capacity.
    array: &'r Word,
    /// At least the number of slots that are not empty.
    used: &'r Word,
    /// A counter for the table's user.
    pub(crate) counter: &'r Word,
}

#[derive(Clone, Copy)]
pub(crate) struct Record<'r> {
    region: &'r Region,
    slot: &'r Word,
    address: usize,
    key_bytes: usize,
    payload_bytes: usize,
}

/// FNV-1a with a final mix. It is part of the file format.
fn hash(key: &[u8]) -> u64 {
    let hash = key
        .iter()
        .fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3));
    (hash ^ hash >> 32).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(24)
}

pub(crate) fn check_name(name: &[u8]) -> Result<&[u8], Error> {
    if (1..=NAME_BYTES_MAX).contains(&name.len()) { Ok(name) } else { Err(Error::Name) }
}

/// Returns the size of the internal object at an address that was read from the heap.
fn size_at(region: &Region, address: usize, what: &'static str) -> Result<usize, Error> {
    match region.object_at(address) {
        Some((Space::Internal, bytes)) if bytes >= RECORD_HEADER_BYTES => Ok(bytes),
        _ => Err(Error::Corrupt { what, address }),
    }
}

/// Iterates over the slots of an array, starting where a hash belongs.
fn probe(region: &Region, array: usize, capacity: usize, hash: u64) -> impl Iterator<Item = &Word> {
    (0..capacity)
        .map(move |step| region.memory.word(array + 8 + (hash as usize % capacity + step) % capacity * 8))
}

impl<'r> Record<'r> {
    fn at(region: &'r Region, slot: &'r Word) -> Result<Self, Error> {
        let address = (slot.get() & ADDRESS) as usize;
        let what = "an invalid table record";
        let room = size_at(region, address, what)? - RECORD_HEADER_BYTES;
        let [key_bytes, payload_bytes] =
            [16, 24].map(|offset| region.memory.word(address + offset).get() as usize);
        if key_bytes.saturating_add(payload_bytes) > room {
            return Err(Error::Corrupt { what, address });
        }
        Ok(Self { region, slot, address, key_bytes, payload_bytes })
    }

    pub(crate) fn value(&self) -> &'r Word {
        self.region.memory.word(self.address)
    }

    fn bytes(&self, offset: usize, count: usize) -> Vec<u8> {
        let mut bytes = vec![0; count];
        self.region.memory.read(self.address + RECORD_HEADER_BYTES + offset, &mut bytes);
        bytes
    }

    pub(crate) fn key(&self) -> Vec<u8> {
        self.bytes(0, self.key_bytes)
    }

    pub(crate) fn payload(&self) -> Vec<u8> {
        self.bytes(self.key_bytes, self.payload_bytes)
    }
}

impl<'r> Table<'r> {
    pub(crate) fn lock(region: &'r Region, kind: Kind) -> Result<Self, Error> {
        let header = kind.offset();
        let guard = region.lock(region.memory.base() + header)?;
        let [array, used, counter] = [8, 16, 24].map(|offset| region.fixed(header + offset));
        Ok(Self { region, guard, array, used, counter })
    }

    fn capacity(&self) -> Result<usize, Error> {
        let address = self.array.get() as usize;
        let what = "an invalid table array";
        if address == 0 {
            return Ok(0);
        }
        let room = size_at(self.region, address, what)? / 8;
        Some(self.region.memory.word(address).get() as usize)
            .filter(|slots| *slots < room)
            .ok_or(Error::Corrupt { what, address })
    }

    fn slots(&self, hash: u64) -> Result<impl Iterator<Item = &'r Word> + use<'r>, Error> {
        Ok(probe(self.region, self.array.get() as usize, self.capacity()?, hash))
    }

    pub(crate) fn records(&self) -> Result<Vec<Record<'r>>, Error> {
        self.slots(0)?
            .filter(|slot| slot.get() > TOMBSTONE)
            .map(|slot| Record::at(self.region, slot))
            .collect()
    }

    pub(crate) fn find(&self, key: &[u8]) -> Result<Option<Record<'r>>, Error> {
        let hash = hash(key);
        for slot in self.slots(hash)?.take_while(|slot| slot.get() != 0) {
            if slot.get() > TOMBSTONE && (slot.get() ^ hash) & !ADDRESS == 0 {
                let record = Record::at(self.region, slot)?;
                if record.key() == key {
                    return Ok(Some(record));
                }
            }
        }
        Ok(None)
    }

    /// Adds a key that is not in the table.
    pub(crate) fn insert(&self, key: &[u8], value: u64, payload: &[u8]) -> Result<(), Error> {
        if self.used.get() as usize >= self.capacity()? / 4 * 3 {
            self.rebuild()?;
        }
        let memory = &self.region.memory;
        let hash = hash(key);
        let full = Error::Corrupt { what: "a full table", address: self.array.get() as usize };
        let slot = self.slots(hash)?.find(|slot| slot.get() <= TOMBSTONE).ok_or(full)?;
        let record = self.allocate(RECORD_HEADER_BYTES + key.len() + payload.len())?;
        for (index, word) in [value, hash, key.len() as u64, payload.len() as u64].into_iter().enumerate() {
            memory.word(record + index * 8).set(word);
        }
        memory.write(record + RECORD_HEADER_BYTES, &[key, payload].concat());
        self.used.fetch_add(u64::from(slot.get() == 0));
        slot.set(hash & !ADDRESS | record as u64);
        Ok(())
    }

    pub(crate) fn remove(&self, record: Record<'_>) -> Result<(), Error> {
        record.slot.set(TOMBSTONE);
        self.allocator().free(self.region, record.address)
    }

    /// Replaces the array with one that has no tombstones and is at most half full.
    fn rebuild(&self) -> Result<(), Error> {
        let records = self.records()?;
        let old = self.array.get() as usize;
        let capacity = (2 * records.len() + 2).next_power_of_two().max(CAPACITY_MIN) - 1;
        let array = self.allocate(8 + capacity * 8)?;
        self.region.memory.word(array).set(capacity as u64);
        for record in &records {
            let hash = self.region.memory.word(record.address + 8).get();
            let free = probe(self.region, array, capacity, hash).find(|slot| slot.get() == 0);
            free.expect("the array has more slots than records").set(record.slot.get());
        }
        self.array.set(array as u64);
        self.used.set(records.len() as u64);
        if old == 0 { Ok(()) } else { self.allocator().free(self.region, old) }
    }

    fn allocator(&self) -> Allocator {
        Allocator::new(Space::Internal, self.guard.me)
    }

    fn allocate(&self, size: usize) -> Result<usize, Error> {
        let mut allocator = self.allocator();
        let address = allocator.allocate(self.region, size, true);
        allocator.release(self.region);
        address
    }
}
