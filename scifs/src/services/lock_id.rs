//! The IDs under which the lock service knows its tables. That of a file's own locks is the inode number.

use crate::namespace::Inode;
use crate::sync::locks::LEAVE_LOCK_ID;

/// Marks the cluster-wide locks that the daemons take for themselves.
const INTERNAL: u64 = 1 << 62;

/// Marks the tables of claims.
const CLAIMS: u64 = 1 << 61;

// The leave lock is internal. No file has inode 0, so it is not a resize lock.
const _: () = assert!(LEAVE_LOCK_ID == INTERNAL);

pub(crate) fn resize_lock_id(inode: Inode) -> u64 {
    inode | INTERNAL
}

pub(crate) fn is_internal(lock_id: u64) -> bool {
    lock_id & INTERNAL != 0
}

/// Returns the ID under which a file's claims are record locks. A separate lock table hides them from
/// fcntl(2), and lets the table of the file's other locks migrate.
pub(crate) fn claim_lock_id(inode: Inode) -> u64 {
    inode | CLAIMS
}

/// Returns the inode that a claim's lock ID refers to. Other IDs are returned unchanged.
pub(crate) fn claimed_inode(lock_id: u64) -> Inode {
    lock_id & !CLAIMS
}
