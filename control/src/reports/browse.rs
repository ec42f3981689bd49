//! The entries of one directory and the pages of one file, for `scifs dashboard`.

use serde::{Deserialize, Serialize};

use crate::files::{Consistency, Inode};

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Selection {
    /// The directory to list, by default the root, and the cookie after which to start.
    pub directory: Option<Inode>,
    pub after: u64,
    /// The file to map, by default the first one listed.
    pub file: Option<Inode>,
}

/// Each part is absent if it does not exist or the user may not read it.
#[derive(Debug, Serialize, Deserialize)]
pub struct Files {
    pub listing: Option<Listing>,
    pub map: Option<PageMap>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Listing {
    pub path: String,
    pub parent: Option<Inode>,
    pub entries: Vec<ListedEntry>,
    /// The cookie at which the listing may continue.
    pub next: Option<u64>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct ListedEntry {
    pub inode: Inode,
    pub name: String,
    /// Absent for a directory.
    pub size: Option<u64>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct PageMap {
    pub inode: Inode,
    pub path: Option<String>,
    pub size: u64,
    pub consistency: Consistency,
    pub replicas: u8,
    pub bucket_pages: u32,
    /// The name of each member, and its buckets if it answered.
    pub members: Vec<(String, Option<Vec<Bucket>>)>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Bucket {
    /// The pages that occupy the member's memory, including replicas.
    pub pages: u64,
    /// The member's recent fetches and diffs of contended pages.
    pub moves: u64,
}
