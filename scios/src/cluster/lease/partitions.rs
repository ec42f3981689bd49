//! Detects partial partitions, in which two members can reach the leader but not each other.
//!
//! Each would wait forever for the other's pages, so one must be removed. Members list unreachable peers in
//! their renewals. The leader picks a victim and ignores it, so that its lease expires and it is declared
//! dead. If connectivity returns first, no member is removed. A link to a client never counts against a
//! contributor.

use std::collections::{BTreeMap, BTreeSet};

use crate::cluster::context::Context;
use crate::cluster::state::{Member, View};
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

    /// Picks the members to remove: one end of the links between contributors, every client that cannot reach
    /// a remaining contributor, and one end of the links between the remaining clients.
    ///
    /// Only links between `is_alive` members count. That excludes silent members, which will be removed
    /// anyway and whose reports may be stale, and the leader, which every reporter can evidently reach.
    pub(super) fn choose_victims(&self, view: &View, is_alive: impl Fn(NodeId) -> bool) -> BTreeSet<NodeId> {
        let live_member = |id: &NodeId| view.member(*id).filter(|member| is_alive(member.id));
        let mut links = Vec::new();
        for (reporter, unreachable) in &self.0 {
            let Some(reporter) = live_member(reporter) else { continue };
            links.extend(unreachable.iter().filter_map(live_member).map(|peer| [reporter, peer]));
        }
        let clients_of = |link: &BrokenLink<'_>| link.iter().filter(|end| end.is_client).count();
        let mut victims = BTreeSet::new();
        let is_resolved =
            |link: &BrokenLink<'_>, victims: &BTreeSet<_>| link.iter().any(|end| victims.contains(&end.id));

        victims.extend(most_isolated(links.iter().filter(|link| clients_of(link) == 0)));
        // Contributors are waiting for these clients, so all of them go at once.
        for link in links.iter().filter(|link| clients_of(link) == 1) {
            if !is_resolved(link, &victims) {
                victims.extend(link.iter().filter(|end| end.is_client).map(|client| client.id));
            }
        }
        let between_clients =
            links.iter().filter(|link| clients_of(link) == 2 && !is_resolved(link, &victims));
        let client = most_isolated(between_clients);
        victims.extend(client);
        victims
    }
}

/// Two members, of which at least one cannot reach the other.
type BrokenLink<'a> = [&'a Member; 2];

/// Returns the member with the most of these links, or the newest one in a tie.
fn most_isolated<'a>(links: impl Iterator<Item = &'a BrokenLink<'a>>) -> Option<NodeId> {
    let mut peers: BTreeMap<(u32, NodeId), BTreeSet<NodeId>> = BTreeMap::new();
    for [one, other] in links {
        peers.entry((one.number, one.id)).or_default().insert(other.id);
        peers.entry((other.number, other.id)).or_default().insert(one.id);
    }
    let ((_, id), _) = peers.iter().max_by_key(|((number, _), peers)| (peers.len(), *number))?;
    Some(*id)
}
