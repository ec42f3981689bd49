//! Answers member lease renewals: the leader grants them and other nodes redirect them.

use super::announcements::Announcements;
use super::failure_detector::FailureDetector;
use super::leader::LeaderLease;
use crate::NodeId;
use crate::cluster::context::Context;
use crate::cluster::message::{Announcement, Contact, LeaseGrant, Payload, RenewRequest};
use crate::cluster::raft::RaftNode;
use crate::cluster::state::View;

pub(crate) struct GrantHandler<'a> {
    pub(crate) raft: &'a RaftNode,
    pub(crate) view: &'a View,
    pub(crate) leader_lease: &'a LeaderLease,
    pub(crate) detector: &'a mut FailureDetector,
    pub(crate) announcements: &'a mut Announcements,
}

impl GrantHandler<'_> {
    pub(crate) fn on_renew(self, cx: &mut Context, from: NodeId, request: RenewRequest) {
        let RenewRequest { sent_at, free, load, spill, cursor, unreachable } = request;
        self.detector.on_unreachable_report(from, unreachable);
        if !self.raft.is_leader() {
            let leader = self.raft.leader().filter(|id| *id != from).and_then(|id| self.view.member(id));
            return cx.send(from, Payload::NotLeader { leader: leader.map(Contact::from) });
        }
        if !self.leader_lease.may_grant(cx.now(), self.raft) {
            return;
        }
        match self.view.member(from) {
            None => cx.send(from, Payload::Expelled { epoch: self.view.epoch }),
            // A member that is being removed gets no reply until the removal is applied.
            Some(member) if member.leaving || self.detector.ignores(from) => {}
            Some(_) => {
                self.announcements.update(Announcement { member: from, free, load, spill });
                let (cursor, announcements) = self.announcements.since(cursor);
                cx.send(from, Payload::Granted(LeaseGrant { sent_at, cursor, announcements }));
            }
        }
    }
}
