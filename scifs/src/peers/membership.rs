//! The services' interface to cluster membership.

use scios::{Nanos, NodeId};

use super::view::{Epoch, Member, MemberNo, View};

/// The first coherence epoch. Registrars must have joined before the current epoch, so epoch 0 is reserved
/// for the founder's join.
pub(crate) const EPOCH_FIRST: u64 = 1;

/// The member number of the node that created the cluster.
pub(crate) const FOUNDER: u32 = 1;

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
    /// The number of lanes that its fabric has.
    pub lanes: u8,
    pub is_client: bool,
}

/// The lease check and the failure reports that the services need from the cluster layer.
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
    /// Converts a view of the cluster layer.
    pub(crate) fn of(view: &scios::cluster::View) -> Self {
        let members = view.members().map(|member| NodeMember {
            number: member.number,
            node: member.id,
            address: member.address.clone(),
            joined: if member.number == FOUNDER { 0 } else { member.joined + EPOCH_FIRST },
            lanes: member.lanes,
            is_client: member.is_client,
        });
        let members = members.collect();
        let last_absent = view.absent.last().map(|absent| absent.since + EPOCH_FIRST);
        Self {
            departures: view.departures + EPOCH_FIRST,
            members,
            handed_over: view.handed_over,
            last_absent,
        }
    }

    pub(crate) fn number_of(&self, node: NodeId) -> Option<u32> {
        self.members.iter().find(|member| member.node == node).map(|member| member.number)
    }

    /// Returns the view without node IDs and addresses, which the engines do not need.
    pub fn to_engine(&self) -> View {
        let mut members = Vec::new();
        for member in &self.members {
            members.push(Member {
                no: MemberNo(member.number),
                joined: Epoch(member.joined),
                is_client: member.is_client,
            });
        }
        members.sort_by_key(|member| member.no);
        View {
            epoch: Epoch(self.departures),
            members,
            handed_over: self.handed_over.map(MemberNo),
            last_absent: self.last_absent.map(Epoch),
        }
    }
}
