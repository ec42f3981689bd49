//! Records which members have the data of each replicated file, and which may have changes that no replica
//! has. `replication/DESIGN.md` describes how the nodes use this table.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use scios::rpc::codec::Bounded;
use serde::{Deserialize, Serialize};

use super::attr::{Inode, pages};
use super::event::Event;
use super::fields;
use super::limits::{EXTENT_REPLICAS_MAX, REPLICA_RECORD_WEIGHT, REPLICAS_MAX};
use super::state::Namespace;
use crate::coherence::limits::EXTENT_PAGES;

/// An inode and the index of one of its extents.
pub type FileExtent = (Inode, u32);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ReplicaTable {
    /// An extent has no entry until its first flush. An entry without a complete replica means data loss.
    extents: BTreeMap<FileExtent, Vec<Replica>>,
    /// The write intents by inode and member, with the log index at which each began.
    intents: BTreeMap<(Inode, u32), u64>,
    resyncs: BTreeMap<Inode, Resync>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Replica {
    pub member: u32,
    /// The log index at which it was added.
    pub since: u64,
    pub state: ReplicaState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ReplicaState {
    /// Takes part in flushes, but may lack the data of earlier ones.
    Joining,
    Complete,
    /// Complete, and removed as soon as enough others are.
    Retiring,
}

/// The file may have changes that no write intent covers, so all of it must be copied to its replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resync {
    /// The log index of the cause.
    pub since: u64,
    /// The file has just become replicated, so its replicas lack even synced data.
    pub is_initial: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaChange {
    #[serde(deserialize_with = "fields::inode")]
    pub inode: Inode,
    pub op: ReplicaOp,
}

/// An operation on the table. It is ignored if its `since` is outdated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaOp {
    BeginWrites {
        member: u32,
    },
    EndWrites {
        member: u32,
        since: u64,
    },
    /// Adds as many of the members as the extent lacks.
    Place {
        extent: u32,
        #[serde(with = "Bounded::<{ REPLICAS_MAX as usize }>")]
        members: Vec<u32>,
    },
    Complete {
        extent: u32,
        member: u32,
        since: u64,
    },
    /// Asks for a replica to be replaced.
    Retire {
        extent: u32,
        member: u32,
    },
    Remove {
        extent: u32,
        member: u32,
    },
    EndResync {
        since: u64,
    },
}

/// The state of all replicated files. The field names appear in `scifs status --json`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicationTotals {
    /// The files that have replicas.
    pub files: u64,
    pub under_replicated_files: u64,
    /// Counted in whole extents, up to the end of each file.
    pub under_replicated_bytes: u64,
    /// The files that may have writes which their replicas lack, and so would roll back.
    pub unflushed_files: u64,
}

impl ReplicaTable {
    /// Returns the bytes charged to the snapshot budget.
    pub(super) fn weight(&self) -> usize {
        self.extents.len() * REPLICA_RECORD_WEIGHT
    }

    /// Drops a file's extents from `first` on.
    pub(super) fn truncate(&mut self, inode: Inode, first: u32) {
        self.extents.extract_if((inode, first)..=(inode, u32::MAX), |_, _| true).for_each(drop);
    }

    pub(super) fn remove_file(&mut self, inode: Inode) {
        self.truncate(inode, 0);
        self.intents.extract_if(of_file(inode), |_, _| true).for_each(drop);
        self.resyncs.remove(&inode);
    }
}

fn of_file(inode: Inode) -> RangeInclusive<(Inode, u32)> {
    (inode, 0)..=(inode, u32::MAX)
}

/// Counts the replicas that have all flushed data.
pub fn copies(replicas: &[Replica]) -> usize {
    replicas.iter().filter(|replica| replica.state != ReplicaState::Joining).count()
}

/// Counts the replicas that must be added to reach `wanted`.
pub fn missing(replicas: &[Replica], wanted: u8) -> usize {
    let staying = replicas.iter().filter(|replica| replica.state != ReplicaState::Retiring).count();
    usize::from(wanted).saturating_sub(staying)
}

