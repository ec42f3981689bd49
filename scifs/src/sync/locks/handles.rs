//! Through which open files each owner of record locks has locked, for the sake of OFD locks: their owner is one open file, and
//! when that is closed nobody else will unlock them. The kernel names it by where it lies in memory, so a new one may have the name of
//! one whose close comes late. A process unlocks by `FLUSH`, before its files are closed.

use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Default)]
pub(super) struct Handles {
    /// By file and owner.
    users: BTreeMap<(u64, u64), BTreeSet<u64>>,
    /// By file and handle.
    owners: BTreeMap<(u64, u64), BTreeSet<u64>>,
}

impl Handles {
    pub(super) fn used(&mut self, inode: u64, owner: u64, handle: u64) {
        self.users.entry((inode, owner)).or_default().insert(handle);
        self.owners.entry((inode, handle)).or_default().insert(owner);
    }

    pub(super) fn flushed(&mut self, inode: u64, owner: u64) {
        for handle in self.users.remove(&(inode, owner)).unwrap_or_default() {
            let Some(owners) = self.owners.get_mut(&(inode, handle)) else { continue };
            owners.remove(&owner);
            if owners.is_empty() {
                self.owners.remove(&(inode, handle));
            }
        }
    }

    /// The owners to unlock: those that have no other open file.
    pub(super) fn closed(&mut self, inode: u64, handle: u64) -> Vec<u64> {
        let mut owners = Vec::from_iter(self.owners.remove(&(inode, handle)).unwrap_or_default());
        owners.retain(|owner| {
            let Some(handles) = self.users.get_mut(&(inode, *owner)) else { return false };
            handles.remove(&handle);
            handles.is_empty() && self.users.remove(&(inode, *owner)).is_some()
        });
        owners
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_open_file_that_an_owner_has_locked_through_unlocks() {
        let mut handles = Handles::default();
        handles.used(1, 7, 100);
        handles.used(1, 8, 100);
        handles.used(1, 8, 200);
        handles.used(1, 9, 100);
        handles.flushed(1, 9);
        assert_eq!(handles.closed(1, 100), [7]);
        assert_eq!(handles.closed(1, 200), [8]);
        handles.flushed(1, 7);
        handles.flushed(1, 8);
        assert!(handles.users.is_empty() && handles.owners.is_empty());
    }

    #[test]
    fn a_late_close_of_another_open_file_unlocks_nothing() {
        let mut handles = Handles::default();
        handles.used(1, 7, 100);
        handles.flushed(1, 7);
        handles.used(1, 7, 200);
        assert!(handles.closed(1, 100).is_empty());
        assert_eq!(handles.closed(1, 200), [7]);
    }
}
