//! What replication needs from the pager: write-protecting dirty pages for a flush, and letting go of the
//! pages that this node no longer has to keep. `replication/DESIGN.md` describes the protocol.

use std::fmt;
use std::sync::Arc;

use roaring::RoaringBitmap;

use super::dispatch::Dispatcher;
use super::file::{File, inode_of};
use super::limits::SHARDS;
use super::query::PageScan;
use super::shard::ShardContext;
use crate::coherence::PageId;

pub struct ReplicaPages {
    dispatcher: Arc<Dispatcher>,
}

impl ReplicaPages {
    pub(super) fn new(dispatcher: &Arc<Dispatcher>) -> Self {
        Self { dispatcher: Arc::clone(dispatcher) }
    }

    /// Write-protects dirty pages, and returns those that have not been truncated since. Blocks.
    pub fn protect(&self, file: &File, pages: &RoaringBitmap) -> RoaringBitmap {
        self.dispatcher.protect(current_pages(file, pages));
        let mut kept = RoaringBitmap::new();
        self.dispatcher.with_each_extent(current_pages(file, pages), |shard, pages| {
            for page in pages {
                if shard.pages().is_kept(page) {
                    kept.insert(page.index);
                }
            }
        });
        kept
    }

    /// Write-protects all pages of a file. Blocks.
    pub fn protect_file(&self, inode: u64) {
        self.dispatcher.protect_file(inode);
    }

    /// Stops keeping the flushed pages among `pages`, except in the extents for which `is_replica` holds.
    /// That runs under a shard lock, so it cannot race with a fetch.
    pub fn unkeep(&self, file: &File, pages: &RoaringBitmap, is_replica: impl Fn(u32) -> bool) {
        self.dispatcher.with_each_extent(current_pages(file, pages), |shard, pages| {
            unkeep(shard, pages, |_, extent| is_replica(extent));
        });
    }

    /// Works like `unkeep` for all pages. `is_replica` gets an inode and the index of an extent. Blocks.
    pub fn unkeep_all(&self, is_replica: impl Fn(u64, u32) -> bool) {
        for index in 0..SHARDS {
            let mut scan = PageScan::new();
            while let Some(Some(pages)) =
                self.dispatcher.shards().inspect(index, |engine| scan.next_batch(engine))
            {
                self.dispatcher.with_shard(index, |shard| unkeep(shard, pages, &is_replica));
            }
        }
    }
}

fn current_pages(file: &File, indexes: &RoaringBitmap) -> impl Iterator<Item = PageId> {
    indexes.iter().map(|index| file.page(index))
}

fn unkeep(shard: &mut ShardContext<'_>, pages: Vec<PageId>, is_replica: impl Fn(u64, u32) -> bool) {
    for page in pages {
        if shard.pages().is_kept(page) && !is_replica(inode_of(page), page.extent().index) {
            shard.writes().unkeep(page);
        }
    }
}

impl fmt::Debug for ReplicaPages {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReplicaPages").finish_non_exhaustive()
    }
}
