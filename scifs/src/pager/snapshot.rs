//! This node's part of a consistent cut. `checkpoint/DESIGN.md` describes the protocol.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::Arc;

use scios::memory::Memory;
use scios::sync::Mutex;
use serde::{Deserialize, Serialize};

use super::dispatch::Dispatcher;
use super::error::SnapshotError;
use super::file::{Extent, PageMask};
use super::limits::{SHARDS, SNAPSHOT_LOW_MEMORY_DIVISOR, SNAPSHOT_POLL_INTERVAL};
use super::shard::{Batch, ShardContext, SnapshotId, shard_of};
use crate::coherence::PageId;

/// The pages that this node holds at one instant, which stay readable while writers continue. Its methods
/// block, and are called in the order in which they are declared.
pub struct Snapshot {
    dispatcher: Arc<Dispatcher>,
    memory: Arc<Memory>,
    unread_extents: Mutex<VecDeque<Extent>>,
}

/// What a snapshot knows about an extent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holding {
    /// The pages that it can supply.
    pub held: PageMask,
    /// The pages that this node has written since the base.
    pub changed: PageMask,
    /// The held pages that were only read, and so have no memory of their own.
    pub holes: PageMask,
}

/// The result of one pass over the writable pages.
struct ProtectionPass {
    protected: u64,
    /// Whether some of the pages are still or again writable.
    is_incomplete: bool,
}

impl Snapshot {
    /// Returns `None` while another snapshot exists.
    pub(super) fn begin(dispatcher: &Arc<Dispatcher>, memory: &Arc<Memory>) -> Option<Self> {
        if !dispatcher.shards().snapshot().try_begin() {
            return None;
        }
        Some(Self {
            dispatcher: Arc::clone(dispatcher),
            memory: Arc::clone(memory),
            unread_extents: Mutex::default(),
        })
    }

    /// Waits for the transfers that have left this node and the restorations that it has ordered. Returns
    /// false if `proceed` does first.
    pub fn settle(&self, proceed: impl Fn() -> bool) -> bool {
        let mut pages = Vec::new();
        self.dispatcher.with_each_shard(|shard| {
            if let Some(engine) = shard.engine() {
                pages.extend(engine.pages_in_flight());
            }
        });
        while !pages.is_empty() {
            pages.retain(|&page| {
                self.dispatcher.with_shard(shard_of(page), |shard| hasten_transfer(shard, page))
            });
            if !proceed() {
                return false;
            }
            scios::sync::sleep(SNAPSHOT_POLL_INTERVAL);
        }
        true
    }

    /// Write-protects the writable pages once, and returns their number. Writers may get access again.
    pub fn protect(&self) -> u64 {
        self.protect_once().protected
    }

    fn protect_once(&self) -> ProtectionPass {
        let mut pass = ProtectionPass { protected: 0, is_incomplete: false };
        for index in 0..SHARDS {
            let writable = self.dispatcher.with_shard(index, |shard| shard.snapshot().take_writable());
            for (extent, mask) in writable.extents() {
                let mut pages: Vec<_> = mask.offsets().map(|offset| extent.page(offset)).collect();
                self.dispatcher.with_shard(index, |shard| pages.retain(|page| shard.writes().protect(*page)));
                // The revocations run between these two calls, while the shard is unlocked.
                pass.is_incomplete |=
                    self.dispatcher.with_shard(index, |shard| shard.snapshot().recheck_writable(&pages));
                pass.protected += pages.len() as u64;
            }
        }
        pass
    }

    /// Waits until this node has stopped writing and all copies have its stores. The write gate must be
    /// frozen. Returns false if `proceed` does first.
    pub fn quiesce(&self, proceed: impl Fn() -> bool) -> bool {
        while !self.dispatcher.shards().writes().is_drained() || self.protect_once().is_incomplete {
            if !proceed() {
                return false;
            }
            scios::sync::sleep(SNAPSHOT_POLL_INTERVAL);
        }
        self.dispatcher.release_and_wait().is_ok()
    }

