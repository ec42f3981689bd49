//! In a quiescent cluster, every copy of a page has its last write, or the result of the same rollback. A
//! written page without a copy is reported as unavailable.

use super::ClusterState;
use crate::model::contents::Contents;
use crate::model::violation::Violation;

pub(super) fn check(cluster: &ClusterState<'_>) -> Result<(), Violation> {
    cluster.replication.publish();
    for &page in cluster.oracle.last_writes.keys() {
        let is_accounted_for = cluster.hosts().any(|(_, host)| {
            host.contents(page).is_some()
                || host.engine.unavailable_in(page..=page).next().is_some()
                || host.engine.is_forgotten(page.extent())
        });
        let mut first = None;
        for (no, host) in cluster.hosts() {
            let zeros = (!is_accounted_for).then(Contents::default);
            let Some(copy) = host.contents(page).or(zeros) else { continue };
            cluster.oracle.check_counter(page, copy.counter())?;
            if let Some(other) = first.replace(copy).filter(|other| other.counter() != copy.counter()) {
                return Err(Violation::Diverged { page, copies: [other, copy] });
            }
            cluster.oracle.check_bytes(no, page, copy)?;
        }
    }
    Ok(())
}