/// Queries.
impl Namespace {
    /// Returns how many nodes should have a file's data. A deleted file needs no replicas.
    pub fn wanted_replicas(&self, inode: Inode) -> u8 {
        self.node(inode).and_then(|node| node.file()).map_or(1, |file| file.replicas)
    }

    pub fn replicas_of(&self, extent: FileExtent) -> &[Replica] {
        self.replicas.extents.get(&extent).map_or(&[], Vec::as_slice)
    }

    /// Returns whether an extent has been flushed at least once.
    pub fn is_recorded(&self, extent: FileExtent) -> bool {
        self.replicas.extents.contains_key(&extent)
    }

    /// Iterates over the extents of some files that have been flushed at least once.
    pub fn replicated_extents(
        &self,
        inodes: RangeInclusive<Inode>,
    ) -> impl DoubleEndedIterator<Item = (FileExtent, &[Replica])> {
        let extents = self.replicas.extents.range((*inodes.start(), 0)..=(*inodes.end(), u32::MAX));
        extents.map(|(extent, replicas)| (*extent, replicas.as_slice()))
    }

    /// Returns whether the members have all flushed writes to an extent of a replicated file.
    pub fn is_recoverable(&self, extent: FileExtent) -> bool {
        self.wanted_replicas(extent.0) > 1
            && self.resync(extent.0).is_none_or(|resync| !resync.is_initial)
            && self.replicas.extents.get(&extent).is_none_or(|replicas| copies(replicas) > 0)
    }

    /// Iterates over the members that have a write intent on a file.
    pub fn writers(&self, inode: Inode) -> impl Iterator<Item = u32> {
        self.replicas.intents.range(of_file(inode)).map(|((_, member), _)| *member)
    }

    /// Returns the log index at which a member's write intent on a file began.
    pub fn intent(&self, inode: Inode, member: u32) -> Option<u64> {
        self.replicas.intents.get(&(inode, member)).copied()
    }

    pub fn resync(&self, inode: Inode) -> Option<Resync> {
        self.replicas.resyncs.get(&inode).copied()
    }

    pub fn resyncing_files(&self) -> impl Iterator<Item = Inode> {
        self.replicas.resyncs.keys().copied()
    }

    /// Repeats the last rollback of each file, for a member that may have missed it.
    pub(super) fn past_rollbacks(&self) -> impl Iterator<Item = Event> {
        self.inodes.iter().filter_map(|(&inode, node)| {
            let rollbacks = node.file().ok()?.rollbacks;
            (rollbacks > 0).then_some(Event::RolledBack { inode, rollbacks })
        })
    }

    pub fn replication(&self) -> ReplicationTotals {
        const EXTENT_BYTES: u64 = EXTENT_PAGES as u64 * scios::limits::PAGE_BYTES as u64;
        let size = |inode| self.node(inode).map_or(0, |node| node.attr(inode).size);
        let mut lacking: BTreeMap<_, _> = self.resyncing_files().map(|inode| (inode, size(inode))).collect();
        let (mut files, mut previous) = (lacking.len() as u64, 0);
        for (&(inode, extent), replicas) in &self.replicas.extents {
            if self.resync(inode).is_some() {
                continue;
            }
            files += u64::from(std::mem::replace(&mut previous, inode) != inode);
            if copies(replicas) < self.wanted_replicas(inode).into() {
                let bytes = size(inode).saturating_sub(u64::from(extent) * EXTENT_BYTES);
                *lacking.entry(inode).or_default() += bytes.min(EXTENT_BYTES);
            }
        }
        let under_replicated_bytes = lacking.values().fold(0, |sum, bytes| bytes.saturating_add(sum));
        let unflushed: BTreeSet<_> = self.replicas.intents.keys().map(|(inode, _)| inode).collect();
        ReplicationTotals {
            files,
            under_replicated_files: lacking.len() as u64,
            under_replicated_bytes,
            unflushed_files: unflushed.len() as u64,
        }
    }
}

