//! In a quiescent cluster, every copy of a page has its last write. A written page without a copy is reported
//! as unavailable.

use scifs::coherence::Mode;

use super::ClusterState;
use crate::model::violation::Violation;

pub(super) fn check(cluster: &ClusterState<'_>) -> Result<(), Violation> {
    if cluster.hosts().any(|(_, host)| host.skip_value_checks) {
        return Ok(());
    }
    for (&page, last) in cluster.last_writes.iter().filter(|(_, last)| last.value > 0) {
        let mut is_accounted_for = false;
        for (_, host) in cluster.hosts() {
            let is_holder = host.engine.page(page).is_some_and(|held| held.state.permits(Mode::Read));
            if let Some(got) = host.value(page).filter(|value| is_holder && *value != last.value) {
                return Err(Violation::StaleRead { page, got, last: last.value });
            }
            is_accounted_for |= is_holder || host.engine.unavailable_in(page..=page).next().is_some();
        }
        if !is_accounted_for {
            return Err(Violation::StaleRead { page, got: 0, last: last.value });
        }
    }
    Ok(())
}
