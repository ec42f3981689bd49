//! Tracks the file handles through which each owner took record locks, so that OFD locks can be released.
//!
//! A process's POSIX locks are released by `FLUSH`, but the kernel sends no unlock for the OFD locks of a
//! closed FUSE file. An OFD owner ID derives from the address of the `struct file` and can be reused before
//! the old file's `RELEASE` arrives, so an owner is released only with its last handle.

use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Default)]
pub(crate) struct Handles {
    /// File handles by (inode, owner).
    handles: BTreeMap<(u64, u64), BTreeSet<u64>>,
    /// Owners by (inode, file handle).
    owners: BTreeMap<(u64, u64), BTreeSet<u64>>,
}

impl Handles {
    pub(super) fn insert(&mut self, inode: u64, owner: u64, handle: u64) {
        self.handles.entry((inode, owner)).or_default().insert(handle);
        self.owners.entry((inode, handle)).or_default().insert(owner);
    }

    pub(super) fn remove_owner(&mut self, inode: u64, owner: u64) {
        for handle in self.handles.remove(&(inode, owner)).unwrap_or_default() {
            let Some(owners) = self.owners.get_mut(&(inode, handle)) else { continue };
            owners.remove(&owner);
            if owners.is_empty() {
                self.owners.remove(&(inode, handle));
            }
        }
    }

    /// Removes a handle and returns the owners that have no handle left, whose locks must be released.
    pub(super) fn remove_handle(&mut self, inode: u64, handle: u64) -> Vec<u64> {
        let mut released = Vec::new();
        for owner in self.owners.remove(&(inode, handle)).unwrap_or_default() {
            let Some(handles) = self.handles.get_mut(&(inode, owner)) else { continue };
            handles.remove(&handle);
            if handles.is_empty() {
                self.handles.remove(&(inode, owner));
                released.push(owner);
            }
        }
        released
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn owner_is_released_with_its_last_handle() {
        let mut handles = Handles::default();
        handles.insert(1, 7, 100);
        handles.insert(1, 8, 100);
        handles.insert(1, 8, 200);
        handles.insert(1, 9, 100);
        handles.remove_owner(1, 9);
        assert_eq!(handles.remove_handle(1, 100), [7]);
        assert_eq!(handles.remove_handle(1, 200), [8]);
        handles.remove_owner(1, 7);
        handles.remove_owner(1, 8);
        assert!(handles.handles.is_empty() && handles.owners.is_empty());
    }

    #[test]
    fn late_close_of_a_flushed_handle_releases_nothing() {
        let mut handles = Handles::default();
        handles.insert(1, 7, 100);
        handles.remove_owner(1, 7);
        handles.insert(1, 7, 200);
        assert!(handles.remove_handle(1, 100).is_empty());
        assert_eq!(handles.remove_handle(1, 200), [7]);
    }
}