/// Changes.
impl Namespace {
    pub(super) fn change_replicas(&mut self, ReplicaChange { inode, op }: &ReplicaChange) {
        let (inode, table) = (*inode, &mut self.replicas);
        match *op {
            ReplicaOp::BeginWrites { member } => {
                if self.members.contains(&member) && self.inodes.contains_key(&inode) {
                    table.intents.insert((inode, member), self.applied);
                }
            }
            ReplicaOp::EndWrites { member, since } => {
                table
                    .intents
                    .extract_if((inode, member)..=(inode, member), |_, at| *at == since)
                    .for_each(drop);
            }
            ReplicaOp::EndResync { since } => {
                table.resyncs.extract_if(inode..=inode, |_, resync| resync.since == since).for_each(drop);
            }
            ReplicaOp::Place { extent, ref members } => self.place((inode, extent), members),
            ReplicaOp::Complete { extent, member, since } => {
                let joining = Replica { member, since, state: ReplicaState::Joining };
                self.edit_replicas((inode, extent), |replica| match replica == joining {
                    true => Some(ReplicaState::Complete),
                    false => Some(replica.state),
                });
            }
            ReplicaOp::Retire { extent, member } => {
                self.edit_replicas((inode, extent), |replica| match replica.state {
                    state if replica.member != member => Some(state),
                    ReplicaState::Joining => None,
                    _ => Some(ReplicaState::Retiring),
                });
            }
            ReplicaOp::Remove { extent, member } => {
                self.edit_replicas((inode, extent), |replica| {
                    (replica.member != member).then_some(replica.state)
                });
                self.emit(Event::ReplicasWanted { inode });
            }
        }
    }

    fn place(&mut self, extent: FileExtent, members: &[u32]) {
        let (wanted, is_new) = (self.wanted_replicas(extent.0), !self.replicas.extents.contains_key(&extent));
        let members: Vec<_> = members.iter().filter(|member| self.members.contains(member)).collect();
        if wanted == 1 || members.is_empty() || is_new && self.check_budget(REPLICA_RECORD_WEIGHT).is_err() {
            return;
        }
        // Before the first flush, there is no data that a replica could lack.
        let state = if is_new { ReplicaState::Complete } else { ReplicaState::Joining };
        let replicas = self.replicas.extents.entry(extent).or_default();
        for &member in members {
            let is_needed = missing(replicas, wanted) > 0 && replicas.len() < EXTENT_REPLICAS_MAX;
            if is_needed && replicas.iter().all(|replica| replica.member != member) {
                replicas.push(Replica { member, since: self.applied, state });
            }
        }
    }

    /// Changes the state of an extent's replicas or removes them, and then removes those that are not needed.
    fn edit_replicas(&mut self, extent: FileExtent, edit: impl Fn(Replica) -> Option<ReplicaState>) {
        let wanted = usize::from(self.wanted_replicas(extent.0));
        let Some(replicas) = self.replicas.extents.get_mut(&extent) else { return };
        let before = std::mem::take(replicas);
        replicas.extend(before.iter().filter_map(|old| Some(Replica { state: edit(*old)?, ..*old })));
        let complete = replicas.iter().filter(|replica| replica.state == ReplicaState::Complete);
        let complete: Vec<_> = complete.copied().take(wanted).collect();
        if complete.len() == wanted {
            *replicas = complete;
        }
        let is_removed = |old: &&Replica| replicas.iter().all(|replica| replica.member != old.member);
        for member in before.iter().filter(is_removed).map(|old| old.member).collect::<Vec<_>>() {
            self.emit(Event::ReplicaRemoved { extent, member });
        }
    }

