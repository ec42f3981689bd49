//! The single-writer invariant: a writable mapping excludes all other mappings of the page, except those that
//! share the same frame on the same node.

use scifs::coherence::{MemberNo, Mode};

use super::ClusterState;
use crate::model::violation::Violation;

pub(super) fn check(cluster: &ClusterState<'_>) -> Result<(), Violation> {
    for (no, host) in cluster.hosts() {
        for ((page, mapper), _) in host.maps.iter().filter(|(_, mode)| **mode == Mode::Write) {
            let conflicts = |other: MemberNo, with: scifs::coherence::MapperId| {
                other != no || with != *mapper && (with.has_private_copy() || mapper.has_private_copy())
            };
            if let Some((other, ..)) = cluster.maps(*page).find(|(other, with, _)| conflicts(*other, *with)) {
                return Err(Violation::SingleWriter { page: *page, other });
            }
        }
    }
    Ok(())
}
