//! Changes to the replica table, by commands and after members have departed.

use std::collections::BTreeSet;

use super::{
    FileExtent, Replica, ReplicaChange, ReplicaOp, ReplicaState, ReplicaTable, Replicas, Resync, copies,
    missing,
};
use crate::namespace::attr::Inode;
use crate::namespace::budget;
use crate::namespace::event::Event;
use crate::namespace::inodes::Inodes;
use crate::namespace::limits::{EXTENT_REPLICAS_MAX, REPLICA_RECORD_WEIGHT};

pub(crate) struct ReplicaEditor<'a> {
    pub(crate) table: &'a mut ReplicaTable,
    /// Only the `replicas`, `rollbacks` and `has_write_error` of files are changed.
    pub(crate) inodes: &'a mut Inodes,
    pub(crate) events: &'a mut Vec<Event>,
    pub(crate) members: &'a BTreeSet<u32>,
    /// The log index of the change.
    pub(crate) index: u64,
}

impl ReplicaEditor<'_> {
    fn replicas(&self) -> Replicas<'_> {
        Replicas::new(self.table, self.inodes)
    }

    pub(crate) fn apply(&mut self, change: &ReplicaChange) {
        let inode = change.inode;
        match change.op {
            ReplicaOp::BeginWrites { member } => {
                if self.members.contains(&member) && self.inodes.contains(inode) {
                    self.table.intents.insert((inode, member), self.index);
                }
            }
            ReplicaOp::EndWrites { member, since } => {
                if self.replicas().intent(inode, member) == Some(since) {
                    self.table.intents.remove(&(inode, member));
                }
            }
            ReplicaOp::EndResync { since } => {
                if self.replicas().resync(inode).is_some_and(|resync| resync.since == since) {
                    self.table.resyncs.remove(&inode);
                }
            }
            ReplicaOp::SetWriteError => {
                if let Ok(file) = self.inodes.file_mut(inode) {
                    file.has_write_error = true;
                }
            }
            ReplicaOp::ClearWriteError { rollbacks } => {
                if let Ok(file) = self.inodes.file_mut(inode)
                    && file.rollbacks == rollbacks
                {
                    file.has_write_error = false;
                }
            }
            ReplicaOp::Place { extent, ref members } => self.place(FileExtent::new(inode, extent), members),
            ReplicaOp::Complete { extent, member, since } => {
                let joining = Replica { member, since, state: ReplicaState::Joining };
                self.edit(FileExtent::new(inode, extent), |replica| {
                    Some(if replica == joining { ReplicaState::Complete } else { replica.state })
                });
            }
            ReplicaOp::Retire { extent, member } => {
                self.edit(FileExtent::new(inode, extent), |replica| match replica.state {
                    state if replica.member != member => Some(state),
                    ReplicaState::Joining => None,
                    _ => Some(ReplicaState::Retiring),
                });
            }
            ReplicaOp::Remove { extent, member } => {
                self.edit(FileExtent::new(inode, extent), |replica| {
                    (replica.member != member).then_some(replica.state)
                });
                self.events.push(Event::ReplicasWanted { inode });
            }
        }
    }

    fn place(&mut self, extent: FileExtent, candidates: &[u32]) {
        let wanted = self.replicas().wanted(extent.inode);
        let candidates: Vec<_> = candidates.iter().filter(|member| self.members.contains(member)).collect();
        if wanted == 1 || candidates.is_empty() {
            return;
        }
        let is_new = !self.replicas().is_recorded(extent);
        if is_new && budget::check(self.inodes, self.table, REPLICA_RECORD_WEIGHT).is_err() {
            return;
        }
        // Before the first flush, there is no data that a replica could lack.
        let state = if is_new { ReplicaState::Complete } else { ReplicaState::Joining };
        let replicas = self.table.extents.entry(extent).or_default();
        for &member in candidates {
            let is_needed = missing(replicas, wanted) > 0 && replicas.len() < EXTENT_REPLICAS_MAX;
            if is_needed && replicas.iter().all(|replica| replica.member != member) {
                replicas.push(Replica { member, since: self.index, state });
            }
        }
    }

    /// Gives each replica of an extent the state that `new_state` returns, or removes it for `None`. Then
    /// removes the replicas that are not needed.
    fn edit(&mut self, extent: FileExtent, new_state: impl Fn(Replica) -> Option<ReplicaState>) {
        let wanted = usize::from(self.replicas().wanted(extent.inode));
        let Some(replicas) = self.table.extents.get_mut(&extent) else { return };
        let before = std::mem::take(replicas);
        for &old in &before {
            if let Some(state) = new_state(old) {
                replicas.push(Replica { state, ..old });
            }
        }
        let complete = replicas.iter().filter(|replica| replica.state == ReplicaState::Complete);
        let complete: Vec<_> = complete.copied().take(wanted).collect();
        if complete.len() == wanted {
            *replicas = complete;
        }
        for old in before {
            if replicas.iter().all(|replica| replica.member != old.member) {
                self.events.push(Event::ReplicaRemoved { extent, member: old.member });
            }
        }
    }

    /// Sets the number of nodes that should have a file's data.
    pub(crate) fn set_wanted(&mut self, inode: Inode, wanted: u8) {
        let Ok(file) = self.inodes.file_mut(inode) else { return };
        let before = std::mem::replace(&mut file.replicas, wanted);
        let extents: Vec<_> = self.replicas().extents(inode..=inode).map(|(extent, _)| extent).collect();
        for extent in extents {
            self.edit(extent, |replica| (wanted > 1).then_some(replica.state));
        }
        if wanted == 1 {
            self.table.truncate(inode, 0);
            self.table.resyncs.remove(&inode);
        } else if before == 1 {
            self.table.resyncs.insert(inode, Resync { since: self.index, is_initial: true });
        }
        self.events.push(Event::ReplicasWanted { inode });
    }

    /// Handles the failure of members, once they are forgotten. Any file with changes that no replica has may
    /// roll back. `unflushed` are the files on which they had write intents. Returns the files that roll back.
    pub(crate) fn roll_back_unflushed(&mut self, unflushed: &[Inode]) -> Vec<Inode> {
        // Until its first resync, a file loses pages instead.
        let resyncs = self.table.resyncs.iter().filter(|(_, resync)| !resync.is_initial);
        let mut candidates: BTreeSet<_> = resyncs.map(|(inode, _)| *inode).collect();
        // The pages that a client has written return to their fallbacks, even without replicas.
        candidates.extend(unflushed.iter().filter(|inode| self.replicas().wanted(**inode) == 1));
        let mut rolled_back = Vec::new();
        for inode in candidates {
            if let Ok(file) = self.inodes.file_mut(inode) {
                file.rollbacks = file.rollbacks.wrapping_add(1);
                file.has_write_error = true;
                self.events.push(Event::RolledBack { inode, rollbacks: file.rollbacks });
                rolled_back.push(inode);
            }
        }
        rolled_back
    }

    /// Removes the replicas, write intents and claims of nodes that are no longer members. Returns the files
    /// on which they had write intents.
    pub(crate) fn forget_departed_members(&mut self) -> Vec<Inode> {
        let members = self.members;
        self.table.cuts.retain_claims(members, self.events);
        let ended = self.table.intents.extract_if(.., |(_, member), _| !members.contains(member));
        let unflushed: Vec<_> = ended.map(|((inode, _), _)| inode).collect();
        let mut needs_resync = unflushed.clone();
        for (&FileExtent { inode, .. }, replicas) in &mut self.table.extents {
            let had_copies = copies(replicas) > 0;
            replicas.retain(|replica| members.contains(&replica.member));
            // Without replicas, an expelled writer can return with the changes that were rolled back.
            if had_copies
                && copies(replicas) == 0
                && self.inodes.file(inode).is_ok_and(|file| file.rollbacks > 0)
            {
                needs_resync.push(inode);
            }
        }
        for inode in needs_resync {
            self.require_resync(inode);
        }
        unflushed
    }

    pub(crate) fn require_resync_of_all(&mut self) {
        let inodes: Vec<_> = self.inodes.iter().map(|(inode, _)| inode).collect();
        for inode in inodes {
            self.require_resync(inode);
        }
    }

    /// Records that a file may have changes for which no member is responsible.
    fn require_resync(&mut self, inode: Inode) {
        if self.replicas().wanted(inode) > 1 {
            let is_initial = self.replicas().resync(inode).is_some_and(|resync| resync.is_initial);
            self.table.resyncs.insert(inode, Resync { since: self.index, is_initial });
            self.table.cuts.on_untracked_changes(inode, self.events);
        }
    }
}
