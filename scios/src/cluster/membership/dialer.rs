//! Decides which peers to connect to, and rate-limits connection attempts.

use std::collections::{BTreeMap, BTreeSet};

use super::join::Joiner;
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

    /// Returns whether the next periodic round of connection attempts is due.
    pub(crate) fn poll_round(&mut self, cx: &Context) -> bool {
        let is_due = cx.now() >= self.next_round;
        if is_due {
            self.next_round = cx.now() + cx.timing().retry() / 2;
        }
        is_due
    }

    /// Starts connection attempts for a node that has not been admitted.
    pub(crate) fn dial_seeds(&mut self, cx: &mut Context, joiner: &Joiner) {
        let mut addresses = joiner.addresses_to_dial(cx);
        // Each gets its turn, however many are unreachable.
        addresses.sort_by_key(|address| self.last_attempt.get(address).copied());
        self.dial(cx, addresses);
    }

    /// Starts connection attempts for a member.
    pub(crate) fn dial_members(
        &mut self,
        cx: &mut Context,
        raft: &RaftNode,
        view: &View,
        lease: &MemberLease,
    ) {
        let has_lease = lease.is_valid(cx.now());
        let mut addresses = self.missing_members(cx, raft, view, has_lease);
        if !has_lease {
            // All members that the node knows may have left while it was isolated.
            let discovery = &cx.config().discovery;
            let seeds = discovery.listed.iter().chain(&discovery.remembered);
            addresses.extend(seeds.map(|address| address.text.clone()));
        }
        self.dial(cx, addresses);
    }

    fn dial(&mut self, cx: &mut Context, addresses: Vec<String>) {
        if self.last_attempt.len() > 2 * MEMBERS_MAX {
            self.last_attempt.clear();
        }
        let mut budget = DIALS_PER_TICK_MAX;
        for address in addresses {
            let due = self.last_attempt.get(&address).is_none_or(|at| cx.now() >= *at + cx.timing().retry());
            if due && budget > 0 && address != cx.config().address.text {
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
