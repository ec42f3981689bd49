//! The membership view: the list of members in one epoch.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::limits::{ABSENT_MAX, ADDRESS_BYTES_MAX, NODE_NAME_BYTES_MAX, RECOVERIES_REMEMBERED_MAX};
use crate::rpc::codec::Bounded;
use crate::{Epoch, NodeId};

/// The replicated record of one cluster member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// Identifies this incarnation of the node.
    pub id: NodeId,
    /// The user-visible member number. Assigned sequentially and never reused.
    pub number: u32,
    #[serde(with = "Bounded::<NODE_NAME_BYTES_MAX>")]
    pub name: String,
    /// Listen address, as `HOST:PORT`.
    #[serde(with = "Bounded::<ADDRESS_BYTES_MAX>")]
    pub address: String,
    /// Donated memory in bytes.
    pub memory: u64,
    /// The member has asked to leave and accepts no new work.
    pub leaving: bool,
    /// `View::departures` when the member finished handing its data over to the others. The handover stays
    /// valid only until that counter changes; the member then stays until it reports another.
    pub handed_over_at: Option<u64>,
    /// `View::departures` when the member joined.
    pub joined: u64,
    /// The member has taken up its duties, and has returned the memory of its earlier incarnations.
    pub ready: bool,
    /// The member saves the cluster's data on a disk when the cluster ends.
    pub is_persistent: bool,
    /// The number of lanes that its fabric has. Two members use as many as both have.
    pub lanes: u8,
    /// The member only uses the cluster. It never votes or founds one, and its memory is not for others.
    pub is_client: bool,
}

/// A former member that did not hand over its data, and may still have it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Absent {
    pub id: NodeId,
    pub number: u32,
    #[serde(with = "Bounded::<NODE_NAME_BYTES_MAX>")]
    pub name: String,
    #[serde(with = "Bounded::<ADDRESS_BYTES_MAX>")]
    pub address: String,
    /// `View::departures` after its removal.
    pub since: u64,
    /// See `Member::is_persistent`.
    pub is_persistent: bool,
    /// It was a contributor, was expelled without having asked to leave, and no node has taken its name or
    /// address. Members that join later learn this too, so a rolling restart does not forget the node.
    pub is_awaited: bool,
}

/// Where a cluster is in its life. Only a running cluster admits nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClusterPhase {
    Running,
    /// The members are preparing to stop. The cluster runs again if that fails.
    Stopping,
    /// The members may discard their data. This is final.
    Ended,
}

/// A cluster that a forced recovery has replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Predecessor {
    pub cluster: u64,
    /// The last log index that the survivors knew to be committed. Up to it the two clusters have the same
    /// history. The recovery keeps later entries too, but the old cluster may have replaced those.
    pub index: u64,
}

/// The members of one epoch. All nodes agree on the view of a given epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct View {
    /// The cluster ID, chosen at random by the first node. A forced recovery replaces it.
    pub cluster: u64,
    /// The IDs that the cluster had before, oldest first.
    pub predecessors: Vec<Predecessor>,
    pub phase: ClusterPhase,
    pub epoch: Epoch,
    /// Counts the events after which members resynchronize: removals, reported message losses and members
    /// becoming ready. A member observes every value since it joined, unless it has to catch up from a
    /// snapshot.
    pub departures: u64,
    /// The number of the member that caused the latest departure, if it left after a valid handover.
    pub handed_over: Option<u32>,
    /// Oldest first.
    pub absent: Vec<Absent>,
    /// Maximum number of voters: 1, 3 or 5.
    pub voters_max: u8,
    members: BTreeMap<u32, Member>,
    numbers: BTreeMap<NodeId, u32>,
}

impl View {
    pub(super) fn new(cluster: u64, voters_max: u8) -> Self {
        Self {
            cluster,
            predecessors: Vec::new(),
            phase: ClusterPhase::Running,
            epoch: Epoch(0),
            departures: 0,
            handed_over: None,
            absent: Vec::new(),
            voters_max,
            members: BTreeMap::new(),
            numbers: BTreeMap::new(),
        }
    }

