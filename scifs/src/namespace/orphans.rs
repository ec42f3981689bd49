//! Orphans: unlinked inodes, which survive as long as any member has them open.
//!
//! When the last link is removed, every current member is recorded as a holder. A holder is removed when it
//! sends `ReleaseOrphans` or leaves the cluster. No holder is ever added, because an orphan cannot be looked
//! up.

use std::collections::BTreeSet;

use super::attr::Inode;
use super::event::Event;
use super::inode::Body;
use super::state::Namespace;

impl Namespace {
    pub(super) fn release_orphans(&mut self, member: u32, inodes: &[Inode]) {
        for inode in inodes {
            if let Some(holders) = self.orphans.get_mut(inode) {
                holders.remove(&member);
                self.delete_if_free(*inode);
            }
        }
    }

    /// Updates the member set and releases the orphans and replicas of departed members.
    pub fn set_members(&mut self, members: BTreeSet<u32>) -> Vec<Event> {
        let has_failed = !self.members.is_subset(&members);
        self.members = members;
        if has_failed {
            self.roll_back_unflushed();
        }
        let mut free = Vec::new();
        for (inode, holders) in &mut self.orphans {
            holders.retain(|holder| self.members.contains(holder));
            if holders.is_empty() {
                free.push(*inode);
            }
        }
        for inode in free {
            self.delete_if_free(inode);
        }
        self.take_events()
    }

    pub(super) fn delete_if_free(&mut self, inode: Inode) {
        if self.orphans.get(&inode).is_none_or(|holders| !holders.is_empty()) {
            return;
        }
        self.orphans.remove(&inode);
        self.delegations.remove(&inode);
        self.replicas.remove_file(inode);
        let Some(node) = self.inodes.remove(&inode) else { return };
        self.weight -= node.weight();
        self.maps -= node.maps();
        if let Body::File(file) = &node.body
            && let Some(address) = file.address
        {
            self.addresses.release(address);
        }
        self.emit(Event::Deleted { inode });
    }

    /// Iterates over the orphans that `member` has not released.
    pub fn held_by(&self, member: u32) -> impl Iterator<Item = Inode> {
        self.orphans.iter().filter(move |(_, holders)| holders.contains(&member)).map(|(inode, _)| *inode)
    }
}
