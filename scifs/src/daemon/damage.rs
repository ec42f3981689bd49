//! Reports the cluster's unavailable pages, for `scifs status` and `scifs check`.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::fuse::Backend;
use crate::namespace::{Inode, Query, QueryResult};

/// Keeps a report within the size limit of a control response.
const RANGES_MAX: usize = 1 << 18;

#[derive(Clone, Copy, Debug)]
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
}

impl DamageReport {
    /// Queries all members. Reads file sizes from the local replica, so it also works without a quorum.
    pub(super) fn collect(backend: &Backend, detail: DamageDetail) -> Self {
        let (timeout, ranges_max) = match detail {
            DamageDetail::Count => (Duration::from_millis(500), 0),
            DamageDetail::Ranges => (Duration::from_secs(2), RANGES_MAX),
        };
        let linked_file = |inode| match backend.namespace.query_local(&Query::File { inode }) {
            Ok(QueryResult::File(info)) if info.attr.links > 0 => Some(info),
            _ => None,
        };
        let view = backend.cluster.view();
        let damage = backend.pager.damage(None, timeout, linked_file);
        let name_of = |node| view.member(node).map_or_else(|| node.to_string(), |member| member.name.clone());
        let mut silent: Vec<_> = damage.silent.iter().copied().map(name_of).collect();
        silent.sort_unstable();
        Self {
            unavailable_pages: damage.pages(),
            silent,
            truncated: damage.ranges.len() > ranges_max,
            ranges: damage.ranges.into_iter().take(ranges_max).collect(),
        }
    }
}
