//! Changes to the cuts of files, by commands and after members have failed.

use std::collections::BTreeSet;

use super::{CutClaim, CutOp, FileCuts, GROUP_PAGES, PageGroup, SavedCut, group_pages, has_cuts};
use crate::namespace::attr::{Consistency, Inode, Rollback, pages};
use crate::namespace::budget;
use crate::namespace::error::FsError;
use crate::namespace::event::Event;
use crate::namespace::files::Files;
use crate::namespace::inode::{Body, File, INODE_WEIGHT, InodeData};
use crate::namespace::layout::Layout;
use crate::namespace::limits::{FILE_BYTES_MAX, INODE_MAX, PAGE_GROUP_WEIGHT};
use crate::namespace::replicas::{FileExtent, ReplicaEditor, Replicas};

pub(in crate::namespace) struct CutEditor<'a> {
    pub(in crate::namespace) files: Files<'a>,
}

/// Commands.
impl CutEditor<'_> {
    pub(in crate::namespace) fn apply(&mut self, inode: Inode, op: &CutOp) -> Result<(), FsError> {
        let Some(cuts) = self.files.replicas.cuts.get(inode) else { return Ok(()) };
        let may_save = |since| cuts.is_running(since) && !cuts.is_restoring;
        let may_restore = |since| cuts.is_running(since) && cuts.is_restoring;
        match *op {
            CutOp::Claim { member } if cuts.claim.is_none_or(|claim| claim.member == member) => {
                self.claim(inode, member)?;
            }
            CutOp::Stage { since, ref groups } if may_save(since) => self.stage(inode, groups)?,
            CutOp::Commit { since, generation, ref frozen, ref groups } if may_save(since) => {
                let is_frozen = self.replicas().writers(inode).all(|member| frozen.contains(&member));
                if is_frozen && self.files.inodes.file(inode)?.layout.newest() == generation {
                    self.stage(inode, groups)?;
                    self.commit(inode)?;
                }
            }
            CutOp::Clear { since } if may_restore(since) => {
                let size = cuts.saved.map_or(0, |saved| saved.size);
                self.files.clear(inode, size)?;
            }
            CutOp::Restored { since } if may_restore(since) => self.end_restoring(inode)?,
            CutOp::Release { since } if cuts.claim.is_some_and(|claim| claim.since == since) => {
                self.files.replicas.cuts.edit(inode, |cuts| cuts.end_claim(inode, self.files.events));
            }
            _ => {}
        }
        Ok(())
    }

    fn claim(&mut self, inode: Inode, member: u32) -> Result<(), FsError> {
        if !self.files.members.contains(&member) {
            return Ok(());
        }
        let slots = match self.files.replicas.cuts.get(inode).and_then(|cuts| cuts.slots) {
            Some(slots) => slots,
            None => self.create_slots(inode)?,
        };
        let claim = CutClaim { member, since: self.files.index, is_void: false };
        self.files.replicas.cuts.edit(inode, |cuts| {
            cuts.end_claim(inode, self.files.events);
            cuts.slots = Some(slots);
            cuts.claim = Some(claim);
        });
        Ok(())
    }

    fn create_slots(&mut self, owner: Inode) -> Result<[Inode; 2], FsError> {
        budget::check(self.files.inodes, self.files.replicas, 4 * INODE_WEIGHT)?;
        let first = self.files.inodes.next_number();
        if first + 1 >= INODE_MAX {
            return Err(FsError::TooManyInodes);
        }
        let file = File {
            size: FILE_BYTES_MAX,
            consistency: Consistency::Strict,
            address: None,
            layout: Layout::default(),
            generation: 0,
            replicas: self.replicas().wanted(owner),
            rollbacks: 0,
            rollback: Rollback::Pages,
            is_torn: false,
            has_write_error: false,
        };
        let mut node = InodeData::new(Body::File(file), 0, 0, 0, self.files.inodes.get(owner)?.birth);
        node.links = 0;
        let slots = [first, first + 1];
        for slot in slots {
            self.files.inodes.insert(slot, node.clone());
        }
        Ok(slots)
    }

    fn stage(&mut self, inode: Inode, groups: &[(u32, PageGroup)]) -> Result<(), FsError> {
        budget::check(self.files.inodes, self.files.replicas, groups.len() * PAGE_GROUP_WEIGHT)?;
        self.files.replicas.cuts.edit(inode, |cuts| cuts.staged.extend(groups.iter().copied()));
        Ok(())
    }

    fn commit(&mut self, inode: Inode) -> Result<(), FsError> {
        let file = self.files.inodes.file(inode)?;
        let saved = SavedCut { index: self.files.index, size: file.size, generation: file.layout.newest() };
        let mut discarded = BTreeSet::new();
        self.files.replicas.cuts.edit(inode, |cuts| {
            let previous = cuts.saved.map_or(0, |saved| saved.generation);
            for (number, group) in std::mem::take(&mut cuts.staged) {
                if !group.is_empty() {
                    cuts.groups.insert(number, group);
                    continue;
                }
                // A page that only happens to consist of zeros would use up the generations of the slots.
                let page = *group_pages(number).start();
                if cuts.groups.remove(&number).is_some() && file.layout.generation(page) > previous {
                    discarded.insert(FileExtent::of_page(inode, page));
                }
            }
            cuts.saved = Some(saved);
            cuts.is_tracked = true;
            cuts.end_claim(inode, self.files.events);
        });
        self.files.replicas.end_intents(inode);
        self.free_extents(inode, discarded);
        Ok(())
    }

    /// Frees the memory that both slots have in those of some extents where the saved cut has no page.
    fn free_extents(&mut self, inode: Inode, extents: BTreeSet<FileExtent>) {
        let Some(cuts) = self.files.replicas.cuts.get(inode) else { return };
        let Some(slots) = cuts.slots else { return };
        let is_unused = |extent: &FileExtent| {
            let (first, last) = extent.pages().into_inner();
            cuts.groups.range(first / GROUP_PAGES..=last / GROUP_PAGES).next().is_none()
        };
        let unused: Vec<_> = extents.into_iter().filter(is_unused).collect();
        for run in unused.chunk_by(|a, b| a.index + 1 == b.index) {
            let pages = *run[0].pages().start()..=*run[run.len() - 1].pages().end();
            for slot in slots {
                if let Err(error) = self.files.discard(slot, pages.clone()) {
                    tracing::warn!(inode, %error, "failed to free the saved copy of discarded pages");
                }
            }
        }
    }

    fn end_restoring(&mut self, inode: Inode) -> Result<(), FsError> {
        let file = self.files.inodes.file(inode)?;
        self.files.replicas.cuts.edit(inode, |cuts| {
            // The cut may contain an append whose size was not committed yet, which has not been restored.
            if let Ok(end) = u32::try_from(pages(file.size)) {
                let mut last = cuts.groups.split_off(&(end / GROUP_PAGES)).remove(&(end / GROUP_PAGES));
                if let Some(group) = &mut last {
                    for page in end..=*group_pages(end / GROUP_PAGES).end() {
                        group.set_slot(page, None);
                    }
                    if !group.is_empty() {
                        cuts.groups.insert(end / GROUP_PAGES, *group);
                    }
                }
            }
            if let Some(saved) = &mut cuts.saved {
                saved.generation = file.layout.newest();
            }
            cuts.is_tracked = true;
            cuts.is_restoring = false;
            cuts.end_claim(inode, self.files.events);
        });
        Ok(())
    }
}

