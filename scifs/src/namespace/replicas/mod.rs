//! Records which members have the data of each replicated file, and which may have changes that no replica
//! has. `replication/DESIGN.md` describes how the nodes use this table.

mod editor;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use scifs_control::reports::status::ReplicationTotals;
use scios::rpc::codec::Bounded;
use serde::{Deserialize, Serialize};

pub(super) use self::editor::ReplicaEditor;
use super::attr::{Inode, pages};
use super::cuts::{CutTable, FileCuts};
use super::event::Event;
use super::fields;
use super::inodes::Inodes;
use super::limits::{EXTENT_REPLICAS_MAX, REPLICA_RECORD_WEIGHT, REPLICAS_MAX};
use crate::coherence::limits::EXTENT_PAGES;

/// The extent at one position of a file, in whichever generation is current there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct FileExtent {
    pub inode: Inode,
    pub index: u32,
}

impl FileExtent {
    pub fn new(inode: Inode, index: u32) -> Self {
        Self { inode, index }
    }

    pub fn of_page(inode: Inode, page: u32) -> Self {
        Self { inode, index: page / EXTENT_PAGES }
    }

    pub fn pages(self) -> RangeInclusive<u32> {
        let first = self.index.saturating_mul(EXTENT_PAGES);
        first..=first.saturating_add(EXTENT_PAGES - 1)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReplicaTable {
    /// An extent has no entry until its first flush. An entry without a complete replica means data loss.
    extents: BTreeMap<FileExtent, Vec<Replica>>,
    /// The write intents by inode and member, with the log index at which each began.
    intents: BTreeMap<(Inode, u32), u64>,
    resyncs: BTreeMap<Inode, Resync>,
    pub(super) cuts: CutTable,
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
    /// Records that an expelled node has discarded writes, although the file has not rolled back.
    SetWriteError,
    /// Records that a program knows of the file's first `rollbacks` rollbacks.
    ClearWriteError {
        rollbacks: u32,
    },
}

impl ReplicaTable {
    /// Returns the bytes charged to the snapshot budget.
    pub(super) fn weight(&self) -> usize {
        self.extents.len() * REPLICA_RECORD_WEIGHT + self.cuts.weight()
    }

    /// Drops the records of the extents that lie wholly past a file's new size.
    pub(super) fn truncate(&mut self, inode: Inode, size: u64) {
        let first = pages(size).div_ceil(EXTENT_PAGES.into()) as u32;
        remove_range(&mut self.extents, FileExtent::new(inode, first)..=FileExtent::new(inode, u32::MAX));
    }

    pub(super) fn remove_file(&mut self, inode: Inode) {
        self.truncate(inode, 0);
        self.end_intents(inode);
        self.cancel_resync(inode);
    }

    pub(super) fn end_intents(&mut self, inode: Inode) {
        remove_range(&mut self.intents, of_file(inode));
    }

    pub(super) fn cancel_resync(&mut self, inode: Inode) {
        self.resyncs.remove(&inode);
    }
}

fn remove_range<K: Ord, V>(map: &mut BTreeMap<K, V>, keys: RangeInclusive<K>) {
    // `extract_if` removes only the entries that it has yielded.
    for _removed in map.extract_if(keys, |_, _| true) {}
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

/// Answers queries about replicas.
#[derive(Clone, Copy, Debug)]
pub struct Replicas<'a> {
    table: &'a ReplicaTable,
    inodes: &'a Inodes,
}

impl<'a> Replicas<'a> {
    pub(super) fn new(table: &'a ReplicaTable, inodes: &'a Inodes) -> Self {
        Self { table, inodes }
    }

    /// Returns how many nodes should have a file's data. A deleted file needs no replicas.
    pub fn wanted(self, inode: Inode) -> u8 {
        self.inodes.file(inode).map_or(1, |file| file.replicas)
    }

    pub fn of_extent(self, extent: FileExtent) -> &'a [Replica] {
        self.table.extents.get(&extent).map_or(&[], Vec::as_slice)
    }

    /// Returns whether an extent has been flushed at least once.
    pub fn is_recorded(self, extent: FileExtent) -> bool {
        self.table.extents.contains_key(&extent)
    }

    /// Iterates over the extents of some files that have been flushed at least once.
    pub fn extents(
        self,
        inodes: RangeInclusive<Inode>,
    ) -> impl DoubleEndedIterator<Item = (FileExtent, &'a [Replica])> {
        let range = FileExtent::new(*inodes.start(), 0)..=FileExtent::new(*inodes.end(), u32::MAX);
        self.table.extents.range(range).map(|(extent, replicas)| (*extent, replicas.as_slice()))
    }

    /// Returns whether the members have all flushed writes to an extent of a replicated file.
    pub fn is_recoverable(self, extent: FileExtent) -> bool {
        self.wanted(extent.inode) > 1
            && self.resync(extent.inode).is_none_or(|resync| !resync.is_initial)
            && self.table.extents.get(&extent).is_none_or(|replicas| copies(replicas) > 0)
    }

    /// Returns the page of a file from which on all extents are recoverable.
    pub(super) fn recoverable_from(self, inode: Inode) -> u64 {
        // No file reaches this extent, so it stands for those that have never been flushed.
        if !self.is_recoverable(FileExtent::new(inode, u32::MAX)) {
            return u64::MAX;
        }
        let last_lost = self.extents(inode..=inode).rfind(|(_, replicas)| copies(replicas) == 0);
        last_lost.map_or(0, |(extent, _)| u64::from(*extent.pages().end()) + 1)
    }

    /// Iterates over the members that have a write intent on a file.
    pub fn writers(self, inode: Inode) -> impl Iterator<Item = u32> {
        self.table.intents.range(of_file(inode)).map(|((_, member), _)| *member)
    }

    /// Returns the log index at which a member's write intent on a file began.
    pub fn intent(self, inode: Inode, member: u32) -> Option<u64> {
        self.table.intents.get(&(inode, member)).copied()
    }

    pub fn resync(self, inode: Inode) -> Option<Resync> {
        self.table.resyncs.get(&inode).copied()
    }

    pub fn resyncing_files(self) -> impl Iterator<Item = Inode> {
        self.table.resyncs.keys().copied()
    }

    /// Returns the cuts of a file, if it is replicated and rolls back consistently.
    pub fn cuts(self, inode: Inode) -> Option<&'a FileCuts> {
        self.table.cuts.get(inode)
    }

