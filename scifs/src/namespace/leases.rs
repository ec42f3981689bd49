//! Cache leases, which record the facts that each member may cache. See `fuse/cache/PROTOCOL.md`.
//!
//! A command that would change a leased fact fails with `Leased`. Its proposer asks the holders to return
//! their leases, and tries again. A fact is therefore current in the replica of every member that has a lease
//! on it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;

use super::attr::Inode;
use super::command::Command;
use super::cuts::CutOp;
use super::limits::LEASES_MAX;
use super::state::Namespace;

/// A part of the namespace that can be leased.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Fact {
    /// What stat(2) reports for an inode, and the listing if it is a directory.
    Attributes(Inode),
    /// The present names of an inode keep referring to it.
    Names(Inode),
    /// The directory gains no name that has this hash.
    Absence { parent: Inode, hash: u32 },
}

impl Fact {
    /// Returns the fact that a name refers to the `occupant`, or to nothing.
    pub fn of_name(parent: Inode, name: &[u8], occupant: Option<Inode>) -> Self {
        match occupant {
            Some(inode) => Self::Names(inode),
            None => Self::Absence { parent, hash: XxHash3_64::oneshot(name) as u32 },
        }
    }

    pub fn inode(self) -> Inode {
        match self {
            Self::Attributes(inode) | Self::Names(inode) | Self::Absence { parent: inode, .. } => inode,
        }
    }
}

/// The leases that a member takes and returns in one command.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseUpdate {
    #[serde(with = "super::fields::Facts")]
    pub taken: Vec<Fact>,
    #[serde(with = "super::fields::Facts")]
    pub returned: Vec<Fact>,
}

/// The leases that do not stand in the way of a command, because its proposer holds them and has stopped
/// using them for its duration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnLeases {
    pub member: u32,
    #[serde(with = "super::fields::Facts")]
    pub facts: Vec<Fact>,
}

/// Each leased fact, with each member that holds it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Leases(BTreeSet<(Fact, u32)>);

impl Leases {
    pub(super) fn retain_members(&mut self, members: &BTreeSet<u32>) {
        self.0.retain(|(_, member)| members.contains(member));
    }

    pub(super) fn is_valid(&self, members: &BTreeSet<u32>) -> bool {
        self.0.len() <= LEASES_MAX && self.0.iter().all(|(_, member)| members.contains(member))
    }
}

impl Namespace {
    pub fn is_leased_to(&self, fact: Fact, member: u32) -> bool {
        self.leases.0.contains(&(fact, member))
    }

    /// Returns whether only a command can change a fact. The holder of a delegation needs none.
    pub fn is_leasable(&self, fact: Fact) -> bool {
        self.inodes.contains(fact.inode()) && self.delegations.holder(fact.inode()).is_none()
    }

    pub(super) fn update_leases(&mut self, member: u32, update: &LeaseUpdate) {
        for &fact in &update.returned {
            self.leases.0.remove(&(fact, member));
        }
        for &fact in &update.taken {
            if self.members.contains(&member) && self.is_leasable(fact) && self.leases.0.len() < LEASES_MAX {
                self.leases.0.insert((fact, member));
            }
        }
    }

    /// Returns the leases that keep a command from running, by holder.
    pub fn leases_against(&self, command: &Command, own: &OwnLeases) -> BTreeMap<u32, Vec<Fact>> {
        let mut by_holder = BTreeMap::<u32, Vec<Fact>>::new();
        if self.leases.0.is_empty() {
            return by_holder;
        }
        for fact in BTreeSet::from_iter(self.facts_changed_by(command)) {
            for &(_, holder) in self.leases.0.range((fact, 0)..=(fact, u32::MAX)) {
                if holder != own.member || !own.facts.contains(&fact) {
                    by_holder.entry(holder).or_default().push(fact);
                }
            }
        }
        by_holder
    }

    fn facts_changed_by(&self, command: &Command) -> Vec<Fact> {
        match *command {
            Command::Create { parent, ref name, .. } => {
                vec![Fact::Attributes(parent), Fact::of_name(parent, name, None)]
            }
            Command::Link { inode, parent, ref name, .. } => {
                vec![Fact::Attributes(parent), Fact::of_name(parent, name, None), Fact::Attributes(inode)]
            }
            Command::Unlink { parent, ref name, .. } | Command::RmDir { parent, ref name, .. } => {
                self.facts_of_entry(parent, name)
            }
            Command::Rename { parent, ref name, new_parent, ref new_name, .. } => {
                [self.facts_of_entry(parent, name), self.facts_of_entry(new_parent, new_name)].concat()
            }
            // For chmod(2) and in sticky directories, the kernel trusts the owner that its last lookup found.
            // The lookup of a directory needs only the lease on its names.
            Command::SetAttr { inode, changes, .. } if changes.uid.is_some() || changes.gid.is_some() => {
                vec![Fact::Attributes(inode), Fact::Names(inode)]
            }
            Command::SetAttr { inode, .. }
            | Command::Grow { inode, .. }
            | Command::Punch { inode, .. }
            | Command::SetXattr { inode, .. }
            | Command::RemoveXattr { inode, .. }
            | Command::Cut { inode, op: CutOp::Clear { .. } } => vec![Fact::Attributes(inode)],
            Command::ReportWrites { ref files, .. } => {
                files.iter().map(|report| Fact::Attributes(report.inode)).collect()
            }
            // If a part meets another inode than it would now, an earlier part has created or moved that one.
            Command::Batch(ref parts) => {
                let parts = parts.iter().map_while(|bytes| Command::decode_batched(bytes));
                parts.flat_map(|part| self.facts_changed_by(&part)).collect()
            }
            Command::AssignAddress { .. }
            | Command::ReleaseOrphans { .. }
            | Command::ChangeReplicas(_)
            | Command::Cut { .. }
            | Command::ConfirmAnchor { .. }
            | Command::ReportCheckpoint { .. }
            | Command::DeclareFiles { .. }
            | Command::UpdateLeases { .. }
            | Command::Despite { .. } => Vec::new(),
        }
    }

    fn facts_of_entry(&self, parent: Inode, name: &[u8]) -> Vec<Fact> {
        let occupant = self.paths().inode_at(parent, name);
        let mut facts = vec![Fact::Attributes(parent), Fact::of_name(parent, name, occupant)];
        facts.extend(occupant.map(Fact::Attributes));
        facts
    }
}