    /// Iterates over the members in join order.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        self.members.values()
    }

    /// Iterates in join order over the members that are not clients.
    pub fn contributors(&self) -> impl Iterator<Item = &Member> {
        self.members().filter(|member| !member.is_client)
    }

    pub fn len(&self) -> usize {
        self.members.len()
    }

    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    pub fn contains(&self, id: NodeId) -> bool {
        self.numbers.contains_key(&id)
    }

    pub fn member(&self, id: NodeId) -> Option<&Member> {
        self.members.get(self.numbers.get(&id)?)
    }

    pub fn member_by_number(&self, number: u32) -> Option<&Member> {
        self.members.get(&number)
    }

    pub fn member_by_name(&self, name: &str) -> Option<&Member> {
        self.members().find(|m| m.name == name)
    }

    /// Returns the highest member number.
    pub fn newest(&self) -> u32 {
        self.members.keys().next_back().copied().unwrap_or(0)
    }

    /// Returns whether this is the cluster with the ID `cluster`, or was recovered from it.
    pub fn continues(&self, cluster: u64) -> bool {
        self.cluster == cluster || self.predecessors.iter().any(|old| old.cluster == cluster)
    }

    /// Returns the distinct names of the absent members, sorted.
    pub fn absent_names(&self) -> Vec<String> {
        self.absent.iter().map(|old| old.name.clone()).collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Iterates over the expelled members that the operator may still count on, newest first.
    pub fn awaited(&self) -> impl Iterator<Item = &Absent> {
        self.absent.iter().rev().filter(|absent| absent.is_awaited)
    }

    /// Returns whether a member has asked to leave, and its handover, if it reported one, is still valid.
    pub(crate) fn may_leave(&self, id: NodeId) -> bool {
        self.member(id).is_some_and(|m| m.leaving && m.handed_over_at.is_none_or(|at| at == self.departures))
    }

    pub(super) fn insert(&mut self, member: Member) {
        self.numbers.insert(member.id, member.number);
        self.members.insert(member.number, member);
    }

    pub(super) fn remove(&mut self, id: NodeId) -> Option<Member> {
        self.members.remove(&self.numbers.remove(&id)?)
    }

    /// Gives the cluster a new ID in a forced recovery. See [`Predecessor::index`].
    pub(super) fn recover(&mut self, cluster: u64, index: u64) {
        if self.predecessors.len() == RECOVERIES_REMEMBERED_MAX {
            self.predecessors.remove(0);
        }
        self.predecessors.push(Predecessor { cluster: self.cluster, index });
        self.cluster = cluster;
    }

    /// Records that a member was just removed without a valid handover.
    pub(super) fn record_absence(&mut self, member: Member) {
        self.absent.push(Absent {
            id: member.id,
            number: member.number,
            name: member.name,
            address: member.address,
            since: self.departures,
            is_persistent: member.is_persistent,
            is_awaited: !member.leaving && !member.is_client,
        });
        if self.absent.len() > ABSENT_MAX {
            self.absent.remove(0);
            // The oldest record now also stands for the dropped ones, so no return may remove it.
            self.absent[0].address.clear();
        }
    }

    /// Stops waiting for the expelled members whose place a new member takes. Returns whether one of them was
    /// persistent.
    pub(super) fn record_replacement(&mut self, name: &str, address: &str) -> bool {
        let mut was_persistent = false;
        for absent in &mut self.absent {
            if absent.is_awaited && (absent.name == name || absent.address == address) {
                absent.is_awaited = false;
                was_persistent |= absent.is_persistent;
            }
        }
        was_persistent
    }

    /// Marks a member as ready, and ends the absence of its incarnations from member number `first` on.
    /// Returns false if it already was ready.
    pub(super) fn set_ready(&mut self, id: NodeId, first: u32) -> bool {
        let Some(member) = self.member_mut(id).filter(|member| !member.ready) else { return false };
        member.ready = true;
        let name = member.name.clone();
        let address = member.address.clone();
        self.absent.retain(|old| old.number < first || old.name != name || old.address != address);
        true
    }

    pub(super) fn member_mut(&mut self, id: NodeId) -> Option<&mut Member> {
        self.members.get_mut(self.numbers.get(&id)?)
    }
}
