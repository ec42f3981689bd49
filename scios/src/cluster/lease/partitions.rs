//! Detects partial partitions, in which two members can reach the leader but not each other.
//!
//! Each would wait forever for the other's pages, so one must be removed. Members list unreachable peers in
//! their renewals. The leader picks a victim and ignores it, so that its lease expires and it is declared
//! dead. If connectivity returns first, no member is removed.

use std::collections::{BTreeMap, BTreeSet};

use crate::cluster::context::Context;
use crate::cluster::state::View;
use crate::limits::UNREACHABLE_REPORTED_MAX;
use crate::{Nanos, NodeId};

/// The members that this node needs but has no connection to, with the start of each outage.
#[derive(Debug, Default)]
pub(super) struct UnreachablePeers(BTreeMap<NodeId, Nanos>);

impl UnreachablePeers {
    pub(super) fn update(&mut self, now: Nanos, peers: impl Iterator<Item = NodeId>) {
        self.0 = peers.map(|id| (id, self.0.get(&id).copied().unwrap_or(now))).collect();
    }

    /// Returns the peers that have been unreachable for at least half the failure timeout.
    pub(super) fn report(&self, cx: &Context) -> Vec<NodeId> {
        let persistent =
            self.0.iter().filter(|(_, start)| cx.now().since(**start) >= cx.timing().failure / 2);
        persistent.map(|(id, _)| *id).take(UNREACHABLE_REPORTED_MAX).collect()
    }
}

/// The leader's copy of each member's latest list of unreachable peers.
#[derive(Debug, Default)]
pub(super) struct PartitionReports(BTreeMap<NodeId, Vec<NodeId>>);

impl PartitionReports {
    pub(super) fn update(&mut self, reporter: NodeId, unreachable: Vec<NodeId>) {
        if unreachable.is_empty() {
            self.0.remove(&reporter);
        } else {
            self.0.insert(reporter, unreachable);
        }
    }

    pub(super) fn retain_members(&mut self, view: &View) {
        self.0.retain(|reporter, _| view.contains(*reporter));
    }

    /// Picks the member with the most broken links, or the newest one in a tie.
    ///
    /// Only links between `is_alive` members count. That excludes silent members, which will be removed
    /// anyway and whose reports may be stale, and the leader, which every reporter can evidently reach.
    pub(super) fn choose_victim(&self, view: &View, is_alive: impl Fn(NodeId) -> bool) -> Option<NodeId> {
        let mut broken: BTreeMap<u32, BTreeSet<u32>> = BTreeMap::new();
        let live_member = |id: &NodeId| view.member(*id).filter(|member| is_alive(member.id));
        for (reporter, unreachable) in &self.0 {
            let Some(reporter) = live_member(reporter) else { continue };
            for peer in unreachable.iter().filter_map(live_member) {
                broken.entry(reporter.number).or_default().insert(peer.number);
                broken.entry(peer.number).or_default().insert(reporter.number);
            }
        }
        let (number, _) = broken.iter().max_by_key(|(number, links)| (links.len(), **number))?;
        view.member_by_number(*number).map(|member| member.id)
    }
}
