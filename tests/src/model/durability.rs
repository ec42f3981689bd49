//! The specification of replicated pages: how far a failure may roll them back.
//!
//! A write survives once a flush that began after it has completed, and as long as its node is a member.

use std::collections::{BTreeMap, BTreeSet};

use scifs::coherence::{Epoch, MemberNo, PageId};

use super::contents::Value;

/// A page and the position of a byte in it.
type Address = (PageId, u8);

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Durability {
    counters: BTreeMap<PageId, Counter>,
    bytes: BTreeMap<Address, Byte>,
    /// At some point, no replica was complete.
    pub(super) has_lost_replicas: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Counter {
    /// The highest value ever written. Values are not reused after a rollback.
    highest: Value,
    flushed: Value,
    /// The last write of each member, until it is flushed.
    unflushed: BTreeMap<MemberNo, Value>,
    /// The last write that each running flush covers.
    flushing: BTreeMap<MemberNo, Value>,
    /// The counter may roll back until it is accessed in this epoch or a later one.
    in_doubt_until: Option<Epoch>,
    was_in_doubt: bool,
    /// Becomes `in_doubt_until` as soon as there is a complete replica to roll back to.
    pending_doubt: Option<Epoch>,
}

/// The sets of values have one bit for each.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Byte {
    /// The values that a rollback may restore.
    restorable: u64,
    /// The members that have stored to the byte since their last flush began.
    dirty: BTreeSet<MemberNo>,
    /// The values that remain restorable after each running flush.
    flushing: BTreeMap<MemberNo, u64>,
}

impl Counter {
    /// Returns the oldest value that a rollback may restore.
    fn floor(&self) -> Value {
        self.unflushed.values().copied().fold(self.flushed, Value::max)
    }
}

impl Byte {
    fn allow(&mut self, values: u64) {
        self.restorable |= values;
        for remaining in self.flushing.values_mut() {
            *remaining |= values;
        }
    }
}

impl Durability {
    /// Records a write to a counter, and returns its value.
    pub(super) fn write(&mut self, node: MemberNo, page: PageId) -> Value {
        let counter = self.counters.entry(page).or_default();
        counter.highest += 1;
        counter.unflushed.insert(node, counter.highest);
        counter.highest
    }

    pub(super) fn store(&mut self, node: MemberNo, address: Address, value: u8) {
        let byte = self.bytes.entry(address).or_insert_with(|| Byte { restorable: 1, ..Byte::default() });
        byte.allow(1 << value);
        byte.dirty.insert(node);
    }

    pub(super) fn flushed(&self, page: PageId) -> Value {
        self.counters.get(&page).map_or(0, |counter| counter.flushed)
    }

    /// Returns whether a failure may have changed a counter from `last` to `value`.
    pub(super) fn may_change(&self, page: PageId, last: Value, value: Value) -> bool {
        self.counters.get(&page).is_some_and(|counter| {
            // Without replicas, the pages of an expelled member return even if they have been rolled back.
            let may_return = self.has_lost_replicas && counter.was_in_doubt;
            value >= counter.floor() && (may_return || counter.in_doubt_until.is_some() && value < last)
        })
    }

    /// Records that a member in `epoch` has accessed a counter.
    pub(super) fn access(&mut self, epoch: Epoch, page: PageId) {
        if let Some(counter) = self.counters.get_mut(&page) {
            counter.in_doubt_until.take_if(|until| *until <= epoch);
            counter.pending_doubt.take_if(|until| *until <= epoch);
        }
    }

    /// Records the start of a flush. `visible` returns the values that the node may load from a byte.
    pub(super) fn begin_flush(&mut self, node: MemberNo, visible: impl Fn(Address) -> u64) {
        for counter in self.counters.values_mut() {
            counter.flushing.extend(counter.unflushed.get(&node).map(|value| (node, *value)));
        }
        for (address, byte) in &mut self.bytes {
            byte.flushing.extend(byte.dirty.take(&node).map(|node| (node, visible(*address))));
        }
    }

    pub(super) fn end_flush(&mut self, node: MemberNo, succeeded: bool) {
        for counter in self.counters.values_mut() {
            if let Some(value) = counter.flushing.remove(&node)
                && succeeded
            {
                counter.flushed = counter.flushed.max(value);
            }
            counter.unflushed.retain(|_, value| *value > counter.flushed);
        }
        for byte in self.bytes.values_mut() {
            match byte.flushing.remove(&node) {
                Some(remaining) if succeeded => byte.restorable &= remaining,
                Some(_) => _ = byte.dirty.insert(node),
                None => {}
            }
        }
    }

    /// Allows the pending rollbacks of counters, or rules them out.
    pub(super) fn decide_rollbacks(&mut self, are_possible: bool) {
        for counter in self.counters.values_mut() {
            if let Some(epoch) = counter.pending_doubt.take()
                && are_possible
            {
                counter.in_doubt_until = Some(epoch);
                counter.was_in_doubt = true;
            }
        }
    }

    /// Records the removal that starts `epoch`. Returns the bytes that may roll back, with their values.
    pub(super) fn remove(
        &mut self,
        node: MemberNo,
        epoch: Epoch,
        may_roll_back: bool,
    ) -> Vec<(Address, u64)> {
        self.end_flush(node, false);
        for counter in self.counters.values_mut() {
            counter.unflushed.remove(&node);
            if may_roll_back && counter.floor() < counter.highest {
                counter.pending_doubt = Some(epoch);
            }
        }
        let mut in_doubt = Vec::new();
        for (address, byte) in &mut self.bytes {
            if byte.dirty.remove(&node) && may_roll_back {
                byte.allow(byte.restorable);
                in_doubt.push((*address, byte.restorable));
            }
        }
        in_doubt
    }
}
