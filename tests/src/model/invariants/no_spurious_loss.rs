//! A page is lost only if a failed node held it or took part in its transfer.

use scifs::coherence::Holders;

use super::ClusterState;
use crate::model::violation::Violation;

pub(super) fn check(cluster: &ClusterState<'_>) -> Result<(), Violation> {
    for (_, host) in cluster.hosts().filter(|(_, s)| !s.engine.recovering()) {
        for home in host.engine.homes().filter(|h| *h.holders == Holders::Lost) {
            if !cluster.view_changed || cluster.must_survive.contains(&home.page) {
                return Err(Violation::SpuriousLoss(home.page));
            }
        }
    }
    Ok(())
}