    /// Sets the number of nodes that should have a file's data.
    pub(super) fn set_wanted_replicas(&mut self, inode: Inode, wanted: u8) {
        let Ok(file) = self.file_mut(inode) else { return };
        let before = std::mem::replace(&mut file.replicas, wanted);
        for extent in self.replicated_extents(inode..=inode).map(|(extent, _)| extent).collect::<Vec<_>>() {
            self.edit_replicas(extent, |replica| (wanted > 1).then_some(replica.state));
        }
        if wanted == 1 {
            self.replicas.truncate(inode, 0);
            self.replicas.resyncs.remove(&inode);
        } else if before == 1 {
            self.replicas.resyncs.insert(inode, Resync { since: self.applied, is_initial: true });
        }
        self.emit(Event::ReplicasWanted { inode });
    }

    /// Drops the records of the extents that lie wholly past a file's new size.
    pub(super) fn truncate_replicas(&mut self, inode: Inode, size: u64) {
        self.replicas.truncate(inode, pages(size).div_ceil(EXTENT_PAGES.into()) as u32);
    }

    /// Records that a member has left after handing over its pages, so that its changes survive.
    pub fn on_handed_over(&mut self, member: u32) {
        if self.members.remove(&member) {
            self.forget_departed_replicas();
        }
    }

    /// Handles the failure of members. Any file with changes that no replica has may roll back.
    pub(super) fn roll_back_unflushed(&mut self) {
        self.forget_departed_replicas();
        for inode in self.resyncing_files().collect::<Vec<_>>() {
            // Until its first resync, a file loses pages instead.
            let is_protected = self.resync(inode).is_some_and(|resync| !resync.is_initial);
            if let Some(file) = self.file_mut(inode).ok().filter(|_| is_protected) {
                file.rollbacks = file.rollbacks.wrapping_add(1);
                let rollbacks = file.rollbacks;
                self.emit(Event::RolledBack { inode, rollbacks });
            }
        }
    }

    fn forget_departed_replicas(&mut self) {
        let Self { replicas: table, members, .. } = self;
        let mut unprotected = Vec::new();
        for ((inode, _), replicas) in &mut table.extents {
            let had_copies = copies(replicas) > 0;
            replicas.retain(|replica| members.contains(&replica.member));
            unprotected.extend((had_copies && copies(replicas) == 0).then_some(*inode));
        }
        let ended = table.intents.extract_if(.., |(_, member), _| !members.contains(member));
        let mut inodes: Vec<_> = ended.map(|((inode, _), _)| inode).collect();
        // Without replicas, an expelled writer can return with the changes that were rolled back.
        let has_rolled_back = |inode: &Inode| {
            self.node(*inode).and_then(|node| node.file()).is_ok_and(|file| file.rollbacks > 0)
        };
        inodes.extend(unprotected.into_iter().filter(has_rolled_back));
        for inode in inodes {
            self.require_resync(inode);
        }
    }

    /// Records that a file may have changes for which no member is responsible.
    pub(super) fn require_resync(&mut self, inode: Inode) {
        if self.wanted_replicas(inode) > 1 {
            let is_initial = self.resync(inode).is_some_and(|resync| resync.is_initial);
            self.replicas.resyncs.insert(inode, Resync { since: self.applied, is_initial });
        }
    }

    /// Returns whether a restored table is consistent with the files and members.
    pub(super) fn has_valid_replicas(&self) -> bool {
        let ReplicaTable { extents, intents, resyncs } = &self.replicas;
        let is_valid = |replicas: &Vec<Replica>| {
            replicas.len() <= EXTENT_REPLICAS_MAX && replicas.iter().all(|r| self.members.contains(&r.member))
        };
        extents
            .keys()
            .map(|(inode, _)| inode)
            .chain(resyncs.keys())
            .all(|inode| self.wanted_replicas(*inode) > 1)
            && extents.values().all(is_valid)
            && intents
                .keys()
                .all(|(inode, member)| self.inodes.contains_key(inode) && self.members.contains(member))
    }
}