    pub fn all_cuts(self) -> impl Iterator<Item = (Inode, &'a FileCuts)> {
        self.table.cuts.iter()
    }

    /// Returns whether a file must return to its last cut before it can be used.
    pub fn is_restoring(self, inode: Inode) -> bool {
        self.table.cuts.is_restoring(inode)
    }

    /// Returns whether a file has not changed since its last cut.
    pub fn equals_last_cut(self, inode: Inode) -> bool {
        let (Some(cuts), Ok(file)) = (self.cuts(inode), self.inodes.file(inode)) else { return false };
        cuts.is_tracked
            && cuts
                .saved
                .is_some_and(|saved| saved.size == file.size && saved.generation == file.layout.newest())
            && self.writers(inode).next().is_none()
    }

    /// Returns whether some pages of a file's last cut may have lost all their replicas.
    pub fn has_lost_cut(self, inode: Inode) -> bool {
        let Some([first, second]) = self.cuts(inode).and_then(|cuts| cuts.slots) else { return false };
        let mut extents = self.extents(first..=first).chain(self.extents(second..=second));
        extents.any(|(_, replicas)| copies(replicas) == 0)
    }

    /// Returns a file's number of rollbacks, if it may have lost writes of which no program has been told.
    pub fn write_error(self, inode: Inode) -> Option<u32> {
        let file = self.inodes.file(inode).ok()?;
        file.has_write_error.then_some(file.rollbacks)
    }

    /// Iterates over the files with a name that are torn or have a write error.
    pub fn rolled_back_files(self) -> impl Iterator<Item = Inode> {
        self.inodes.iter().filter_map(|(inode, node)| {
            let file = node.file().ok()?;
            (node.links > 0 && (file.is_torn || file.has_write_error)).then_some(inode)
        })
    }

    /// Repeats the last rollback of each file, for a member that may have missed it.
    pub(super) fn past_rollbacks(self) -> impl Iterator<Item = Event> {
        self.inodes.iter().filter_map(|(inode, node)| {
            let rollbacks = node.file().ok()?.rollbacks;
            (rollbacks > 0).then_some(Event::RolledBack { inode, rollbacks })
        })
    }

    pub fn totals(self) -> ReplicationTotals {
        const EXTENT_BYTES: u64 = EXTENT_PAGES as u64 * scios::limits::PAGE_BYTES as u64;
        let size = |inode| self.inodes.attr(inode).map_or(0, |attr| attr.size);
        // The slots of a file's cuts count as part of that file.
        let owners = self.table.cuts.slot_owners();
        let owner = |inode| owners.get(&inode).copied().unwrap_or(inode);
        // The bytes of each file that have too few replicas. A file that needs a resync or is being restored
        // counts in full.
        let restoring = self.all_cuts().filter(|(_, cuts)| cuts.is_restoring).map(|(inode, _)| inode);
        let whole: BTreeSet<_> = self.resyncing_files().map(owner).chain(restoring).collect();
        let mut lacking: BTreeMap<_, _> = whole.iter().map(|inode| (*inode, size(*inode))).collect();
        let mut files = whole.len() as u64;
        let mut previous = None;
        for (&FileExtent { inode, index }, replicas) in &self.table.extents {
            if whole.contains(&owner(inode)) {
                continue;
            }
            if previous != Some(inode) && owner(inode) == inode {
                previous = Some(inode);
                files += 1;
            }
            if copies(replicas) < self.wanted(inode).into() {
                let bytes = size(owner(inode)).saturating_sub(u64::from(index) * EXTENT_BYTES);
                *lacking.entry(owner(inode)).or_default() += bytes.min(EXTENT_BYTES);
            }
        }
        let under_replicated_bytes = lacking.values().fold(0, |sum, bytes| bytes.saturating_add(sum));
        let written = self.table.intents.keys().map(|(inode, _)| inode);
        let unflushed: BTreeSet<_> = written.filter(|inode| !owners.contains_key(inode)).collect();
        ReplicationTotals {
            files,
            under_replicated_files: lacking.len() as u64,
            under_replicated_bytes,
            unflushed_files: unflushed.len() as u64,
        }
    }

    /// Returns whether a restored table is consistent with the files and members.
    pub(super) fn is_valid(self, members: &BTreeSet<u32>) -> bool {
        let ReplicaTable { extents, intents, resyncs, cuts } = self.table;
        let are_extents_valid = extents.iter().all(|(extent, replicas)| {
            self.wanted(extent.inode) > 1
                && replicas.len() <= EXTENT_REPLICAS_MAX
                && replicas.iter().all(|replica| members.contains(&replica.member))
        });
        are_extents_valid
            && cuts.is_valid(self.inodes, members)
            && resyncs.keys().all(|inode| self.wanted(*inode) > 1)
            && intents.keys().all(|(inode, member)| self.inodes.contains(*inode) && members.contains(member))
    }
}
