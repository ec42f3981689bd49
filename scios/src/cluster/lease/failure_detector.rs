//! The leader's failure detector: tracks when each member last sent a message and which have timed out.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::partitions::PartitionReports;
use crate::cluster::context::Context;
use crate::cluster::state::View;
use crate::{Nanos, NodeId};

#[derive(Debug, Default)]
pub(crate) struct FailureDetector {
    last_seen: BTreeMap<NodeId, Nanos>,
    /// `last_seen`, ordered by time.
    by_age: BTreeSet<(Nanos, NodeId)>,
    /// Members whose removal is in the log but not yet applied.
    removing: BTreeSet<NodeId>,
    partitions: PartitionReports,
    /// The members that are being ignored to resolve a partial partition.
    victims: BTreeSet<NodeId>,
    /// The members that count as timed out, whatever their silence and the grace period.
    forced: BTreeSet<NodeId>,
    /// No other member times out before this.
    grace_until: Nanos,
}

impl FailureDetector {
    /// Creates the detector of a newly elected leader.
    pub(crate) fn for_new_leader(cx: &Context, view: &View) -> Self {
        let mut detector = Self { grace_until: cx.now() + cx.timing().leader_wait, ..Self::default() };
        // Members start out as silent, so only the grace period protects them until they make contact.
        for member in view.members().filter(|member| member.id != cx.id()) {
            detector.on_message(cx.now() - cx.timing().failure, member.id);
        }
        detector
    }

    pub(crate) fn on_message(&mut self, now: Nanos, from: NodeId) {
        if self.ignores(from) {
            return;
        }
        if let Some(previous) = self.last_seen.insert(from, now) {
            self.by_age.remove(&(previous, from));
        }
        self.by_age.insert((now, from));
    }

    /// Starts tracking new members and stops tracking removed ones. Returns the latter.
    pub(crate) fn on_view(&mut self, cx: &Context, view: &View) -> Vec<NodeId> {
        for member in view.members() {
            if member.id != cx.id() && !self.last_seen.contains_key(&member.id) {
                self.on_message(cx.now(), member.id);
            }
        }
        self.partitions.retain_members(view);
        let removed: Vec<_> = self.last_seen.keys().copied().filter(|id| !view.contains(*id)).collect();
        for id in &removed {
            if let Some(seen) = self.last_seen.remove(id) {
                self.by_age.remove(&(seen, *id));
            }
            self.removing.remove(id);
            self.forced.remove(id);
        }
        removed
    }

    /// Restarts the grace period after a stall of this node, during which it could not receive anything.
    pub(crate) fn on_local_stall(&mut self, cx: &Context) {
        self.grace_until = self.grace_until.max(cx.now() + cx.timing().failure);
    }

    /// Lets a member time out now. Its lease must have expired. This node itself never times out.
    pub(crate) fn force_timeout(&mut self, id: NodeId) {
        if self.last_seen.contains_key(&id) {
            self.forced.insert(id);
        }
    }

    pub(super) fn on_unreachable_report(&mut self, from: NodeId, unreachable: Vec<NodeId>) {
        self.partitions.update(from, unreachable);
    }

    /// Re-evaluates which members must be removed because of a partial partition.
    pub(crate) fn resolve_partitions(&mut self, cx: &Context, view: &View) {
        // The current victims only appear silent because they are being ignored.
        let is_alive = |id| self.victims.contains(&id) || self.recently_seen(cx, id);
        let victims = self.partitions.choose_victims(view, is_alive);
        let previous = std::mem::replace(&mut self.victims, victims);
        for member in self.victims.difference(&previous).filter_map(|id| view.member(*id)) {
            tracing::warn!(
                name = member.name,
                address = member.address,
                "expelling a member that is partitioned from others; check its address and any firewall"
            );
        }
    }

    /// Returns the members that have timed out and are not already being removed.
    pub(crate) fn timed_out(&self, cx: &Context) -> Vec<NodeId> {
        let silent = self.by_age.iter().map(|(_, id)| *id).take_while(|id| self.has_timed_out(cx, *id));
        let silent = silent.filter(|id| !self.forced.contains(id));
        silent.chain(self.forced.iter().copied()).filter(|id| !self.is_removing(*id)).collect()
    }

    pub(crate) fn has_timed_out(&self, cx: &Context, id: NodeId) -> bool {
        let is_silent = self.silence(cx, id).is_some_and(|time| time >= cx.timing().failure);
        (is_silent && cx.now() >= self.grace_until) || self.forced.contains(&id)
    }

    pub(crate) fn recently_seen(&self, cx: &Context, id: NodeId) -> bool {
        self.silence(cx, id).is_some_and(|time| time < cx.timing().failure / 2)
    }

    /// Returns the time since the member's last message.
    pub(crate) fn silence(&self, cx: &Context, id: NodeId) -> Option<Duration> {
        self.last_seen.get(&id).map(|seen| cx.now().since(*seen))
    }

    /// Records that the member's removal is in the log. It must not be granted another lease.
    pub(crate) fn mark_removing(&mut self, id: NodeId) {
        self.removing.insert(id);
    }

    pub(crate) fn is_removing(&self, id: NodeId) -> bool {
        self.removing.contains(&id)
    }

    /// Returns whether the member's messages neither count as liveness nor renew its lease.
    pub(super) fn ignores(&self, id: NodeId) -> bool {
        self.is_removing(id) || self.victims.contains(&id) || self.forced.contains(&id)
    }
}