/// Changes to files and members.
impl CutEditor<'_> {
    /// Makes the initial contents of a new file, which are zeros, its first cut.
    pub(in crate::namespace) fn on_created(&mut self, inode: Inode, size: u64) {
        if has_cuts(self.files.inodes, inode) {
            let saved = Some(SavedCut { index: self.files.index, size, generation: 0 });
            self.files
                .replicas
                .cuts
                .insert(inode, FileCuts { saved, is_tracked: true, ..FileCuts::default() });
        }
    }

    /// Follows a change of a file's replicas or of its kind of rollback.
    pub(in crate::namespace) fn on_properties_changed(&mut self, inode: Inode) {
        if !has_cuts(self.files.inodes, inode) {
            self.remove(inode);
            return;
        }
        let Some(cuts) = self.files.replicas.cuts.get(inode) else {
            self.files.replicas.cuts.insert(inode, FileCuts::default());
            return;
        };
        let wanted = self.replicas().wanted(inode);
        for slot in cuts.slots.into_iter().flatten() {
            self.replica_editor().set_wanted(slot, wanted);
        }
    }

    /// Forgets a file's cuts and deletes its slots.
    pub(in crate::namespace) fn remove(&mut self, inode: Inode) {
        let Some(mut cuts) = self.files.replicas.cuts.remove(inode) else { return };
        cuts.end_claim(inode, self.files.events);
        for slot in cuts.slots.into_iter().flatten() {
            self.files.replicas.remove_file(slot);
            self.files.inodes.remove(slot);
            self.files.events.push(Event::Deleted { inode: slot });
        }
    }

    /// Starts over for the files whose slots have lost all replicas of an extent. A file that is being
    /// restored has no other contents to fall back on, and stays unavailable.
    pub(in crate::namespace) fn forget_lost_cuts(&mut self) {
        let replicas = self.replicas();
        let is_lost = |inode, cuts: &FileCuts| !cuts.is_restoring && replicas.has_lost_cut(inode);
        let lost = replicas.all_cuts().filter(|(inode, cuts)| is_lost(*inode, cuts));
        for inode in lost.map(|(inode, _)| inode).collect::<Vec<_>>() {
            self.remove(inode);
            self.files.replicas.cuts.insert(inode, FileCuts::default());
        }
    }

    /// Decides what becomes of a file whose unflushed writes may be lost.
    pub(in crate::namespace) fn on_rollback(&mut self, inode: Inode) {
        if self.files.replicas.cuts.get(inode).is_some_and(|cuts| cuts.saved.is_some()) {
            self.files.replicas.cancel_resync(inode);
            self.files.replicas.cuts.edit(inode, |cuts| {
                cuts.is_restoring = true;
                cuts.void_claim(inode, self.files.events);
            });
        } else if let Ok(file) = self.files.inodes.file_mut(inode) {
            file.is_torn = true;
        }
    }

    fn replicas(&self) -> Replicas<'_> {
        Replicas::new(self.files.replicas, self.files.inodes)
    }

    fn replica_editor(&mut self) -> ReplicaEditor<'_> {
        ReplicaEditor {
            table: self.files.replicas,
            inodes: self.files.inodes,
            events: self.files.events,
            members: self.files.members,
            index: self.files.index,
        }
    }
}
