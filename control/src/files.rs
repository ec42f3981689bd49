//! The properties of files that options, reports and the namespace all refer to.

use scios::limits::PAGE_BYTES;
use serde::{Deserialize, Serialize};

/// An inode number. Numbers are allocated sequentially and never reused.
pub type Inode = u64;

/// The root directory.
pub const ROOT: Inode = 1;

/// Maximum number of nodes that a file can be replicated on.
pub const REPLICAS_MAX: u8 = 8;

/// The bounds of the virtual addresses assigned to files.
pub const ADDRESS_FIRST: u64 = 0x2000_0000_0000;
pub const ADDRESS_END: u64 = 0x4000_0000_0000;

/// The consistency model of a file's pages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Consistency {
    #[default]
    Strict,
    Lazy,
}

impl Consistency {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Strict => "strict",
            Self::Lazy => "lazy",
        }
    }

    pub fn from_name(name: &[u8]) -> Option<Self> {
        match name {
            b"strict" => Some(Self::Strict),
            b"lazy" => Some(Self::Lazy),
            _ => None,
        }
    }
}

/// What a replicated file returns to when a node fails with unflushed writes to it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rollback {
    /// Each page returns by itself, so the file may be a mixture of synced and later pages.
    #[default]
    Pages,
    /// The whole file returns to its last cut.
    Consistent,
}

impl Rollback {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Pages => "pages",
            Self::Consistent => "consistent",
        }
    }

    pub fn from_name(name: &[u8]) -> Option<Self> {
        match name {
            b"pages" => Some(Self::Pages),
            b"consistent" => Some(Self::Consistent),
            _ => None,
        }
    }
}

/// Returns the number of pages in a file of `size` bytes.
pub const fn pages(size: u64) -> u64 {
    size.div_ceil(PAGE_BYTES as u64)
}

/// Parses the value of `user.scifs.replicas`.
pub fn parse_replicas(text: &[u8]) -> Option<u8> {
    std::str::from_utf8(text).ok()?.parse().ok().filter(|replicas| (1..=REPLICAS_MAX).contains(replicas))
}
