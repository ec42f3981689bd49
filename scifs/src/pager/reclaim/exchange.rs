//! Decides when a node of a full cluster moves pages into the read reserves of other members.
//!
//! The pages that a node takes from a full cluster use up its read reserve. It then makes room by moving
//! others into the frames that they left behind, for as long as its memory is critically low.

use scios::memory::Memory;

use crate::pager::limits::EXCHANGE_RESERVE_DIVISOR;
use crate::pager::memory::watermarks::{is_critical, read_reserve};

#[derive(Default)]
pub(super) struct Exchange {
    is_active: bool,
    /// Whether less than the target was free at the start of the pass.
    is_depleted: bool,
}

impl Exchange {
    /// Returns the free bytes that this pass should reach by exchanging pages.
    pub(super) fn begin_pass(&mut self, memory: &Memory) -> u64 {
        let target = read_reserve(memory.budget_bytes()) / EXCHANGE_RESERVE_DIVISOR;
        if !is_critical(memory) {
            self.is_active = false;
        }
        self.is_depleted = memory.available_bytes() < target;
        if self.is_active { target } else { 0 }
    }

    /// Returns whether pages may be offered to members that seem to be full.
    ///
    /// A member that really is full ignores the offer. Reclaim would first wait for it and then avoid that
    /// member, which delays an exchange that is needed now.
    pub(super) fn allows_probes(&self) -> bool {
        !self.is_depleted
    }

    /// Starts exchanging if necessary, after a pass has found nothing to evict. Returns whether it did.
    pub(super) fn try_start(&mut self) -> bool {
        if !self.is_depleted || self.is_active {
            return false;
        }
        self.is_active = true;
        true
    }
}
