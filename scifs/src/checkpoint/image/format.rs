//! The encodings of an image's header and catalog.

use std::convert::Infallible;

use scios::limits::PAGE_BYTES;
use scios::rpc::codec::PostcardError;
use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;

use crate::checkpoint::source::PageRange;
use crate::namespace::{Attr, ExportedBody, ExportedInode, Inode, ROOT, pages};

pub(super) const BLOCK_BYTES: u64 = PAGE_BYTES as u64;
/// The first blocks each hold a copy of the header.
pub(super) const HEADER_COPIES: u64 = 2;
pub(super) const HEADER_BYTES: usize = 72;

const MAGIC: u64 = u64::from_le_bytes(*b"SCIFSIMG");
/// Must be incremented whenever the format changes, which includes the encoding of [`ExportedInode`].
/// Images of all earlier versions must stay readable.
const VERSION: u64 = 1;

pub(super) fn checksum(bytes: &[u8]) -> u64 {
    XxHash3_64::oneshot(bytes)
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Header {
    /// Counts the checkpoints. The other fields are meaningless while it is zero.
    pub(super) sequence: u64,
    pub(super) cut: u64,
    /// When the cut was taken, in seconds since the Unix epoch.
    pub(super) time: u64,
    pub(super) catalog_block: u64,
    pub(super) catalog_bytes: u64,
    pub(super) catalog_checksum: u64,
}

/// Why a header is unusable. If no copy is usable, the greatest reason is the most informative.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum BadHeader {
    Magic,
    Checksum,
    Version(u64),
}

impl Header {
    pub(super) fn encode(&self) -> Vec<u8> {
        let Self { sequence, cut, time, catalog_block, catalog_bytes, catalog_checksum } = *self;
        let words = [MAGIC, VERSION, sequence, cut, time, catalog_block, catalog_bytes, catalog_checksum];
        let mut bytes = words.map(u64::to_le_bytes).concat();
        bytes.extend(checksum(&bytes).to_le_bytes());
        bytes
    }

    pub(super) fn decode(bytes: &[u8; HEADER_BYTES]) -> Result<Self, BadHeader> {
        let [magic, version, sequence, cut, time, catalog_block, catalog_bytes, catalog_checksum, sum] =
            std::array::from_fn(|word| u64::from_le_bytes(bytes.as_chunks().0[word]));
        if magic != MAGIC {
            Err(BadHeader::Magic)
        } else if sum != checksum(&bytes[..HEADER_BYTES - size_of::<u64>()]) {
            Err(BadHeader::Checksum)
        } else if version != VERSION {
            Err(BadHeader::Version(version))
        } else {
            Ok(Self { sequence, cut, time, catalog_block, catalog_bytes, catalog_checksum })
        }
    }
}

/// A page of a file that is not all zeros.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    pub index: u32,
    pub(super) block: u64,
    #[serde(with = "postcard::fixint::le")]
    pub(super) checksum: u64,
}

/// Everything in a checkpoint except the contents of the pages.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Catalog {
    /// The inodes in ascending order, starting with the root.
    pub tree: Vec<ExportedInode>,
    /// The pages of each inode of `tree`, in ascending order.
    pub pages: Vec<Vec<Page>>,
    /// The pages that have memory although they are zeros or past EOF, in ascending order.
    #[serde(skip)]
    pub reserved: Vec<PageRange>,
}

impl Catalog {
    /// Encodes the catalog. The reservations come last and are omitted if there are none, so that images
    /// without them need no other format version.
    pub(super) fn encode(&self) -> Result<Vec<u8>, postcard::SerializerError<Infallible, Infallible>> {
        let mut bytes = postcard::to_vec(self)?;
        if !self.reserved.is_empty() {
            bytes.extend(postcard::to_vec(&self.reserved)?);
        }
        Ok(bytes)
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, PostcardError> {
        let (mut catalog, rest) = postcard::take_from_bytes::<Self>(bytes)?;
        if !rest.is_empty() {
            catalog.reserved = postcard::from_bytes(rest)?;
        }
        Ok(catalog)
    }

    /// Returns the reservations of the inode at a position.
    pub fn reserved_at(&self, position: usize) -> &[PageRange] {
        let inode = self.tree[position].attr.inode;
        let rest = &self.reserved[self.reserved.partition_point(|range| range.inode < inode)..];
        &rest[..rest.partition_point(|range| range.inode == inode)]
    }

    /// Returns the position of an inode in `tree`.
    pub fn position(&self, inode: Inode) -> Option<usize> {
        self.tree.binary_search_by_key(&inode, |node| node.attr.inode).ok()
    }

    pub fn root(&self) -> &Attr {
        &self.tree[0].attr
    }

    pub fn data_bytes(&self) -> u64 {
        self.pages.iter().map(|pages| pages.len() as u64 * BLOCK_BYTES).sum()
    }

    pub(super) fn blocks(&self) -> impl Iterator<Item = u64> {
        self.pages.iter().flatten().map(|page| page.block)
    }

    /// Returns the entries of the directory at a position, as names and positions.
    pub fn entries(&self, position: usize) -> impl Iterator<Item = (&[u8], usize)> {
        let entries = match &self.tree[position].body {
            ExportedBody::Directory(entries) => entries.as_slice(),
            _ => &[],
        };
        entries.iter().filter_map(|(name, inode)| Some((name.as_slice(), self.position(*inode)?)))
    }

    /// Checks that the inodes form a tree, and that all pages lie within their files.
    pub(super) fn check(&self) -> Result<(), &'static str> {
        let is_root =
            |node: &ExportedInode| node.attr.inode == ROOT && matches!(node.body, ExportedBody::Directory(_));
        if !self.tree.first().is_some_and(is_root)
            || !self.tree.is_sorted_by(|a, b| a.attr.inode < b.attr.inode)
        {
            return Err("the inodes are not in order");
        }
        let fits = |(node, stored): (&ExportedInode, &Vec<Page>)| {
            let end = if matches!(node.body, ExportedBody::File { .. }) { pages(node.attr.size) } else { 0 };
            stored.is_sorted_by(|a, b| a.index < b.index)
                && stored.last().is_none_or(|page| u64::from(page.index) < end)
        };
        if self.pages.len() != self.tree.len() || !self.tree.iter().zip(&self.pages).all(fits) {
            return Err("a page is repeated or outside its file");
        }
        let is_file = |position: usize| matches!(self.tree[position].body, ExportedBody::File { .. });
        let is_valid =
            |range: &PageRange| range.first <= range.last && self.position(range.inode).is_some_and(is_file);
        if !self.reserved.iter().all(is_valid)
            || !self.reserved.is_sorted_by(|a, b| (a.inode, a.last) < (b.inode, b.first))
        {
            return Err("a reservation is repeated or has no file");
        }
        let mut is_linked = vec![false; self.tree.len()];
        let mut pending = vec![ROOT];
        while let Some(inode) = pending.pop() {
            let position = self.position(inode).ok_or("a directory entry has no inode")?;
            let was_linked = std::mem::replace(&mut is_linked[position], true);
            match &self.tree[position].body {
                ExportedBody::Directory(_) if was_linked => return Err("a directory has two names"),
                ExportedBody::Directory(entries) => pending.extend(entries.iter().map(|(_, inode)| *inode)),
                _ => {}
            }
        }
        if is_linked.contains(&false) { Err("an inode has no name") } else { Ok(()) }
    }
}
