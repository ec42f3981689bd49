//! Decides which peers to connect to, and rate-limits connection attempts.

use std::collections::{BTreeMap, BTreeSet};

use crate::cluster::api::Effect;
use crate::cluster::context::Context;
use crate::cluster::lease::MemberLease;
use crate::cluster::message::Contact;
use crate::cluster::raft::RaftNode;
use crate::cluster::state::{State, View};
use crate::limits::{DIALS_PER_TICK_MAX, MEMBERS_MAX};
use crate::{Nanos, NodeId};

#[derive(Debug, Default)]
pub(crate) struct Dialer {
    last_attempt: BTreeMap<String, Nanos>,
    /// Members that the upper layers want to stay connected to.
    pinned: BTreeSet<NodeId>,
    /// Members learned from a join reply or a redirect, which the local view may not contain yet.
    contacts: Vec<Contact>,
    /// Round-robin position, so that repeated attempts cover all peers.
    rotation: usize,
    next_round: Nanos,
}

impl Dialer {
    /// Keeps a connection to a member from now on. Returns whether it was newly pinned.
    pub(crate) fn pin(&mut self, view: &View, peer: NodeId) -> bool {
        view.contains(peer) && self.pinned.insert(peer)
    }

    /// Returns the pinned members that are not connected.
    pub(crate) fn unreachable(&self, cx: &Context, view: &View) -> impl Iterator<Item = NodeId> {
        self.pinned.iter().copied().filter(|id| view.contains(*id) && !cx.is_connected(*id))
    }

    pub(crate) fn set_contacts(&mut self, contacts: Vec<Contact>) {
        self.contacts = contacts;
    }

    pub(crate) fn add_contact(&mut self, view: &View, contact: Contact) {
        let known = view.contains(contact.id) || self.contacts.iter().any(|other| other.id == contact.id);
        if !known && self.contacts.len() < DIALS_PER_TICK_MAX {
            self.contacts.push(contact);
        }
    }

    pub(crate) fn forget_removed(&mut self, state: &State) {
        self.pinned.retain(|id| state.view().contains(*id));
        self.contacts.retain(|contact| !state.was_removed(contact.id));
    }

    /// Picks the next connected peer in round-robin order.
    pub(super) fn next_peer(&mut self, cx: &Context) -> Option<NodeId> {
        self.rotation = self.rotation.wrapping_add(1);
        cx.nth_connected(self.rotation)
    }

    pub(crate) fn tick(
        &mut self,
        cx: &mut Context,
        raft: Option<&RaftNode>,
        view: &View,
        lease: &MemberLease,
    ) {
        if cx.now() >= self.next_round {
            self.next_round = cx.now() + cx.timing().retry() / 2;
            self.dial(cx, raft, view, lease);
        }
    }

    /// Starts a bounded number of connection attempts. `raft` is `None` until the node is admitted.
    pub(crate) fn dial(
        &mut self,
        cx: &mut Context,
        raft: Option<&RaftNode>,
        view: &View,
        lease: &MemberLease,
    ) {
        if self.last_attempt.len() > 2 * MEMBERS_MAX {
            self.last_attempt.clear();
        }
        let has_lease = lease.is_valid(cx.now());
        let mut addresses =
            raft.map_or_else(Vec::new, |raft| self.missing_members(cx, raft, view, has_lease));
        if !has_lease {
            // Either the node is joining, or all members it knows may have left while it was isolated.
            addresses.extend_from_slice(&cx.config().join);
        }
        let mut budget = DIALS_PER_TICK_MAX;
        for address in addresses {
            let due = self.last_attempt.get(&address).is_none_or(|at| cx.now() >= *at + cx.timing().retry());
            if due && budget > 0 && address != cx.config().address {
                budget -= 1;
                self.last_attempt.insert(address.clone(), cx.now());
                cx.emit(Effect::Connect { address });
            }
        }
    }

    /// Returns the addresses to dial, by priority: contacts, voters, the leader and pinned members. The
    /// leader, and a node that is searching for it, also dial all other members.
    fn missing_members(
        &mut self,
        cx: &Context,
        raft: &RaftNode,
        view: &View,
        has_lease: bool,
    ) -> Vec<String> {
        let missing = |id: NodeId| id != cx.id() && !cx.is_connected(id);
        let needed = raft.voters().chain(raft.leader()).chain(self.pinned.iter().copied());
        let mut members: Vec<_> = needed.filter(|id| missing(*id)).filter_map(|id| view.member(id)).collect();
        if raft.is_leader() || !has_lease {
            let mut others: Vec<_> = view.members().filter(|member| missing(member.id)).collect();
            let start = self.rotation.wrapping_mul(DIALS_PER_TICK_MAX) % others.len().max(1);
            self.rotation = self.rotation.wrapping_add(1);
            others.rotate_left(start);
            members.extend(others);
        }
        let contacts = self.contacts.iter().filter(|c| missing(c.id)).map(|c| &c.address);
        contacts.chain(members.iter().map(|member| &member.address)).cloned().collect()
    }
}
