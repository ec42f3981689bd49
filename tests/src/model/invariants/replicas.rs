//! As long as one replica is complete, no page is unavailable, no diff is lost, and recovery leaves no
//! retained copy other than the backups.

use scifs::coherence::{PageId, SegmentId};

use super::ClusterState;
use crate::model::violation::Violation;

pub(super) fn check(cluster: &ClusterState<'_>) -> Result<(), Violation> {
    if !cluster.oracle.guarantees_availability() {
        return Ok(());
    }
    for (no, host) in cluster.hosts() {
        if host.has_lost_diff() {
            return Err(Violation::SpuriousDiffLoss(no));
        }
        let all =
            PageId { segment: SegmentId(0), index: 0 }..=PageId { segment: SegmentId(u64::MAX), index: 0 };
        let has_returned = || host.engine.adopted_segments().is_empty();
        let undecided = host.engine.retained_pages().filter(|_| has_returned());
        if cluster.quiescent
            && let Some(page) = host.engine.unavailable_in(all).chain(undecided).next()
        {
            return Err(Violation::NotRecovered(page));
        }
    }
    Ok(())
}
