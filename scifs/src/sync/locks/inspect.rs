//! Read-only access to the protocol state, for the driver and the simulator.

use std::collections::BTreeSet;

use super::protocol::LockProtocol;
use super::table::Table;

impl LockProtocol {
    /// Returns the lock tables that this node manages, with their inodes.
    pub fn tables(&self) -> impl Iterator<Item = (u64, &Table)> {
        self.tables.iter().map(|(inode, managed)| (*inode, &managed.table))
    }

    /// Returns the inodes on which local processes hold locks.
    pub fn locked_files(&self) -> BTreeSet<u64> {
        self.local_locks.report().map(|held| held.inode).collect()
    }

    /// Counts the pending local requests.
    pub fn requests(&self) -> usize {
        self.pending.len()
    }

    /// Returns whether no recovery or table transfer is outstanding.
    pub fn is_quiescent(&self) -> bool {
        self.recovery.is_none() && self.forwarding.is_empty() && self.early_ops.is_empty()
    }
}
