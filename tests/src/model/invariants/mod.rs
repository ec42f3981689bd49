//! The invariants checked in every state by the model checker and the simulator.

mod agreement;
mod last_write_survives;
mod no_deadlock;
mod no_spurious_loss;
mod released_stores;
mod replicas;
mod single_writer;

use std::collections::BTreeSet;

use scifs::coherence::{MapperId, MemberNo, Mode, PageId};

use super::host::{Host, Op};
use super::jobs::Replication;
use super::oracle::Oracle;
use super::violation::Violation;

/// A snapshot of the cluster.
#[derive(Debug)]
pub struct ClusterState<'a> {
    /// The live nodes.
    pub hosts: Vec<(MemberNo, &'a Host)>,
    pub oracle: &'a Oracle,
    pub replication: &'a Replication,
    /// No event is pending until a thread starts another operation.
    pub quiescent: bool,
    /// The membership has changed or a connection has broken.
    pub view_changed: bool,
    /// A member has crashed or has been expelled.
    pub has_failed: bool,
    /// Every member that failed has returned with its memory.
    pub all_returned: bool,
    /// Pages that must not be lost, because they were idle and held only by survivors.
    pub must_survive: &'a BTreeSet<PageId>,
}

pub fn check(cluster: &ClusterState<'_>) -> Result<(), Violation> {
    single_writer::check(cluster)?;
    if cluster.quiescent {
        no_deadlock::check(cluster)?;
        agreement::check(cluster)?;
        last_write_survives::check(cluster)?;
    }
    released_stores::check(cluster)?;
    replicas::check(cluster)?;
    no_spurious_loss::check(cluster)
}

impl<'a> ClusterState<'a> {
    fn hosts(&self) -> impl Iterator<Item = (MemberNo, &'a Host)> {
        self.hosts.iter().copied()
    }

    /// Returns whether no other node has an unreleased store to a byte, or is about to store to it.
    pub(super) fn is_race_free(&self, node: MemberNo, page: PageId, at: u8) -> bool {
        let mut others = self.hosts().filter(|(no, _)| *no != node).flat_map(|(_, host)| &host.threads);
        self.oracle.is_race_free(node, page, at)
            && others.all(|thread| match thread.current_op {
                Some(Op::Store(other, byte, _)) => (other, byte) != (page, at),
                Some(Op::Overwrite(other)) => other != page,
                _ => true,
            })
    }

    fn pages(&self) -> BTreeSet<PageId> {
        let held = self.hosts().flat_map(|(_, s)| s.engine.pages().map(|p| p.page));
        held.chain(self.hosts().flat_map(|(_, s)| s.engine.homes().map(|h| h.page))).collect()
    }

    /// Iterates over all current mappings of a page.
    fn maps(&self, page: PageId) -> impl Iterator<Item = (MemberNo, MapperId, Mode)> {
        self.hosts().flat_map(move |(no, s)| {
            s.maps
                .iter()
                .filter(move |((p, _), _)| *p == page)
                .map(move |((_, mapper), mode)| (no, *mapper, *mode))
        })
    }
}
