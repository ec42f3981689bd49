//! Decides when this node releases an orphan.
//!
//! An orphan is an inode without links. The cluster deletes it once every node has released it. An open holds
//! the inode before it queries the namespace, and an orphan is released only after a grace period in which it
//! was not held. An open that takes longer than that to follow its lookup gets ESTALE, upon which the kernel
//! repeats the lookup. Waiting for FORGET instead would let one unused dentry keep the memory of a file for
//! ever.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustc_hash::{FxHashMap, FxHashSet};
use rustix::io::Errno;

use crate::expiry;
use crate::namespace::limits::RELEASE_ORPHANS_MAX;
use crate::namespace::{Command, Inode, NamespaceClient, Query};

#[derive(Debug, Default)]
pub(crate) struct Orphans(Mutex<Inodes>);

#[derive(Debug, Default)]
struct Inodes {
    /// The inodes that are in use on this node, and whether each is an orphan.
    held: FxHashMap<Inode, bool>,
    /// The orphans that await release.
    unused: Vec<Unused>,
    /// The orphans that this node has released and the cluster has not yet deleted. They cannot be held.
    released: FxHashSet<Inode>,
}

#[derive(Debug)]
struct Unused {
    inode: Inode,
    /// The start of the grace period.
    since: Instant,
}

impl Orphans {
    /// Keeps an inode from being deleted until [`Self::let_go`]. Fails with ESTALE if that is too late.
    pub(crate) fn hold(&self, inode: Inode) -> Result<(), Errno> {
        let mut inodes = self.0.lock();
        if inodes.released.contains(&inode) {
            expiry::ORPHAN.count();
            return Err(Errno::STALE);
        }
        inodes.held.entry(inode).or_insert(false);
        Ok(())
    }

    /// Records that an inode is no longer in use. If it is an orphan, its grace period starts.
    pub(crate) fn let_go(&self, inode: Inode) {
        let mut inodes = self.0.lock();
        if inodes.held.remove(&inode) == Some(true) {
            inodes.unused.push(Unused { inode, since: Instant::now() });
        }
    }

    /// Returns the inodes that are in use.
    pub(super) fn held(&self) -> Vec<Inode> {
        self.0.lock().held.keys().copied().collect()
    }

    /// Records that the last link is gone. The grace period starts now, unless the inode is held.
    pub(super) fn insert(&self, inode: Inode) {
        let mut inodes = self.0.lock();
        match inodes.held.get_mut(&inode) {
            Some(is_orphan) => *is_orphan = true,
            None => inodes.unused.push(Unused { inode, since: Instant::now() }),
        }
    }

    /// Tells the cluster which orphans have been unused for the grace period. Blocks.
    pub(super) fn release(&self, namespace: &NamespaceClient, grace_period: Duration) {
        let Some(member) = namespace.member() else { return };
        for inodes in self.take_expired(grace_period).chunks(RELEASE_ORPHANS_MAX) {
            let command = Command::ReleaseOrphans { member, inodes: inodes.to_vec() };
            if let Err(error) = namespace.run(&command) {
                tracing::debug!(%error, "failed to release orphans; will retry");
                for &inode in inodes {
                    self.forget_released(inode);
                    self.insert(inode);
                }
            }
            // The deletion does not wait for every client, so its event may have preceded this release.
            for &inode in inodes {
                if namespace.query_local(&Query::GetAttr { inode }).is_err() {
                    self.forget_released(inode);
                }
            }
        }
    }

    /// Marks the orphans whose grace period has expired as released, and returns them.
    fn take_expired(&self, grace_period: Duration) -> Vec<Inode> {
        let Inodes { held, unused, released } = &mut *self.0.lock();
        let mut expired = Vec::new();
        for Unused { inode, .. } in unused.extract_if(.., |orphan| orphan.since.elapsed() >= grace_period) {
            if let Some(is_orphan) = held.get_mut(&inode) {
                // It was opened during the grace period. The last close starts another one.
                *is_orphan = true;
            } else if released.insert(inode) {
                expired.push(inode);
            }
        }
        expired
    }

    /// Forgets a released orphan that was deleted, or whose release could not be committed.
    pub(super) fn forget_released(&self, inode: Inode) {
        self.0.lock().released.remove(&inode);
    }

    /// Forgets all released orphans after a snapshot, which may have skipped their deletion events.
    pub(super) fn forget_all_released(&self) {
        self.0.lock().released.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn orphan_is_released_after_the_last_close_and_cannot_be_reopened() {
        let orphans = Orphans::default();
        let is_queued = || !orphans.0.lock().unused.is_empty();
        assert_eq!(orphans.hold(7), Ok(()));
        orphans.insert(7);
        assert!(!is_queued());
        orphans.let_go(7);
        assert!(is_queued());
        assert_eq!(orphans.hold(7), Ok(()), "an open may follow a recent lookup");
        assert!(orphans.take_expired(Duration::ZERO).is_empty());
        orphans.let_go(7);
        assert_eq!(orphans.take_expired(Duration::ZERO), [7]);
        assert_eq!(orphans.hold(7), Err(Errno::STALE));
        orphans.forget_released(7);
        let inodes = orphans.0.lock();
        assert!(inodes.held.is_empty() && inodes.released.is_empty());
    }

    #[test]
    fn unused_orphan_is_released_once_after_the_grace_period() {
        let orphans = Orphans::default();
        orphans.insert(7);
        assert!(orphans.take_expired(Duration::MAX).is_empty());
        assert_eq!(orphans.take_expired(Duration::ZERO), [7]);
        orphans.insert(7);
        assert!(orphans.take_expired(Duration::ZERO).is_empty());
    }
}
