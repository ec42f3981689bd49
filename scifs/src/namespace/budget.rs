//! The size budget of the namespace, which must fit in one snapshot. See `WIRE.md`.

use super::error::FsError;
use super::inodes::Inodes;
use super::limits::{HEAP_BYTES_PER_WEIGHT, STATE_BYTES_MAX};
use super::replicas::ReplicaTable;

/// Checks that `more` additional bytes fit in the budget.
pub(super) fn check(inodes: &Inodes, replicas: &ReplicaTable, more: usize) -> Result<(), FsError> {
    let used = inodes.weight() + replicas.weight();
    if used.saturating_add(more) > STATE_BYTES_MAX { Err(FsError::StateFull) } else { Ok(()) }
}

/// Estimates the heap memory that the namespace occupies on each member.
pub(super) fn heap_bytes(inodes: &Inodes, replicas: &ReplicaTable) -> usize {
    (inodes.weight() + replicas.weight()) * HEAP_BYTES_PER_WEIGHT + inodes.extra_heap_bytes()
}
