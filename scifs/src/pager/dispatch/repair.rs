//! Repairs damaged spill blocks from the copies of other members.
//!
//! The checksum of a block stays in memory, so it tells whether a copy has exactly the lost contents. A
//! repair therefore takes no part in the coherence protocol, and may use a replica, the copy of a reader or a
//! backup alike. To the engine it is a slow read of the disk.

use std::sync::Arc;

use rustc_hash::FxHashMap;
use scios::limits::PAGE_BYTES;
use scios::memory::SpillBlock;

use super::Dispatcher;
use crate::pager::file::SpilledPage;
use crate::pager::limits::{QUERY_RETRY_DELAY, QUERY_TIMEOUT, SPILL_LOAD_PAGES_MAX};
use crate::pager::net::repair::{CopyQuery, CopyReply, PageBytes, PageCopy, WantedCopy};
use crate::pager::shard::shard_of;

impl Dispatcher {
    /// Rewrites damaged blocks from intact copies. Blocks.
    ///
    /// The result has an entry for each block: its contents, or `None` if no member has them. There is no
    /// result if this node's membership ends first.
    pub(crate) fn repair(&self, damaged: &[SpilledPage]) -> Option<Vec<Option<PageBytes>>> {
        let mut contents = Vec::new();
        for batch in damaged.chunks(SPILL_LOAD_PAGES_MAX) {
            let wanted = batch
                .iter()
                .map(|SpilledPage { page, block }| WantedCopy { page: *page, checksum: block.checksum() });
            let copies = self.fetch_copies(wanted.collect())?;
            for SpilledPage { block, .. } in batch {
                let copy = copies.get(&block.checksum()).cloned();
                if let Some(copy) = &copy {
                    block.repair(copy);
                }
                contents.push(copy);
            }
        }
        Some(contents)
    }

    /// Returns the copies that the other members have, by checksum. A silent member may have the only one, so
    /// it is asked until it answers or is expelled.
    fn fetch_copies(&self, wanted: Vec<WantedCopy>) -> Option<FxHashMap<u64, PageBytes>> {
        let mut query = CopyQuery(wanted);
        let mut copies = FxHashMap::default();
        let mut answered = Vec::new();
        loop {
            // This fails once the membership has ended.
            self.shards.local_member()?;
            let replies = self.peers.query(&query, &answered, QUERY_TIMEOUT);
            let is_complete = replies.iter().all(|(_, reply)| reply.is_some());
            for (node, reply) in replies {
                let Some(CopyReply(pages)) = reply else { continue };
                answered.push(node);
                for PageCopy(page) in pages {
                    copies.insert(SpillBlock::checksum_of(&*page), page);
                }
            }
            query.0.retain(|wanted| !copies.contains_key(&wanted.checksum));
            if is_complete || query.0.is_empty() {
                return Some(copies);
            }
            scios::sync::sleep(QUERY_RETRY_DELAY);
        }
    }

    /// Passes this node's copies to `done`, from the load thread if some are spilled themselves.
    pub(crate) fn find_copies(
        self: &Arc<Self>,
        query: &CopyQuery,
        done: impl FnOnce(CopyReply) + Send + 'static,
    ) {
        let mut copies = Vec::new();
        let mut spilled = Vec::new();
        for &WantedCopy { page, checksum } in &query.0 {
            self.with_shard(shard_of(page), |shard| {
                let mut bytes = Box::new([0; PAGE_BYTES]);
                if let Some(block) = shard.spill().block(page) {
                    if block.checksum() == checksum {
                        spilled.push(SpilledPage { page, block });
                    }
                } else if shard.frames().peek(page, &mut bytes)
                    && SpillBlock::checksum_of(&*bytes) == checksum
                {
                    copies.push(PageCopy(bytes));
                }
            });
        }
        if spilled.is_empty() {
            done(CopyReply(copies));
            return;
        }
        // Not on the repair thread, which may be waiting for the requester to answer in turn.
        self.load_thread.execute(move || {
            let mut contents = SpilledPage::read_all(&spilled);
            for n in 0..spilled.len() {
                if let Some(bytes) = contents.get(n) {
                    copies.push(PageCopy(Box::new(*bytes)));
                }
            }
            done(CopyReply(copies));
        });
    }
}
