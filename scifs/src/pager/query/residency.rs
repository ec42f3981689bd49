//! Counts the pages of a file on each member, for `scifs stat` and the dashboard.

use std::num::NonZeroU32;

use scios::NodeId;
use scios::rpc::codec::{DecodeError, Message, Reader, Request, Writer};

use crate::coherence::{Holders, PageId, PageState};
use crate::namespace::limits::PIECES_MAX;
use crate::pager::file::{File, Layout, Piece, segment};
use crate::pager::net::Peers;
use crate::pager::shard::Shards;

/// Asks a member for its page counts of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ResidencyQuery {
    inode: u64,
    layout: Layout,
}

/// One member's page counts for a file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FileStat {
    pub pages_exclusive: u64,
    pub pages_shared: u64,
    /// Pages in transit to or from the member.
    pub pages_moving: u64,
    /// Touched pages whose home is the member.
    pub pages_home: u64,
}

impl FileStat {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl Message for ResidencyQuery {
    const KIND: u16 = 259;
    const FENCED: bool = false;

    fn encode(&self, to: &mut Writer) {
        to.u64(self.inode);
        to.list("pieces", self.layout.pieces(), PIECES_MAX, |to, piece| {
            to.u32(piece.first_page);
            to.u32(piece.generation);
        });
    }

    fn decode(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let inode = from.u64()?;
        let piece = |from: &mut Reader<'_>| Ok(Piece { first_page: from.u32()?, generation: from.u32()? });
        let pieces = from.list("pieces", PIECES_MAX, piece)?;
        Ok(Self { inode, layout: Layout::new(pieces) })
    }
}

impl Message for FileStat {
    const KIND: u16 = 260;
    const FENCED: bool = false;

    fn encode(&self, to: &mut Writer) {
        for count in [self.pages_exclusive, self.pages_shared, self.pages_moving, self.pages_home] {
            to.u64(count);
        }
    }

    fn decode(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            pages_exclusive: from.u64()?,
            pages_shared: from.u64()?,
            pages_moving: from.u64()?,
            pages_home: from.u64()?,
        })
    }
}

impl Request for ResidencyQuery {
    type Reply = FileStat;
    const IDEMPOTENT: bool = true;
}

/// Collects the counts of all members. A member that does not reply in time yields `None`.
pub(crate) fn residency(shards: &Shards, peers: &Peers, file: &File) -> Vec<(NodeId, Option<FileStat>)> {
    let query = ResidencyQuery { inode: file.inode(), layout: file.layout() };
    let mut stats = peers.query_all(&query);
    stats.push((peers.local_id(), Some(query.evaluate(shards))));
    stats
}

/// Counts this node's frames in each of the first `buckets` parts of a file, except for the `spare` ones.
pub(crate) fn page_map(file: &File, spare: &[u32], bucket_pages: NonZeroU32, buckets: usize) -> Vec<u64> {
    let width = u64::from(bucket_pages.get());
    let frames = |at| file.memory().resident_pages_in(at * width..(at + 1) * width);
    let mut counts: Vec<_> = (0..buckets as u64).map(frames).collect();
    for &index in spare {
        if let Some(count) = counts.get_mut((index / bucket_pages) as usize) {
            *count = count.saturating_sub(file.memory().is_resident(index.into()).into());
        }
    }
    counts
}

impl ResidencyQuery {
    /// Computes this node's reply.
    pub(crate) fn evaluate(&self, shards: &Shards) -> FileStat {
        let mut stat = FileStat::default();
        shards.for_each_engine(|engine| {
            for piece in self.layout.pieces() {
                let page = |index| PageId { segment: segment(self.inode, piece.generation), index };
                let range = page(piece.first_page)..=page(self.layout.piece_end(piece.first_page));
                if range.is_empty() {
                    continue;
                }
                for page in engine.pages_in(range.clone()) {
                    match page.state {
                        PageState::Exclusive => stat.pages_exclusive += 1,
                        PageState::Shared => stat.pages_shared += 1,
                        _ => stat.pages_moving += 1,
                    }
                }
                let touched = engine.homes_in(range).filter(|home| *home.holders != Holders::Untouched);
                stat.pages_home += touched.count() as u64;
            }
        });
        stat
    }
}
