//! Reports the cluster's unavailable pages, for `scifs status` and `scifs check`.

use std::time::Duration;

use scifs_control::reports::damage::{DamageDetail, DamageReport, MemberScrub};
use scios::NodeId;
use scios::cluster::View;

use crate::namespace::{Query, QueryResult};
use crate::services::Services;

/// Keeps a report within the size limit of a control response.
const RANGES_MAX: usize = 1 << 18;

/// Queries all members. Reads file sizes from the local replica, so it also works without a quorum.
pub(super) fn report(services: &Services, detail: DamageDetail) -> DamageReport {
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
    DamageReport {
        unavailable_pages: damage.pages(),
        silent,
        pages_hidden: 0,
        truncated: damage.ranges.len() > ranges_max || rolled_back.len() > ranges_max,
        rolled_back: rolled_back.into_iter().take(ranges_max).collect(),
        ranges: damage.ranges.into_iter().take(ranges_max).collect(),
    }
}

/// Queries all members. With `start`, requests another scrub from each first.
pub(super) fn scrubs(services: &Services, start: bool) -> Vec<MemberScrub> {
    let view = services.cluster.view();
    let member = |(node, progress): (NodeId, _)| MemberScrub {
        id: node.to_string(),
        name: name_of(&view, node),
        progress,
    };
    services.pager.queries().scrub(start).into_iter().map(member).collect()
}

fn name_of(view: &View, node: NodeId) -> String {
    view.member(node).map_or_else(|| node.to_string(), |member| member.name.clone())
}
