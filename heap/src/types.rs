//! The shared type table, which tells the collector where an object's references are.

use std::sync::OnceLock;

use crate::Error;
use crate::region::{Region, Space};
use crate::table::{Kind, Table, check_name};

/// A typed object starts with its type ID and its length (32 bits each) and a word for the language runtime,
/// such as a lock slot and an identity hash. Field offsets count from the end of this header.
pub const HEADER_BYTES: usize = 16;
/// The type cache has this many pages of this many types.
const FANOUT: usize = 1024;

/// What follows the fixed fields of an object.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Elements {
    #[default]
    None,
    References,
    /// Elements of this many bytes, without references.
    Bytes(u16),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TypeLayout {
    /// The bytes of the fixed fields, a multiple of 8.
    pub size: u32,
    /// The offsets of the fixed fields that are references: ascending multiples of 8.
    pub references: Vec<u32>,
    pub elements: Elements,
    /// Objects are written only before they are shared.
    pub is_immutable: bool,
}

impl TypeLayout {
    fn validate(&self) -> Result<(), Error> {
        let is_field = |offset: &u32| offset.is_multiple_of(8) && *offset < self.size;
        let reason = if !self.size.is_multiple_of(8) {
            "the size must be a multiple of 8"
        } else if !self.references.iter().all(is_field) || !self.references.is_sorted_by(|a, b| a < b) {
            "reference offsets must be ascending multiples of 8 below the size"
        } else if self.elements == Elements::Bytes(0) {
            "elements must have at least one byte"
        } else {
            return Ok(());
        };
        Err(Error::Layout { reason })
    }

    fn encode(&self) -> Vec<u8> {
        let elements = match self.elements {
            Elements::None => 0,
            Elements::References => u32::MAX,
            Elements::Bytes(bytes) => bytes.into(),
        };
        let words = [self.size, elements, self.is_immutable.into()];
        words.iter().chain(&self.references).flat_map(|word| word.to_ne_bytes()).collect()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut words = bytes.as_chunks().0.iter().map(|word| u32::from_ne_bytes(*word));
        let size = words.next()?;
        let elements = match words.next()? {
            0 => Elements::None,
            u32::MAX => Elements::References,
            bytes => Elements::Bytes(bytes.try_into().ok()?),
        };
        let layout = Self { size, elements, is_immutable: words.next()? != 0, references: words.collect() };
        layout.validate().is_ok().then_some(layout)
    }

    #[inline]
    pub fn has_references(&self) -> bool {
        !self.references.is_empty() || self.elements == Elements::References
    }

    #[inline]
    pub fn space(&self) -> Space {
        match self.elements {
            _ if self.is_immutable => Space::ReadOnly,
            Elements::Bytes(_) if !self.has_references() => Space::PointerFree,
            _ => Space::Mutable,
        }
    }

    /// Returns the size of an object with `length` elements, without its header.
    #[inline]
    pub fn body_bytes(&self, length: u32) -> usize {
        let element_bytes = match self.elements {
            Elements::None => 0,
            Elements::References => 8,
            Elements::Bytes(bytes) => usize::from(bytes),
        };
        self.size as usize + element_bytes * length as usize
    }

    /// Iterates over the offsets of all references in an object with `length` elements.
    #[inline]
    pub fn reference_offsets(&self, length: u32) -> impl Iterator<Item = usize> {
        let elements = if self.elements == Elements::References { length as usize } else { 0 };
        let fields = self.references.iter().map(|offset| *offset as usize);
        fields.chain((0..elements).map(|index| self.size as usize + index * 8))
    }

    /// Returns whether a range of an object's body overlaps a reference.
    #[inline]
    pub(crate) fn overlaps_reference(&self, start: usize, end: usize) -> bool {
        let next = self.references.partition_point(|offset| *offset as usize + 8 <= start);
        self.references.get(next).is_some_and(|offset| (*offset as usize) < end)
            || self.elements == Elements::References && end > self.size as usize
    }
}

/// An entry of the type table. It has the same ID in all processes and never changes.
#[derive(Debug, PartialEq, Eq)]
pub struct Type {
    pub id: u32,
    pub name: String,
    pub layout: TypeLayout,
}

type Page = Box<[OnceLock<Type>]>;

/// This process's copy of the type table, indexed by ID.
#[derive(Debug)]
pub(crate) struct Types(Box<[OnceLock<Page>]>);

fn empty<T>() -> Box<[OnceLock<T>]> {
    (0..FANOUT).map(|_| OnceLock::new()).collect()
}

impl Types {
    pub(crate) fn new() -> Self {
        Self(empty())
    }

    #[inline]
    pub(crate) fn cached(&self, id: u32) -> Option<&Type> {
        self.0.get(id as usize / FANOUT)?.get()?[id as usize % FANOUT].get()
    }

    fn cache(&self, id: u64, name: &[u8], layout: TypeLayout) -> Option<&Type> {
        let slot = &self.0.get(id as usize / FANOUT)?.get_or_init(empty)[id as usize % FANOUT];
        Some(slot.get_or_init(|| Type { id: id as u32, name: String::from_utf8_lossy(name).into(), layout }))
    }

    /// Returns all types, ordered by ID.
    pub(crate) fn all(&self, region: &Region) -> Result<Vec<&Type>, Error> {
        let table = Table::lock(region, Kind::Types)?;
        let mut types = Vec::new();
        for record in table.records()? {
            let id = record.value().get();
            let load = || self.cache(id, &record.key(), TypeLayout::decode(&record.payload())?);
            let corrupt = Error::Corrupt { what: "an invalid type", address: record.value().futex() };
            types.push(self.cached(id as u32).or_else(load).ok_or(corrupt)?);
        }
        types.sort_by_key(|entry| entry.id);
        Ok(types)
    }

    pub(crate) fn define(
        &self,
        region: &Region,
        name: &str,
        layout: &TypeLayout,
        description: &str,
    ) -> Result<&Type, Error> {
        layout.validate()?;
        let key = check_name(name.as_bytes())?;
        let payload = layout.encode();
        let table = Table::lock(region, Kind::Types)?;
        let too_many = Error::Limit { what: "types", limit: FANOUT * FANOUT - 1 };
        let id = match table.find(key)? {
            Some(record) if record.payload() == payload => record.value().get(),
            Some(_) => return Err(Error::TypeConflict { name: name.into() }),
            None if table.counter.get() + 1 >= (FANOUT * FANOUT) as u64 => return Err(too_many),
            None => {
                let id = table.counter.fetch_add(1) + 1;
                if !description.is_empty() {
                    Table::lock(region, Kind::Descriptions)?.insert(
                        &id.to_ne_bytes(),
                        id,
                        description.as_bytes(),
                    )?;
                }
                table.insert(key, id, &payload)?;
                id
            }
        };
        self.cache(id, key, layout.clone()).ok_or(too_many)
    }

    /// Returns the type and the length of a typed object.
    #[inline]
    pub(crate) fn of(&self, region: &Region, address: usize) -> Result<(&Type, u32), Error> {
        let header = region.memory.word(address).get();
        let id = header as u32;
        let length = (header >> 32) as u32;
        if self.cached(id).is_none() {
            self.all(region)?;
        }
        let fits =
            |found: &&Type| region.memory.contains(address, HEADER_BYTES + found.layout.body_bytes(length));
        let found = self.cached(id).filter(fits);
        Ok((found.ok_or(Error::Corrupt { what: "an invalid object header", address })?, length))
    }
}
