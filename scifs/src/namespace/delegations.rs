//! Size delegations.
//!
//! A member that is the only one to have a file open may hold its size delegation. It can then extend the
//! file without a consensus round for each write. An operation by another member that needs the size fails
//! with `SizeDelegated`. That member's client recalls the delegation and retries.
//!
//! The delegation of an expelled member is *suspended*. Other members see the last reported size, and the
//! holder may still report the true size when it rejoins. If another member needs to extend the file first,
//! the delegation ends and the data beyond EOF is discarded. A rollback of the file also makes
//! the last reported size final.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::attr::{Inode, Rollback};
use super::inodes::Inodes;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Delegations {
    files: BTreeMap<Inode, Delegation>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Delegation {
    member: u32,
    /// Log index of the grant or of the latest truncate. Size reports based on an earlier index are stale.
    since: u64,
}

/// Returns whether a file's size may be delegated. That of a file with an address may not, because a
/// neighbouring address range can prevent it from growing. A cut takes the size from the namespace.
pub(super) fn is_delegable(inodes: &Inodes, inode: Inode) -> bool {
    inodes.file(inode).is_ok_and(|file| file.address.is_none() && file.rollback == Rollback::Pages)
}

impl Delegations {
    pub(super) fn inodes(&self) -> impl Iterator<Item = Inode> {
        self.files.keys().copied()
    }

    /// Returns the member that holds a file's delegation. It may have been expelled.
    pub(super) fn holder(&self, inode: Inode) -> Option<u32> {
        self.files.get(&inode).map(|delegation| delegation.member)
    }

    pub(super) fn is_held_by(&self, inode: Inode, member: u32) -> bool {
        self.holder(inode) == Some(member)
    }

    /// Iterates over the files whose size is delegated to `member`, which may have been expelled.
    pub(super) fn held_by(&self, member: u32) -> impl Iterator<Item = Inode> {
        self.files.iter().filter(move |(_, delegation)| delegation.member == member).map(|(inode, _)| *inode)
    }

    pub(super) fn is_suspended(&self, inode: Inode, members: &BTreeSet<u32>) -> bool {
        self.holder(inode).is_some_and(|holder| !members.contains(&holder))
    }

    /// Returns whether a size report from `member`, based on the log up to `index`, is valid.
    pub(super) fn accepts_report(&self, inode: Inode, member: u32, index: u64) -> bool {
        self.files
            .get(&inode)
            .is_some_and(|delegation| delegation.member == member && delegation.since <= index)
    }

    /// Delegates a file's size at log index `index`. Never replaces a holder, which may have an unreported
    /// size.
    pub(super) fn grant(&mut self, inode: Inode, member: u32, index: u64) {
        self.files.entry(inode).or_insert(Delegation { member, since: index });
    }

    /// Invalidates the holder's in-flight size reports after the size was set at log index `index`.
    pub(super) fn invalidate_reports(&mut self, inode: Inode, index: u64) {
        if let Some(delegation) = self.files.get_mut(&inode) {
            delegation.since = index;
        }
    }

    pub(super) fn remove(&mut self, inode: Inode) {
        self.files.remove(&inode);
    }
}
