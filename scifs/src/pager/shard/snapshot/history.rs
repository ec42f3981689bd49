//! Records which pages of a shard have got write access since earlier snapshots.

use std::ops::RangeInclusive;

use scios::NodeId;

use crate::coherence::{PageId, SegmentId};
use crate::pager::file::PageSet;
use crate::pager::limits::SNAPSHOT_BASES_MAX;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotId {
    /// The member that requested the snapshot.
    pub requester: NodeId,
    /// A number of the requester's choice.
    pub number: u64,
}

#[derive(Default)]
pub(super) struct WriteHistory {
    /// The earlier snapshots of this epoch, oldest first.
    bases: Vec<Base>,
    /// Includes all writable pages, from the first protection pass of a snapshot until writers resume.
    writable: Option<PageSet>,
}

/// A snapshot on which an incremental one can build.
struct Base {
    id: SnapshotId,
    /// The pages that got write access since.
    written: PageSet,
}

impl WriteHistory {
    pub(super) fn record(&mut self, page: PageId) {
        for base in &mut self.bases {
            base.written.insert(page);
        }
        if let Some(writable) = &mut self.writable {
            writable.insert(page);
        }
    }

    pub(super) fn written_since(&self, id: SnapshotId) -> Option<&PageSet> {
        self.bases.iter().find(|base| base.id == id).map(|base| &base.written)
    }

    /// Starts to record the writes since a snapshot. Of its requester's earlier ones, only `keep` remain.
    pub(super) fn add_base(&mut self, id: SnapshotId, keep: &[u64]) {
        self.bases.retain(|base| base.id.requester != id.requester || keep.contains(&base.id.number));
        let excess = self.bases.len().saturating_sub(SNAPSHOT_BASES_MAX - 1);
        self.bases.drain(..excess);
        // A page that is still writable can change without another fault.
        self.bases.push(Base { id, written: self.writable.clone().unwrap_or_default() });
    }

    pub(super) fn forget_bases(&mut self) {
        self.bases.clear();
    }

    pub(super) fn forget_segments(&mut self, segments: &RangeInclusive<SegmentId>) {
        for base in &mut self.bases {
            base.written.remove_segments(segments);
        }
    }

    pub(super) fn is_protecting(&self) -> bool {
        self.writable.is_some()
    }

    /// Starts a protection pass. Returns a superset of the writable pages, if one is known.
    pub(super) fn begin_protection_pass(&mut self) -> Option<PageSet> {
        if let Some(since_last_pass) = self.writable.replace(PageSet::default()) {
            return Some(since_last_pass);
        }
        // The newest snapshot has protected all pages.
        self.bases.last().map(|base| base.written.clone())
    }

    pub(super) fn leave_for_next_pass(&mut self, page: PageId) {
        self.writable.get_or_insert_default().insert(page);
    }

    /// Returns whether no page has been writable since the last protection pass.
    pub(super) fn end_protection(&mut self) -> bool {
        self.writable.take().is_some_and(|pages| pages.is_empty())
    }

    pub(super) fn heap_bytes(&self) -> usize {
        let bases: usize = self.bases.iter().map(|base| base.written.heap_bytes()).sum();
        bases + self.writable.as_ref().map_or(0, PageSet::heap_bytes)
    }
}
