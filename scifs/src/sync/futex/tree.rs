//! A node's place in the tree of a barrier, and the rule for the tree's shape. `combining.rs` has the
//! protocol.

use std::collections::{BTreeMap, BTreeSet};

use super::gathering::Gathering;
use super::ids::{Key, Party, Round, Token};
use super::limits::{TREE_FANOUT, TREES_MAX};
use crate::peers::MemberNo;
use crate::sync::common::mix;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BranchState {
    /// Holds arrivals but does not report them, because the parent may not know of the tree yet.
    Planted,
    Running,
    /// Ignores its parent and children, and waits for the owner to dissolve the tree.
    Stopped,
}

/// One node's part of a tree.
#[derive(Debug)]
pub(super) struct Branch {
    pub(super) state: BranchState,
    pub(super) position: Position,
    /// The barrier's party count.
    parties: usize,
    /// The number of local parties for each participant, or for `None` if they are anonymous.
    expected: BTreeMap<Option<Token>, usize>,
    /// Whether the last local arrival is the leader of each round.
    pub(super) has_leader: bool,
    /// The number of the tree's rounds that this node has released.
    pub(super) passed: u64,

    // The current round.
    held: Vec<Token>,
    missing: BTreeMap<Option<Token>, usize>,
    arrived_children: BTreeSet<MemberNo>,
    pub(super) gathering: Gathering,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Position {
    /// `None` at the root.
    pub(super) parent: Option<MemberNo>,
    pub(super) children: Vec<MemberNo>,
    /// All nodes of the tree at the root, and empty elsewhere.
    pub(super) nodes: BTreeSet<MemberNo>,
}

/// Describes one node's part of a barrier's tree to the simulator.
#[derive(Clone, Debug)]
pub struct TreeStatus {
    pub key: Key,
    /// The round whose release has planted the tree.
    pub planted: Round,
    /// The number of the tree's rounds that the node has released.
    pub passed: u64,
    /// The local arrivals for the next round.
    pub held: Vec<Token>,
    /// Whether the node has both a parent and children.
    pub is_inner: bool,
}

impl Position {
    /// Arranges the root and the nodes of the parties like a heap, in the order of their numbers. Returns
    /// `None` if `me` is not among them.
    fn new(me: MemberNo, root: MemberNo, parties: &[Party]) -> Option<Self> {
        let mut order = vec![root];
        order.extend(super::ids::nodes(parties).into_iter().filter(|node| *node != root));
        let index = order.iter().position(|node| *node == me)?;
        Some(Self {
            parent: index.checked_sub(1).map(|before| order[before / TREE_FANOUT]),
            children: order.iter().skip(index * TREE_FANOUT + 1).take(TREE_FANOUT).copied().collect(),
            nodes: if me == root { order.into_iter().collect() } else { BTreeSet::new() },
        })
    }

    pub(super) fn neighbours(&self) -> impl Iterator<Item = MemberNo> {
        self.parent.into_iter().chain(self.children.iter().copied())
    }
}

impl Branch {
    /// Returns the branch of `me` in the tree for the parties of a round, if it has one.
    pub(super) fn new(me: MemberNo, root: MemberNo, leader: MemberNo, parties: &[Party]) -> Option<Self> {
        let mut expected = BTreeMap::new();
        for party in parties.iter().filter(|party| party.waiter.node == me) {
            *expected.entry(party.participant).or_default() += 1;
        }
        Some(Self {
            state: if me == root { BranchState::Running } else { BranchState::Planted },
            position: Position::new(me, root, parties)?,
            parties: parties.len(),
            missing: expected.clone(),
            expected,
            has_leader: me == leader,
            passed: 0,
            held: Vec::new(),
            arrived_children: BTreeSet::new(),
            gathering: Gathering::default(),
        })
    }

    /// Holds an arrival, unless the current round has no place for it.
    pub(super) fn hold(&mut self, token: Token, parties: u32, participant: Option<Token>) -> bool {
        if parties as usize != self.parties {
            return false;
        }
        let Some(count) = self.missing.get_mut(&participant) else { return false };
        *count -= 1;
        if *count == 0 {
            self.missing.remove(&participant);
        }
        self.held.push(token);
        true
    }

    pub(super) fn held(&self) -> &[Token] {
        &self.held
    }

    /// Records that the subtree of a child has arrived. Returns false if that is impossible.
    pub(super) fn add_child(&mut self, child: MemberNo) -> bool {
        self.position.children.contains(&child) && self.arrived_children.insert(child)
    }

    /// Returns whether all parties of this subtree have arrived.
    pub(super) fn is_complete(&self) -> bool {
        self.missing.is_empty() && self.arrived_children.len() == self.position.children.len()
    }

    pub(super) fn has_arrived(&self, child: MemberNo) -> bool {
        self.arrived_children.contains(&child)
    }

    /// Returns whether a local party is neither gathering nor has arrived.
    pub(super) fn has_working_party(&self) -> bool {
        self.gathering.parties().len() < self.missing.values().sum()
    }

    /// Returns whether each party of this subtree is gathering or has arrived.
    pub(super) fn is_gathered(&self) -> bool {
        let is_ready = |child: &MemberNo| self.has_arrived(*child) || self.gathering.has_child(*child);
        !self.has_working_party() && self.position.children.iter().all(is_ready)
    }

    /// Empties the current round, and returns its local arrivals in order.
    pub(super) fn take_held(&mut self) -> Vec<Token> {
        self.missing.clone_from(&self.expected);
        self.arrived_children.clear();
        std::mem::take(&mut self.held)
    }

    pub(super) fn is_running_root(&self) -> bool {
        self.position.parent.is_none() && self.state == BranchState::Running
    }
}

/// Tells the queue owner which of its barriers are worth a tree.
#[derive(Debug, Default)]
pub(super) struct GroupHistory {
    /// A hash of the group of each barrier's last round.
    last_groups: BTreeMap<Key, u64>,
}

impl GroupHistory {
    /// Records the group of a round, and returns whether it deserves a tree. A group that changes in every
    /// round would only pay for planting and dissolving.
    pub(super) fn is_stable(&mut self, key: Key, parties: &[Party]) -> bool {
        // The parties of a tree must learn of deaths from their last round, which anonymous ones cannot.
        let anonymous = parties.iter().filter(|party| party.participant.is_none()).count();
        if super::ids::nodes(parties).len() < 2 || (anonymous > 0 && anonymous < parties.len()) {
            self.last_groups.remove(&key);
            return false;
        }
        // A sum does not depend on the order of arrival. A collision only plants a useless tree.
        let hash = |party: &Party| {
            mix(mix(1, party.waiter.node.0.into()), party.participant.map_or(0, |token| token.0))
        };
        let group = parties.iter().map(hash).fold(0, u64::wrapping_add);
        if self.last_groups.remove(&key) == Some(group) {
            return true;
        }
        if self.last_groups.len() >= TREES_MAX {
            self.last_groups.clear();
        }
        self.last_groups.insert(key, group);
        false
    }
}
