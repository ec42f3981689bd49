//! The memory of the cluster: how much of it is free, and giving it to the holes of a file.

use std::ops::RangeInclusive;
use std::sync::Arc;

use roaring::RoaringBitmap;
use rustix::io::Errno;
use scios::limits::PAGE_BYTES;
use scios::memory::Memory;
use scios::node::AnyCluster;

use super::blocking::block_on;
use crate::pager::{File, Pager};

/// The pages that are allocated in one request.
const ALLOCATED_PAGES_MAX: u32 = 256;

/// The memory and the spill files of all members.
#[derive(Clone, Copy, Debug, Default)]
pub struct ClusterMemory {
    pub total_bytes: u64,
    pub free_bytes: u64,
}

#[derive(Debug)]
pub struct Capacity {
    cluster: Arc<AnyCluster>,
    memory: Arc<Memory>,
    pager: Arc<Pager>,
}

impl Capacity {
    pub(super) fn new(cluster: &Arc<AnyCluster>, memory: &Arc<Memory>, pager: &Arc<Pager>) -> Self {
        Self { cluster: Arc::clone(cluster), memory: Arc::clone(memory), pager: Arc::clone(pager) }
    }

    /// Gives holes memory in ascending order, unless it is clear that so many `copies` of them do not fit.
    /// Passes the last page of each request to `on_request` before submitting it. Blocks.
    pub(crate) fn allocate(
        &self,
        file: &Arc<File>,
        mut holes: RoaringBitmap,
        copies: u8,
        mut on_request: impl FnMut(u32),
    ) -> Result<(), Errno> {
        let bytes = holes.len() * PAGE_BYTES as u64 * u64::from(copies);
        if bytes > 0 && self.pager.queries().shortage(self.memory.budget_bytes(), bytes) > 0 {
            return Err(Errno::NOSPC);
        }
        while let Some(pages) = first_run(&holes) {
            on_request(*pages.end());
            block_on(&self.pager, |done| self.pager.io().allocate(file, pages.clone(), done))?;
            holes.remove_range(pages);
        }
        Ok(())
    }

    /// Adds up what the members have last announced.
    pub(crate) fn cluster_memory(&self) -> ClusterMemory {
        let status = self.cluster.status();
        let mut sum = ClusterMemory::default();
        for member in status.view.contributors() {
            // A member that has announced nothing has only just joined, so it is empty.
            let mut free_bytes = member.memory;
            let mut spill = Default::default();
            if member.id == status.id {
                free_bytes = self.memory.status().free_bytes;
                spill = self.memory.spill_status();
            } else if let Some(announced) =
                status.announcements.iter().find(|entry| entry.member == member.id)
            {
                free_bytes = announced.free;
                spill = announced.spill;
            }
            sum.total_bytes += member.memory + spill.used_bytes + spill.free_bytes;
            sum.free_bytes += free_bytes + spill.free_bytes;
        }
        sum
    }

    /// Passes each member's free memory to the pager, which uses it to place new homes.
    pub(super) fn update_free_memory(&self) {
        let status = self.cluster.status();
        for announcement in &status.announcements {
            if let Some(member) = status.view.member(announcement.member)
                && !member.is_client
            {
                self.pager.free_memory().set(member.number, announcement.free);
                self.pager.free_memory().set_spill(member.number, announcement.spill);
            }
        }
        if let Some(local) = status.view.member(status.id)
            && !local.is_client
        {
            self.pager.free_memory().set(local.number, self.memory.status().free_bytes);
        }
    }
}

/// Returns the lowest consecutive pages of a set, as many as fit in one request.
fn first_run(pages: &RoaringBitmap) -> Option<RangeInclusive<u32>> {
    let first = pages.min()?;
    let limit = first.saturating_add(ALLOCATED_PAGES_MAX - 1);
    let mut last = first;
    while last < limit && pages.contains(last + 1) {
        last += 1;
    }
    Some(first..=last)
}
