//! The specification: which values an access may return, given all accesses and releases so far.
//!
//! A counter always has its last value. A byte has its last value on the node that stored it, and on all
//! nodes once that store is released. Programs need not be race-free, because the oracle detects races.

use std::collections::{BTreeMap, BTreeSet};

use scifs::coherence::{Epoch, MemberNo, PageId};

use super::contents::{Contents, Value};
use super::durability::Durability;
use super::membership::Removal;
use super::violation::Violation;

/// Stores must use smaller values.
pub const VALUES: u8 = u64::BITS as u8;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Oracle {
    pub last_writes: BTreeMap<PageId, LastWrite>,
    /// The bytes that have been stored to.
    bytes: BTreeMap<(PageId, u8), Byte>,
    /// Set if the pages are replicated.
    durability: Option<Durability>,
}

/// The last write to a page's counter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct LastWrite {
    pub value: Value,
    pub writer: Option<MemberNo>,
    pub version: u64,
}

/// A release that has begun.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) enum Release {
    /// Takes effect when this thread's call succeeds.
    Explicit(usize),
    /// A write to the counter of this strict page. Takes effect when another node sees it.
    Implicit(PageId),
    /// Takes effect before the replicas fetch the pages.
    Flush,
}

/// The sets of values have one bit for each.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Byte {
    /// The value of the last store. After a race, those of all stores that may have won.
    last: u64,
    /// The values that unreleased stores have replaced.
    earlier: u64,
    is_racy: bool,
    /// The nodes with an unreleased store, and the releases that they have begun since.
    unreleased: BTreeMap<MemberNo, BTreeSet<Release>>,
    /// The values that may remain because of a failure, until a different one is released.
    abandoned: u64,
    /// The epoch that began with that failure. A store in an earlier one races with the failed node.
    abandoned_at: Epoch,
    /// The values that join `abandoned` as soon as there is a complete replica to roll back to.
    pending_rollback: u64,
}

impl Oracle {
    pub(super) fn new(is_replicated: bool) -> Self {
        Self { durability: is_replicated.then(Durability::default), ..Self::default() }
    }

    /// Checks the value of a counter in a readable copy.
    pub(super) fn check_counter(&self, page: PageId, got: Value) -> Result<(), Violation> {
        let last = self.last_writes.get(&page).map_or(0, |last| last.value);
        let is_allowed =
            got == last || self.durability.as_ref().is_some_and(|d| d.may_change(page, last, got));
        is_allowed.then_some(()).ok_or(Violation::StaleRead { page, got, last })
    }

    /// Checks and records the value of a counter that a node has accessed.
    pub(super) fn read(&mut self, epoch: Epoch, page: PageId, got: Value) -> Result<(), Violation> {
        self.check_counter(page, got)?;
        self.last_writes.entry(page).or_default().value = got;
        if let Some(durability) = &mut self.durability {
            durability.access(epoch, page);
        }
        Ok(())
    }

    /// Records a write to a counter, and returns its value.
    pub(super) fn write(&mut self, node: MemberNo, page: PageId, version: u64) -> Value {
        let last = self.last_writes.entry(page).or_default();
        let value =
            self.durability.as_mut().map_or(last.value + 1, |durability| durability.write(node, page));
        *last = LastWrite { value, version, writer: Some(node) };
        value
    }

    pub(super) fn store(&mut self, node: MemberNo, epoch: Epoch, page: PageId, at: u8, value: u8) {
        let byte = self.bytes.entry((page, at)).or_insert_with(|| Byte { last: 1, ..Byte::default() });
        byte.is_racy |= !byte.is_race_free(node);
        byte.earlier |= byte.last;
        byte.last = 1 << value | if byte.is_racy { byte.earlier } else { 0 };
        byte.abandoned |= u64::from(epoch < byte.abandoned_at) << value;
        byte.unreleased.insert(node, BTreeSet::new());
        if let Some(durability) = &mut self.durability {
            durability.store(node, (page, at), value);
        }
    }

    /// Records that a node has zeroed all bytes of a page.
    pub(super) fn clear(&mut self, node: MemberNo, epoch: Epoch, page: PageId) {
        for at in 0..Contents::BYTES {
            if self.bytes.contains_key(&(page, at)) {
                self.store(node, epoch, page, at, 0);
            }
        }
    }

    pub(super) fn begin_release(&mut self, node: MemberNo, release: Release) {
        for releases in self.bytes.values_mut().filter_map(|byte| byte.unreleased.get_mut(&node)) {
            releases.insert(release);
        }
    }

    /// Records that a thread's explicit release has succeeded.
    pub(super) fn complete_release(&mut self, node: MemberNo, thread: usize) {
        self.release(|writer, releases| writer == node && releases.contains(&Release::Explicit(thread)));
    }

    /// Records that a node has seen the counter of a page.
    pub(super) fn acquire(&mut self, node: MemberNo, page: PageId) {
        self.release(|writer, releases| writer != node && releases.contains(&Release::Implicit(page)));
    }

