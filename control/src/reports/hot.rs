//! The cluster's most contended pages, for `scifs hot` and the profiles of jobs.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::files::Inode;

/// The contended pages of all files. It contains no file names.
#[derive(Debug, Serialize, Deserialize)]
pub struct HotReport {
    /// The hottest first.
    pub rows: Vec<HotRow>,
    /// The rows that were removed because the user may not read their files.
    pub rows_hidden: usize,
    /// The members that did not reply in time.
    pub silent: Vec<String>,
}

/// How nodes share a page. Loads are not observed, so this describes only stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Sharing {
    /// Several nodes change the page, but no two the same byte.
    False,
    /// Several nodes change the same byte.
    True,
    OneWriter,
    Unknown,
}

impl Sharing {
    pub fn name(self) -> &'static str {
        match self {
            Self::False => "false",
            Self::True => "true",
            Self::OneWriter => "one-writer",
            Self::Unknown => "unknown",
        }
    }
}

/// Adjacent pages with the same kind of sharing. Field names are part of `scifs hot --json`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct HotRow {
    pub inode: Inode,
    pub offset: u64,
    pub pages: u64,
    pub lazy: bool,
    pub sharing: Sharing,
    pub transfers: u64,
    pub diffs: u64,
    /// Transfers and diffs per second while the pages were active, averaged over at least one second.
    pub per_second: f64,
    pub idle_seconds: u64,
    /// The bytes that more than one node has changed.
    pub overlap: ByteRanges,
    pub nodes: BTreeMap<String, HotNode>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct HotNode {
    pub sent: u64,
    pub received: u64,
    pub diffs: u64,
    /// The comparisons or diffs on which `writes` is based.
    pub samples: u64,
    pub writes: ByteRanges,
}

/// The first ranges of a set of file offsets, in ascending order.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ByteRanges {
    pub ranges: Vec<ByteRange>,
    pub truncated: bool,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct ByteRange {
    pub offset: u64,
    pub length: u64,
}

/// The value of `user.scifs.hot`. Unlike a [`HotReport`], it is available to every reader of the file.
#[derive(Debug, Serialize, Deserialize)]
pub struct FileContention {
    /// The hottest first.
    pub pages: Vec<PageContention>,
    /// The number of members that did not reply in time.
    pub silent: usize,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PageContention {
    pub index: u32,
    /// Transfers and diffs.
    pub moves: u64,
    /// Whether diffs are among them.
    pub has_diffs: bool,
    /// The time since the counts started.
    pub age_ms: u64,
    pub sharing: Sharing,
    /// The start and end within the page of the first ranges that any node has changed, and that several have.
    pub written: Vec<(u16, u16)>,
    pub overlap: Vec<(u16, u16)>,
}

/// Statistics for client processes, counted from the start of this membership. Field names are part of
/// `user.scifs.node`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageCounts {
    /// Page faults on mappings.
    pub faults: u64,
    /// The faults that needed another node.
    pub remote_faults: u64,
    /// The sum of the latencies of all faults, and of those that needed another node.
    pub fault_ns: u64,
    pub remote_fault_ns: u64,
    pub received: u64,
    pub sent: u64,
    pub revoked: u64,
    /// The diffs of lazy pages that were sent or applied.
    pub diffs: u64,
}
