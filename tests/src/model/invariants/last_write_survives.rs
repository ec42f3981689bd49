//! In a quiescent cluster, every copy of a page has its last write. A written page without a copy is reported
//! as unavailable.

use super::ClusterState;
use crate::model::contents::Contents;
use crate::model::violation::Violation;

pub(super) fn check(cluster: &ClusterState<'_>) -> Result<(), Violation> {
    if cluster.hosts().any(|(_, host)| host.skip_value_checks) {
        return Ok(());
    }
    for (&page, last) in &cluster.oracle.last_writes {
        let is_accounted_for = cluster.hosts().any(|(_, host)| {
            host.contents(page).is_some() || host.engine.unavailable_in(page..=page).next().is_some()
        });
        for (no, host) in cluster.hosts() {
            let zeros = (!is_accounted_for).then(Contents::default);
            let Some(copy) = host.contents(page).or(zeros) else { continue };
            if copy.counter() != last.value {
                return Err(Violation::StaleRead { page, got: copy.counter(), last: last.value });
            }
            cluster.oracle.check_bytes(no, page, copy)?;
        }
    }
    Ok(())
}