    /// Fixes the contents as the pages that this node holds now or receives before `seal`, and starts to
    /// record the changes since then. Returns whether the changes since `base` are known.
    ///
    /// `base` and `keep` are earlier snapshots of the same requester. Its others are forgotten.
    pub fn arm(&self, id: SnapshotId, base: Option<u64>, keep: &[u64]) -> bool {
        !self.dispatcher.with_each_shard(|shard| shard.snapshot().arm(id, base, keep)).contains(&false)
    }

    pub fn seal(&self) {
        self.dispatcher.with_each_shard(|shard| shard.snapshot().seal());
    }

    /// Returns whether no page has become writable since `quiesce`.
    pub fn end_protection(&self) -> bool {
        !self.dispatcher.with_each_shard(|shard| shard.snapshot().end_protection()).contains(&false)
    }

    /// Lists the contents in ascending order. May be called only once.
    pub fn inventory(&self) -> Result<Vec<(Extent, Holding)>, SnapshotError> {
        let mut all = BTreeMap::<_, Holding>::new();
        for index in 0..SHARDS {
            let inventory = self.dispatcher.with_shard(index, |shard| shard.snapshot().take_inventory())?;
            for (extent, pages) in inventory.unread.extents() {
                all.entry(extent).or_default().held = pages;
            }
            for (extent, pages) in inventory.changed.extents() {
                all.entry(extent).or_default().changed = pages;
            }
            for (extent, pages) in inventory.holes.extents() {
                all.entry(extent).or_default().holes = pages;
            }
        }
        *self.unread_extents.lock() = all.keys().copied().collect();
        Ok(all.into_iter().collect())
    }

    /// Removes pages that will not be read.
    pub fn skip(&self, pages: &[(Extent, PageMask)]) {
        for &(extent, mask) in pages {
            self.dispatcher.with_shard(shard_of(extent.page(0)), |shard| shard.snapshot().skip(extent, mask));
        }
    }

    /// Fills `data` with unread pages, and returns which they are. They come in ascending order, unless
    /// memory is short: reading the copies first then frees it as quickly as possible.
    pub fn read(&self, data: &mut [u8]) -> Result<Vec<(Extent, PageMask)>, SnapshotError> {
        let mut extents = self.unread_extents.lock();
        let mut batch = Batch::new(data);
        if self.memory.available_bytes() < self.memory.budget_bytes() / SNAPSHOT_LOW_MEMORY_DIVISOR {
            for index in 0..SHARDS {
                self.dispatcher.with_shard(index, |shard| shard.snapshot().read_copies(&mut batch))?;
            }
        }
        while batch.room() > 0 {
            let extent = *extents.front().ok_or(SnapshotError::Discarded)?;
            let read = |shard: &mut ShardContext<'_>| shard.snapshot().read_extent(extent, &mut batch);
            if self.dispatcher.with_shard(shard_of(extent.page(0)), read)? {
                extents.pop_front();
            }
        }
        batch.finish(|damaged| self.dispatcher.repair(damaged))
    }
}

/// Asks the recipient of a page not to delay its ack. Returns whether the page is still in flight.
fn hasten_transfer(shard: &mut ShardContext<'_>, page: PageId) -> bool {
    if let Some(recipient) = shard.engine().and_then(|engine| engine.transfer_recipient(page)) {
        shard.messages().request_ack_flush(recipient, page);
    }
    shard.engine().is_some_and(|engine| engine.is_in_flight(page))
}

impl Drop for Snapshot {
    fn drop(&mut self) {
        self.dispatcher.with_each_shard(|shard| shard.snapshot().end());
        self.dispatcher.shards().snapshot().end();
    }
}

impl fmt::Debug for Snapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Snapshot").finish_non_exhaustive()
    }
}
