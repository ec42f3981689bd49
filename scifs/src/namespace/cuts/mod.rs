//! Records the last cut of each replicated file that rolls back consistently, and who is taking the next.
//! `replication/CUTS.md` describes the protocol.

mod editor;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use scios::limits::MEMBERS_MAX;
use scios::rpc::codec::Bounded;
use serde::{Deserialize, Serialize};

pub(super) use self::editor::CutEditor;
use super::attr::{Inode, Rollback};
use super::event::Event;
use super::inodes::Inodes;
use super::limits::{CUT_GROUPS_MAX, CUT_RECORD_WEIGHT, PAGE_GROUP_WEIGHT};

/// The number of consecutive pages that a [`PageGroup`] describes.
pub const GROUP_PAGES: u32 = u64::BITS;

/// Page groups by their number, which is that of their first page divided by [`GROUP_PAGES`].
pub type PageGroups = BTreeMap<u32, PageGroup>;

/// Tells for each of some pages which slot has its contents. A page that is in neither consists of zeros.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageGroup([u64; 2]);

/// The state of one file's cuts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileCuts {
    /// Two files without a name, which are replicated in the ordinary way. Each page of the saved cut is in
    /// one of them, at its own offset, and the next cut writes it to the other. The first claim creates them.
    pub slots: Option<[Inode; 2]>,
    pub saved: Option<SavedCut>,
    /// The pages of the saved cut. No group is empty.
    pub groups: PageGroups,
    /// The members with a write intent know all pages that have been written since the saved cut.
    pub is_tracked: bool,
    /// The file must return to the saved cut before it can be opened again.
    pub is_restoring: bool,
    pub claim: Option<CutClaim>,
    /// The groups that the claim's holder has sent ahead of its commit.
    staged: PageGroups,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedCut {
    /// The log index of the commit, which is the instant that the cut describes.
    pub index: u64,
    pub size: u64,
    /// The newest generation in the file's layout. Ranges with a higher one have been discarded since.
    pub generation: u32,
}

/// The exclusive right to write to a file's slots, and to restore it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CutClaim {
    pub member: u32,
    /// The log index at which it began.
    pub since: u64,
    /// Its work can no longer be committed. It still excludes others, because its holder may be writing.
    pub is_void: bool,
}

/// An operation on a file's cuts. It is ignored unless `since` identifies the current claim. Only `Release`
/// applies to a void one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CutOp {
    /// Ignored while another member has the claim. A member's new claim replaces its old one, which stops the
    /// operations whose outcome it has not learned.
    Claim {
        member: u32,
    },
    /// Sends groups that do not fit in the `Commit`.
    Stage {
        since: u64,
        #[serde(with = "Bounded::<CUT_GROUPS_MAX>")]
        groups: Vec<(u32, PageGroup)>,
    },
    /// Makes the file's present state the saved cut, and ends all write intents and the claim. Ignored if the
    /// layout has another generation by now, or if a member that is not `frozen` has an intent.
    Commit {
        since: u64,
        generation: u32,
        #[serde(with = "Bounded::<MEMBERS_MAX>")]
        frozen: Vec<u32>,
        #[serde(with = "Bounded::<CUT_GROUPS_MAX>")]
        groups: Vec<(u32, PageGroup)>,
    },
    /// Discards all pages of a file that is being restored, and gives it the saved size.
    Clear {
        since: u64,
    },
    /// Reports that the file equals the saved cut again, and ends the claim.
    Restored {
        since: u64,
    },
    Release {
        since: u64,
    },
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CutTable {
    /// Has an entry for each file with [`Rollback::Consistent`] and more than one replica.
    files: BTreeMap<Inode, FileCuts>,
    /// The sum of `FileCuts::weight`.
    weight: usize,
}

impl PageGroup {
    pub fn is_empty(self) -> bool {
        self == Self::default()
    }

    /// Returns the slot of a page that belongs to this group.
    pub fn slot_of(self, page: u32) -> Option<usize> {
        self.0.iter().position(|mask| mask & bit(page) != 0)
    }

    /// Moves a page that belongs to this group to a slot, or to none.
    pub fn set_slot(&mut self, page: u32, slot: Option<usize>) {
        for (index, mask) in self.0.iter_mut().enumerate() {
            *mask &= !bit(page);
            if slot == Some(index) {
                *mask |= bit(page);
            }
        }
    }
}

fn bit(page: u32) -> u64 {
    1 << (page % GROUP_PAGES)
}

/// Returns the pages of the group with this number.
pub fn group_pages(number: u32) -> RangeInclusive<u32> {
    let first = number.saturating_mul(GROUP_PAGES);
    first..=first.saturating_add(GROUP_PAGES - 1)
}

