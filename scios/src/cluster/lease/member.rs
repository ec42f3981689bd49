//! The member lease: a node's time-limited right to serve, which it renews with the leader.

use std::collections::VecDeque;

use super::announcements::Announcements;
use super::leader::LeaderLease;
use super::partitions::UnreachablePeers;
use crate::cluster::api::{Config, Effect};
use crate::cluster::context::Context;
use crate::cluster::message::{Announcement, Cursor, LeaseGrant, Payload, RenewRequest};
use crate::cluster::raft::RaftNode;
use crate::cluster::state::View;
use crate::memory::SpillStatus;
use crate::{Nanos, NodeId};

/// Grants are accepted for this many of the most recent requests.
const OUTSTANDING_MAX: usize = 8;

/// After this many unanswered renewals, the member also tries other peers to locate the leader.
const UNANSWERED_MAX: u32 = 2;

#[derive(Debug, Default)]
pub(crate) struct MemberLease {
    /// Zero before the first grant and after `release`.
    until: Nanos,
    released: bool,
    /// Send times of recent requests.
    outstanding: VecDeque<Nanos>,
    next_renewal: Nanos,
    unanswered: u32,
    // The remaining fields are piggybacked on each request.
    free: u64,
    load: u32,
    spill: SpillStatus,
    cursor: Cursor,
    unreachable: UnreachablePeers,
}

impl MemberLease {
    pub(crate) fn new(config: &Config) -> Self {
        Self { free: config.memory, ..Self::default() }
    }

    pub(crate) fn until(&self) -> Nanos {
        self.until
    }

    pub(crate) fn is_valid(&self, now: Nanos) -> bool {
        now < self.until
    }

    /// Returns whether the lease was granted and not released. It may have expired since.
    pub(crate) fn was_granted(&self) -> bool {
        self.until != Nanos::ZERO
    }

    /// Ends the lease permanently.
    pub(crate) fn release(&mut self, cx: &mut Context) {
        self.released = true;
        self.until = Nanos::ZERO;
        cx.emit(Effect::Lease { until: self.until });
    }

    pub(crate) fn set_load(&mut self, free: u64, load: u32, spill: SpillStatus) {
        self.free = free;
        self.load = load;
        self.spill = spill;
    }

    pub(crate) fn set_unreachable(&mut self, now: Nanos, peers: impl Iterator<Item = NodeId>) {
        self.unreachable.update(now, peers);
    }

    pub(crate) fn on_leader_change(&mut self, now: Nanos) {
        self.unanswered = 0;
        self.next_renewal = now;
    }

    /// Retries an unanswered renewal immediately. It may have been lost with the previous connection, and
    /// waiting for the timer could exceed the failure timeout.
    pub(crate) fn on_connected(&mut self, now: Nanos) {
        if self.unanswered > 0 {
            self.next_renewal = now;
        }
    }

    /// Renews the lease if that is due. The leader grants its own lease; other members send a request.
    pub(crate) fn renew(
        &mut self,
        cx: &mut Context,
        raft: &RaftNode,
        leader_lease: &LeaderLease,
        announcements: &mut Announcements,
    ) {
        let now = cx.now();
        let timing = cx.timing();
        if now < self.next_renewal {
            return;
        }
        if !raft.is_leader() {
            self.next_renewal = now + if self.unanswered == 0 { timing.renew } else { timing.retry() };
            self.unanswered = self.unanswered.saturating_add(1);
            if let Some(to) = self.choose_target(cx, raft) {
                self.send_request(cx, to);
            }
        } else if leader_lease.may_grant(now, raft) {
            self.next_renewal = now + timing.renew;
            announcements.update(Announcement {
                member: cx.id(),
                free: self.free,
                load: self.load,
                spill: self.spill,
            });
            self.record_request(now);
            self.extend(cx, now);
        }
    }

    pub(crate) fn on_grant(
        &mut self,
        cx: &mut Context,
        view: &View,
        announcements: &mut Announcements,
        grant: LeaseGrant,
    ) {
        if !view.contains(cx.id()) {
            // The leader is responding, but this node must not serve before it has the replicated state.
            self.unanswered = 0;
        } else if grant.sent_at <= cx.now() && self.extend(cx, grant.sent_at) {
            tracing::trace!(until = %self.until, "lease renewed");
            self.unanswered = 0;
            self.cursor = grant.cursor;
            for announcement in grant.announcements {
                announcements.update(announcement);
            }
        }
    }

    /// Follows a redirect to a connected leader, but only once the regular renewals are failing.
    pub(crate) fn on_redirect(&mut self, cx: &mut Context, leader: NodeId) {
        if self.unanswered > UNANSWERED_MAX {
            self.send_request(cx, leader);
        }
    }

    /// Picks the leader while it responds. After that, alternates between the leader and each peer in turn.
    fn choose_target(&self, cx: &Context, raft: &RaftNode) -> Option<NodeId> {
        let try_leader = self.unanswered <= UNANSWERED_MAX || self.unanswered.is_multiple_of(2);
        let leader = raft.leader().filter(|id| try_leader && cx.is_connected(*id) && *id != cx.id());
        leader.or_else(|| cx.nth_connected(self.unanswered as usize / 2))
    }

    fn send_request(&mut self, cx: &mut Context, to: NodeId) {
        let sent_at = cx.now();
        let unreachable = self.unreachable.report(cx);
        self.record_request(sent_at);
        let Self { free, load, spill, cursor, .. } = *self;
        cx.send(to, Payload::Renew(RenewRequest { sent_at, free, load, spill, cursor, unreachable }));
    }

    fn record_request(&mut self, sent_at: Nanos) {
        if self.outstanding.len() == OUTSTANDING_MAX {
            self.outstanding.pop_front();
        }
        self.outstanding.push_back(sent_at);
    }

    /// Extends the lease, measured from when the request was *sent*. Returns false for a stale or unknown
    /// grant.
    fn extend(&mut self, cx: &mut Context, sent_at: Nanos) -> bool {
        let until = sent_at + cx.timing().lease;
        let extends = !self.released && self.outstanding.contains(&sent_at) && until > self.until;
        if extends {
            self.until = until;
            cx.emit(Effect::Lease { until });
        }
        extends
    }
}
