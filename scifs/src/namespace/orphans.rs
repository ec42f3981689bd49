//! Orphans: unlinked inodes, which survive as long as any member has them open.
//!
//! When the last link is removed, every current member is recorded as a holder. A holder is removed when it
//! sends `ReleaseOrphans` or leaves the cluster. No holder is ever added, because an orphan cannot be looked
//! up. The deletion does not wait for a client that has not declared the inode.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::attr::Inode;
use super::declarations::Declarations;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Orphans {
    /// The members that may still have each orphan open.
    holders: BTreeMap<Inode, BTreeSet<u32>>,
}

impl Orphans {
    pub(super) fn len(&self) -> usize {
        self.holders.len()
    }

    pub(super) fn contains(&self, inode: Inode) -> bool {
        self.holders.contains_key(&inode)
    }

    pub(super) fn inodes(&self) -> impl Iterator<Item = Inode> {
        self.holders.keys().copied()
    }

    /// Iterates over the orphans that `member` has not released.
    pub(super) fn held_by(&self, member: u32) -> impl Iterator<Item = Inode> {
        self.holders.iter().filter(move |(_, holders)| holders.contains(&member)).map(|(inode, _)| *inode)
    }

    /// Returns the largest number of holders that any orphan has.
    pub(super) fn most_holders(&self) -> usize {
        self.holders.values().map(BTreeSet::len).max().unwrap_or(0)
    }

    pub(super) fn insert(&mut self, inode: Inode, holders: BTreeSet<u32>) {
        self.holders.insert(inode, holders);
    }

    pub(super) fn remove(&mut self, inode: Inode) {
        self.holders.remove(&inode);
    }

    /// Removes a holder. Returns whether `inode` is an orphan that no member holds any more.
    pub(super) fn release(&mut self, inode: Inode, member: u32, declarations: &Declarations) -> bool {
        let Some(holders) = self.holders.get_mut(&inode) else { return false };
        holders.remove(&member);
        holders.iter().all(|holder| !declarations.of(*holder).contains(inode))
    }

    /// Removes the holders that are not `members`. Returns the orphans that no member holds any more.
    pub(super) fn retain_holders(&mut self, members: &BTreeSet<u32>) -> Vec<Inode> {
        let mut released = Vec::new();
        for (inode, holders) in &mut self.holders {
            holders.retain(|holder| members.contains(holder));
            if holders.is_empty() {
                released.push(*inode);
            }
        }
        released
    }
}