impl FileCuts {
    /// Returns the slot that has a page of the saved cut, unless the page consists of zeros.
    pub fn slot_of(&self, page: u32) -> Option<usize> {
        self.groups.get(&(page / GROUP_PAGES))?.slot_of(page)
    }

    /// Returns whether the claim that began at `since` can still be committed.
    pub fn is_running(&self, since: u64) -> bool {
        self.claim.is_some_and(|claim| claim.since == since && !claim.is_void)
    }

    fn weight(&self) -> usize {
        CUT_RECORD_WEIGHT + (self.groups.len() + self.staged.len()) * PAGE_GROUP_WEIGHT
    }

    fn end_claim(&mut self, inode: Inode, events: &mut Vec<Event>) {
        self.void_claim(inode, events);
        self.claim = None;
    }

    fn void_claim(&mut self, inode: Inode, events: &mut Vec<Event>) {
        self.staged.clear();
        if let Some(claim) = &mut self.claim
            && !claim.is_void
        {
            claim.is_void = true;
            events.push(Event::CutEnded { inode });
        }
    }
}

impl CutTable {
    /// Returns the bytes charged to the snapshot budget.
    pub(super) fn weight(&self) -> usize {
        self.weight
    }

    pub(super) fn get(&self, inode: Inode) -> Option<&FileCuts> {
        self.files.get(&inode)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (Inode, &FileCuts)> {
        self.files.iter().map(|(inode, cuts)| (*inode, cuts))
    }

    pub(super) fn is_restoring(&self, inode: Inode) -> bool {
        self.get(inode).is_some_and(|cuts| cuts.is_restoring)
    }

    /// Maps each slot to the file that it belongs to.
    pub(super) fn slot_owners(&self) -> BTreeMap<Inode, Inode> {
        let mut owners = BTreeMap::new();
        for (inode, cuts) in self.iter() {
            for slot in cuts.slots.into_iter().flatten() {
                owners.insert(slot, inode);
            }
        }
        owners
    }

    /// Records that a file may have changes which no member knows about, so that its next cut must be full.
    pub(super) fn on_untracked_changes(&mut self, inode: Inode, events: &mut Vec<Event>) {
        self.edit(inode, |cuts| {
            cuts.is_tracked = false;
            cuts.void_claim(inode, events);
        });
    }

    /// Ends the claims of nodes that are no longer members.
    pub(super) fn retain_claims(&mut self, members: &BTreeSet<u32>, events: &mut Vec<Event>) {
        let is_ended = |cuts: &FileCuts| cuts.claim.is_some_and(|claim| !members.contains(&claim.member));
        let ended: Vec<_> = self.iter().filter(|(_, cuts)| is_ended(cuts)).map(|(inode, _)| inode).collect();
        for inode in ended {
            self.edit(inode, |cuts| cuts.end_claim(inode, events));
        }
    }

    /// Returns whether a restored table is consistent with the files and members.
    pub(super) fn is_valid(&self, inodes: &Inodes, members: &BTreeSet<u32>) -> bool {
        let is_slot = |inode| inodes.get(inode).is_ok_and(|node| node.links == 0 && node.file().is_ok());
        let are_files_valid = self.iter().all(|(inode, cuts)| {
            has_cuts(inodes, inode)
                && cuts.slots.into_iter().flatten().all(is_slot)
                && (cuts.slots.is_some() || cuts.groups.is_empty())
                && (cuts.saved.is_some() || !cuts.is_restoring)
                && cuts.claim.is_none_or(|claim| members.contains(&claim.member))
        });
        are_files_valid && self.weight == self.files.values().map(FileCuts::weight).sum::<usize>()
    }

    fn insert(&mut self, inode: Inode, cuts: FileCuts) {
        self.weight += cuts.weight();
        self.files.insert(inode, cuts);
    }

    fn remove(&mut self, inode: Inode) -> Option<FileCuts> {
        let cuts = self.files.remove(&inode)?;
        self.weight -= cuts.weight();
        Some(cuts)
    }

    fn edit(&mut self, inode: Inode, edit: impl FnOnce(&mut FileCuts)) {
        let Some(cuts) = self.files.get_mut(&inode) else { return };
        self.weight -= cuts.weight();
        edit(cuts);
        self.weight += cuts.weight();
    }
}

fn has_cuts(inodes: &Inodes, inode: Inode) -> bool {
    inodes.file(inode).is_ok_and(|file| file.rollback == Rollback::Consistent && file.replicas > 1)
}
