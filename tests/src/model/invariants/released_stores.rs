//! At any time, every readable copy has the released stores of all nodes, and the unreleased ones of its own.
//! In a quiescent cluster, the copies of a page differ only in stores that have not been submitted.

use super::ClusterState;
use crate::model::violation::Violation;

pub(super) fn check(cluster: &ClusterState<'_>) -> Result<(), Violation> {
    let mut previous = None;
    for page in cluster.oracle.stored_pages().filter(|page| previous.replace(*page) != Some(*page)) {
        let mut first = None;
        for (no, host) in cluster.hosts() {
            let Some(copy) = host.contents(page) else { continue };
            // Only a lost page is granted as zeros ahead of its overwrite.
            if cluster.has_failed && host.has_unreadable_zeros(page) {
                continue;
            }
            cluster.oracle.check_bytes(no, page, copy)?;
            if cluster.quiescent
                && let Some(submitted) = host.submitted_contents(page)
                && let Some(other) = first.replace(submitted).filter(|other| *other != submitted)
            {
                return Err(Violation::Diverged { page, copies: [other, submitted] });
            }
        }
    }
    Ok(())
}
