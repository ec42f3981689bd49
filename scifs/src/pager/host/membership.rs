//! The pager's interface to cluster membership.

use scios::{Nanos, NodeId};

use crate::coherence;

/// One version of the member list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeView {
    /// The coherence epoch: the number of departures, completed joins and message losses so far.
    pub departures: u64,
    /// Sorted by member number.
    pub members: Vec<NodeMember>,
    /// The member whose departure started this epoch, if it had handed over all its pages.
    pub handed_over: Option<u32>,
    /// The latest epoch that began with the failure of a member that has not returned.
    pub last_absent: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeMember {
    pub number: u32,
    pub node: NodeId,
    pub address: String,
    /// The epoch in which the member joined.
    pub joined: u64,
}

/// The lease check and the failure reports that the pager needs from the cluster layer.
pub trait Membership: Send + Sync + 'static {
    /// Returns whether this node holds a valid lease at `now`, on the fabric's clock.
    fn may_act(&self, now: Nanos) -> bool;
    /// Reports lost messages between two live members. Starts a new epoch if `departures` is still current.
    fn report_message_loss(&self, departures: u64);
    /// Reports that messages are waiting for an unreachable member. Must not block.
    fn report_unreachable(&self, member: NodeId);
    /// Ends this node's membership and joins again. Must not block.
    fn rejoin(&self, why: &str);
}

impl NodeView {
    pub(in crate::pager) fn number_of(&self, node: NodeId) -> Option<u32> {
        self.members.iter().find(|member| member.node == node).map(|member| member.number)
    }

    pub fn to_engine(&self) -> coherence::View {
        let member = |m: &NodeMember| coherence::Member {
            no: coherence::MemberNo(m.number),
            joined: coherence::Epoch(m.joined),
        };
        let mut members: Vec<_> = self.members.iter().map(member).collect();
        members.sort_by_key(|member| member.no);
        let handed_over = self.handed_over.map(coherence::MemberNo);
        let last_absent = self.last_absent.map(coherence::Epoch);
        coherence::View { epoch: coherence::Epoch(self.departures), members, handed_over, last_absent }
    }
}
