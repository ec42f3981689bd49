//! The cluster's unavailable pages, for `scifs status` and `scifs check`.

use serde::{Deserialize, Serialize};

use crate::files::Inode;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum DamageDetail {
    /// Lists no ranges and waits only briefly for other members, so that `scifs status` stays responsive.
    Count,
    Ranges,
}

/// The unavailable pages of all files. It contains no file names.
#[derive(Debug, Serialize, Deserialize)]
pub struct DamageReport {
    pub unavailable_pages: u64,
    /// The members that did not reply in time. If there are any, the count is a lower bound.
    pub silent: Vec<String>,
    /// The inode, first byte and end of each unavailable range, in ascending order.
    pub ranges: Vec<(Inode, u64, u64)>,
    /// Whether ranges were omitted. The count includes them.
    pub truncated: bool,
    /// The pages whose ranges were removed because the user may not read their files. The count includes them.
    pub pages_hidden: u64,
    /// The files that may have lost writes which were not synced.
    #[serde(default)]
    pub rolled_back: Vec<Inode>,
}

/// How far a member has read its spill file in search of damaged pages.
#[derive(Debug, Serialize, Deserialize)]
pub struct MemberScrub {
    /// Unlike the name, this is unique.
    pub id: String,
    pub name: String,
    /// `None` if the member did not reply in time.
    pub progress: Option<ScrubProgress>,
}

/// Counts the scrubs of a member. One is running while the numbers differ.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScrubProgress {
    pub requested: u64,
    pub completed: u64,
}
