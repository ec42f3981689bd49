//! Local inputs of the lock protocol and their results.

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::ids::{Kind, LocalOwner, LockSpace, Range, Token};
use crate::peers::MemberNo;

/// An input from this node. `Set`, `Test` and `ReleaseOwner` each complete exactly once.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Input {
    /// Locks or unlocks a range.
    Set { inode: u64, request: Request, token: Token },
    /// Looks for a lock that conflicts with `request` (`F_GETLK`).
    Test { inode: u64, request: Request, token: Token },
    /// Interrupts a blocking `Set`. It fails with `Interrupted` unless the grant wins the race.
    Interrupt { token: Token },
    /// Releases all locks of `owner` on a file that was closed.
    ReleaseOwner { inode: u64, owner: LocalOwner, token: Token },
    /// Returns a cached, empty lock table to the file's registrar.
    Recall { inode: u64 },
    /// This node's lease has lapsed or been renewed. Must precede the first event for which that holds.
    Lease { is_valid: bool },
    /// Drops all local locks on a file, and fails its requests. Only other `Revoke` inputs may come between
    /// this and the view of the next epoch. No node can use the file's locks until `Resume`.
    Revoke { inode: u64 },
    /// The processes that lost their locks to one `Revoke` can no longer change any data.
    Resume { inode: u64 },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Request {
    pub space: LockSpace,
    /// The kernel's lock owner ID, which identifies a process or an open file description.
    pub owner: u64,
    pub pid: u32,
    pub range: Range,
    /// `None` unlocks.
    pub kind: Option<Kind>,
    /// Whether to block on conflicting locks.
    pub wait: bool,
}

/// A conflicting lock, as reported by `F_GETLK`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Conflict {
    pub kind: Kind,
    pub range: Range,
    /// The holder's process ID on `node`.
    pub pid: u32,
    pub node: MemberNo,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Error, Serialize, Deserialize)]
pub enum LockError {
    #[error("a conflicting lock is held; retry or use a blocking request")]
    WouldBlock,
    #[error("waiting would deadlock; release other locks and retry")]
    Deadlock,
    #[error("the wait was interrupted")]
    Interrupted,
    #[error("the file's lock queue is full; try again later")]
    TooManyWaiters,
    #[error("the file was fenced; open it again")]
    Revoked,
}