    fn release(&mut self, is_released: impl Fn(MemberNo, &BTreeSet<Release>) -> bool) {
        for byte in self.bytes.values_mut() {
            byte.unreleased.retain(|writer, releases| !is_released(*writer, releases));
            if byte.unreleased.is_empty() {
                byte.earlier = 0;
                byte.is_racy = false;
                if byte.last & (byte.abandoned | byte.pending_rollback) == 0 {
                    (byte.abandoned, byte.abandoned_at, byte.pending_rollback) = Default::default();
                }
            }
        }
    }

    /// Records the removal that starts `epoch`. A graceful leave releases the node's stores. After a failure,
    /// they may or may not take effect.
    pub(super) fn remove(&mut self, node: MemberNo, removal: Removal, epoch: Epoch) {
        for byte in self.bytes.values_mut() {
            if removal != Removal::Graceful && byte.unreleased.contains_key(&node) {
                byte.abandoned |= byte.last | byte.earlier;
                byte.abandoned_at = epoch;
            }
        }
        self.release(|writer, _| writer == node);
    }

    /// Records that a node has been told that its diff for a page is lost.
    pub(super) fn lose_diff(&mut self, node: MemberNo, page: PageId) {
        let bytes = self.bytes.range_mut((page, 0)..(page, Contents::BYTES));
        for (_, byte) in bytes.filter(|(_, byte)| byte.unreleased.contains_key(&node)) {
            byte.abandoned |= byte.last | byte.earlier;
        }
    }

    /// Returns whether all stores of other nodes to a byte are released.
    pub(super) fn is_race_free(&self, node: MemberNo, page: PageId, at: u8) -> bool {
        self.bytes.get(&(page, at)).is_none_or(|byte| byte.is_race_free(node))
    }

    /// Iterates over the pages that have been stored to, possibly with repetitions.
    pub(super) fn stored_pages(&self) -> impl Iterator<Item = PageId> {
        self.bytes.keys().map(|(page, _)| *page)
    }

    /// Checks what loads on `node` would return from a copy of the page.
    pub(super) fn check_bytes(&self, node: MemberNo, page: PageId, copy: Contents) -> Result<(), Violation> {
        for (&(_, at), byte) in self.bytes.range((page, 0)..(page, Contents::BYTES)) {
            let allowed = byte.visible_to(node);
            let got = copy.byte(at);
            let is_allowed = |value: &u8| allowed >> value & 1 == 1;
            if !is_allowed(&got) {
                let expected = (0..VALUES).filter(is_allowed).collect();
                return Err(Violation::StaleByte { page, at, node, got, expected });
            }
        }
        Ok(())
    }
}

/// Replicated pages.
impl Oracle {
    /// Returns whether every page must be available, because one replica has always been complete.
    pub(super) fn guarantees_availability(&self) -> bool {
        self.durability.as_ref().is_some_and(|durability| !durability.has_lost_replicas)
    }

    /// Returns whether a counter can no longer roll back past `value`.
    pub(crate) fn is_flushed(&self, page: PageId, value: Value) -> bool {
        self.durability.as_ref().is_some_and(|durability| durability.flushed(page) >= value)
    }

    pub(super) fn begin_flush(&mut self, node: MemberNo) {
        let Some(durability) = &mut self.durability else { return };
        durability.begin_flush(node, |address| self.bytes[&address].visible_to(node));
        self.begin_release(node, Release::Flush);
    }

    pub(super) fn complete_flush_release(&mut self, node: MemberNo) {
        self.release(|writer, releases| writer == node && releases.contains(&Release::Flush));
    }

    pub(super) fn end_flush(&mut self, node: MemberNo, succeeded: bool) {
        if succeeded {
            self.complete_flush_release(node);
        }
        if let Some(durability) = &mut self.durability {
            durability.end_flush(node, succeeded);
        }
    }

    /// Records that no replica is complete.
    pub(super) fn lose_replicas(&mut self) {
        if let Some(durability) = &mut self.durability {
            durability.has_lost_replicas = true;
        }
    }

    /// Allows the rollbacks that `lose_unflushed` has recorded, or rules them out.
    pub(super) fn decide_rollbacks(&mut self, are_possible: bool) {
        let Some(durability) = &mut self.durability else { return };
        durability.decide_rollbacks(are_possible);
        for byte in self.bytes.values_mut() {
            let values = std::mem::take(&mut byte.pending_rollback);
            if are_possible {
                byte.abandoned |= values;
            }
        }
    }

    /// Records that the unflushed writes of a removed node may roll back, subject to `decide_rollbacks`.
    pub(super) fn lose_unflushed(&mut self, node: MemberNo, epoch: Epoch, may_roll_back: bool) {
        for (address, values) in self.durability.iter_mut().flat_map(|d| d.remove(node, epoch, may_roll_back))
        {
            let byte = self.bytes.entry(address).or_default();
            byte.pending_rollback |= values;
            byte.abandoned_at = epoch;
        }
    }
}

impl Byte {
    /// Returns the values that a load on `node` may return.
    fn visible_to(&self, node: MemberNo) -> u64 {
        self.last | self.abandoned | if self.is_race_free(node) { 0 } else { self.earlier }
    }

    fn is_race_free(&self, node: MemberNo) -> bool {
        self.unreleased.keys().all(|writer| *writer == node)
    }
}
