//! The client's record of the locks that local processes hold. Recovery rebuilds the lock tables from these
//! records, so they must never contain more than the tables do.

use std::collections::BTreeMap;

use super::ids::{Kind, LocalOwner, LockSpace, Range};
use super::message::HeldReport;
use super::ranges::Ranges;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct LocalLocks {
    held: BTreeMap<(u64, LocalOwner), OwnerLocks>,
    /// The number of files in which each owner holds locks.
    files: BTreeMap<LocalOwner, u32>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct OwnerLocks {
    pid: u32,
    ranges: Ranges,
}

impl LocalLocks {
    pub(super) fn covers(&self, inode: u64, owner: LocalOwner, range: Range, kind: Kind) -> bool {
        self.held.get(&(inode, owner)).is_some_and(|h| h.ranges.covers(range, kind))
    }

    pub(super) fn exceeds(&self, inode: u64, owner: LocalOwner, range: Range, kind: Option<Kind>) -> bool {
        self.held.get(&(inode, owner)).is_some_and(|h| h.ranges.exceeds(range, kind))
    }

    /// Returns whether `owner` holds a lock on any file.
    pub(super) fn holds(&self, owner: LocalOwner) -> bool {
        self.files.contains_key(&owner)
    }

    pub(super) fn upgrade(&mut self, inode: u64, owner: LocalOwner, pid: u32, range: Range, kind: Kind) {
        let locks = self.held.entry((inode, owner)).or_insert_with(|| {
            *self.files.entry(owner).or_default() += 1;
            OwnerLocks { pid, ranges: Ranges::default() }
        });
        locks.ranges.upgrade(range, kind);
    }

    pub(super) fn downgrade(&mut self, inode: u64, owner: LocalOwner, range: Range, to: Option<Kind>) {
        let Some(locks) = self.held.get_mut(&(inode, owner)) else { return };
        locks.ranges.downgrade(range, to);
        if locks.ranges.is_empty() {
            self.held.remove(&(inode, owner));
            if let Some(files) = self.files.get_mut(&owner) {
                *files -= 1;
                if *files == 0 {
                    self.files.remove(&owner);
                }
            }
        }
    }

    pub(super) fn remove_file(&mut self, inode: u64) {
        let locks = self.report_from(inode).take_while(|lock| lock.inode == inode);
        for owner in locks.map(|lock| lock.owner).collect::<Vec<_>>() {
            self.downgrade(inode, owner, Range::ALL, None);
        }
    }

    pub(super) fn report(&self) -> impl Iterator<Item = HeldReport> + '_ {
        self.report_from(0)
    }

    /// Iterates in order over the locks on the inodes from `first` on.
    pub(super) fn report_from(&self, first: u64) -> impl Iterator<Item = HeldReport> + '_ {
        self.held.range((first, LocalOwner { space: LockSpace::Posix, id: 0 })..).flat_map(
            |((inode, owner), locks)| {
                let entry =
                    |(range, kind)| HeldReport { inode: *inode, owner: *owner, pid: locks.pid, range, kind };
                locks.ranges.iter().map(entry)
            },
        )
    }
}
