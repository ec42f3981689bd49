//! A page is lost only if a failed node held it or took part in its transfer, and only until that node
//! returns with its memory.

use scifs::coherence::{Holders, PageId, SegmentId};

use super::ClusterState;
use crate::model::host::Host;
use crate::model::violation::Violation;

pub(super) fn check(cluster: &ClusterState<'_>) -> Result<(), Violation> {
    if cluster.quiescent && cluster.all_returned {
        let all =
            PageId { segment: SegmentId(0), index: 0 }..=PageId { segment: SegmentId(u64::MAX), index: 0 };
        for (_, Host { engine, .. }) in cluster.hosts() {
            if let Some(page) = engine.unavailable_in(all.clone()).chain(engine.retained_pages()).next() {
                return Err(Violation::NotRestored(page));
            }
        }
    }
    if let Some((no, _)) = cluster.hosts().find(|(_, host)| host.has_lost_diff() && !cluster.has_failed) {
        return Err(Violation::SpuriousDiffLoss(no));
    }
    for (_, host) in cluster.hosts().filter(|(_, s)| !s.engine.recovering()) {
        for home in host.engine.homes().filter(|h| *h.holders == Holders::Lost) {
            if !cluster.view_changed || cluster.must_survive.contains(&home.page) {
                return Err(Violation::SpuriousLoss(home.page));
            }
        }
    }
    Ok(())
}
