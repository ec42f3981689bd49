//! In a quiescent cluster, every request has completed and no page is in a transient state.

use super::ClusterState;
use crate::model::violation::Violation;

pub(super) fn check(cluster: &ClusterState<'_>) -> Result<(), Violation> {
    for (no, host) in cluster.hosts() {
        if host.engine.recovering() || !host.engine.is_ready_to_return() {
            return Err(Violation::StuckRecovery(no));
        }
        let awaited = host.unacked_page().or(cluster.replication.awaited_page(no));
        if let Some(page) = host.threads.iter().find_map(|t| t.current_op?.page()).or(awaited) {
            return Err(Violation::Deadlock(page));
        }
        let held = host.engine.pages().filter(|p| p.busy || p.state.is_pending()).map(|p| p.page);
        if let Some(page) = held.chain(host.engine.homes().filter(|h| h.busy).map(|h| h.page)).next() {
            return Err(Violation::Deadlock(page));
        }
    }
    cluster.replication.stuck_node().map_or(Ok(()), |node| Err(Violation::StuckJob(node)))
}
