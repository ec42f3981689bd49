//! Reports the cluster's unavailable pages, for `scifs status` and `scifs check`.

use std::time::Duration;

use scios::NodeId;
use scios::cluster::View;
use serde::{Deserialize, Serialize};

use crate::namespace::{Inode, Query, QueryResult};
use crate::pager::ScrubProgress;
use crate::services::Services;

/// Keeps a report within the size limit of a control response.
const RANGES_MAX: usize = 1 << 18;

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

impl DamageReport {
    /// Queries all members. Reads file sizes from the local replica, so it also works without a quorum.
    pub(super) fn collect(services: &Services, detail: DamageDetail) -> Self {
        let (timeout, ranges_max) = match detail {
            DamageDetail::Count => (Duration::from_millis(500), 0),
            DamageDetail::Ranges => (Duration::from_secs(2), RANGES_MAX),
        };
        let linked_file = |inode| match services.namespace.query_local(&Query::File { inode }) {
            Ok(QueryResult::File(info)) if info.attr.links > 0 => Some(info),
            _ => None,
        };
        let view = services.cluster.view();
        let damage = services.pager.queries().damage(None, timeout, linked_file);
        let mut silent: Vec<_> = damage.silent.iter().map(|node| name_of(&view, *node)).collect();
        silent.sort_unstable();
        let mut rolled_back = Vec::new();
        if matches!(detail, DamageDetail::Ranges) {
            services.namespace.read(|namespace| rolled_back.extend(namespace.replicas().rolled_back_files()));
        }
        Self {
            unavailable_pages: damage.pages(),
            silent,
            pages_hidden: 0,
            truncated: damage.ranges.len() > ranges_max || rolled_back.len() > ranges_max,
            rolled_back: rolled_back.into_iter().take(ranges_max).collect(),
            ranges: damage.ranges.into_iter().take(ranges_max).collect(),
        }
    }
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

impl MemberScrub {
    /// Queries all members. With `start`, requests another scrub from each first.
    pub(super) fn collect(services: &Services, start: bool) -> Vec<Self> {
        let view = services.cluster.view();
        let member = |(node, progress): (NodeId, _)| Self {
            id: node.to_string(),
            name: name_of(&view, node),
            progress,
        };
        services.pager.queries().scrub(start).into_iter().map(member).collect()
    }
}

fn name_of(view: &View, node: NodeId) -> String {
    view.member(node).map_or_else(|| node.to_string(), |member| member.name.clone())
}
