//! The single-writer invariant: a writable mapping excludes all other mappings of the page, except those that
//! share the same frame on the same node. If its stores are recorded in diffs, other nodes may map it too.

use scifs::coherence::{MemberNo, Mode};

use super::ClusterState;
use crate::model::violation::Violation;

pub(super) fn check(cluster: &ClusterState<'_>) -> Result<(), Violation> {
    for (no, host) in cluster.hosts() {
        for ((page, mapper), _) in host.maps.iter().filter(|(_, mode)| **mode == Mode::Write) {
            let conflicts = |other: MemberNo, with: scifs::coherence::MapperId| match other == no {
                true => with != *mapper && (with.has_private_copy() || mapper.has_private_copy()),
                false => !host.records_stores(*page, *mapper),
            };
            if let Some((other, ..)) = cluster.maps(*page).find(|(other, with, _)| conflicts(*other, *with)) {
                return Err(Violation::SingleWriter { page: *page, other });
            }
        }
    }
    Ok(())
}
