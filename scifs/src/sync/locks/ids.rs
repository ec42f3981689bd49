//! Basic types of the lock protocol: lock kinds, byte ranges and owners.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::peers::MemberNo;
use crate::sync::common::mix;

pub use crate::sync::common::Token;
pub use crate::sync::common::WaiterId;

/// The lock space, one per locking API. As on Linux, locks in different spaces never conflict.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum LockSpace {
    /// `fcntl` record locks, owned by a process or an open file description (OFD). FUSE does not distinguish
    /// the two.
    Posix,
    /// Whole-file `flock` locks, owned by an open file description.
    Flock,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Kind {
    Read,
    Write,
}

/// An inclusive byte range. A lock up to EOF ends at `u64::MAX` or the kernel's `OFFSET_MAX`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "(u64, u64)")]
pub struct Range {
    pub start: u64,
    pub end: u64,
}

/// A lock owner, unique within its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LocalOwner {
    pub space: LockSpace,
    pub id: u64,
}

/// A lock owner, unique within the cluster. Sorts by node first, so that a node's owners are contiguous.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Owner {
    pub node: MemberNo,
    pub local: LocalOwner,
}

impl TryFrom<(u64, u64)> for Range {
    type Error = &'static str;

    fn try_from((start, end): (u64, u64)) -> Result<Self, Self::Error> {
        (start <= end).then_some(Self { start, end }).ok_or("lock range ends before it starts")
    }
}

impl Range {
    pub const ALL: Self = Self { start: 0, end: u64::MAX };

    pub fn overlaps(self, other: Self) -> bool {
        self.start <= other.end && other.start <= self.end
    }

    pub fn covers(self, other: Self) -> bool {
        self.start <= other.start && other.end <= self.end
    }
}

impl Kind {
    pub fn conflicts(self, other: Self) -> bool {
        self == Self::Write || other == Self::Write
    }
}

/// Returns the hash that selects a file's registrar. All nodes must agree on it, so it is part of the
/// protocol.
pub(super) fn hash(inode: u64) -> u64 {
    mix(inode, 0x6c6f_636b_735f_6f66)
}

impl fmt::Debug for Range {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[{}, {}]", self.start, self.end)
    }
}

impl fmt::Debug for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}/{:?}{}", self.node, self.local.space, self.local.id)
    }
}
