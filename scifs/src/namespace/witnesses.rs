//! Tracks whether any member still knows all extents that are in use, and which files may have lost data
//! unnoticed if none does. "Forgotten extents" in `coherence/PROTOCOL.md` describes the protocol.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::attr::{Inode, pages};
use super::inodes::Inodes;
use crate::peers::{Epoch, MemberNo, Registrars, View};

/// A page in one generation of a file. These have the same order as the pages of the coherence protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FilePage {
    pub inode: Inode,
    pub generation: u32,
    pub index: u32,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Witnesses {
    epoch: Epoch,
    contributors: BTreeSet<MemberNo>,
    anchors: BTreeSet<MemberNo>,
    /// The anchors that have a record of every extent. A new anchor first needs the reports of all members.
    confirmed: BTreeSet<MemberNo>,
    /// The epoch of the first failure since the last confirmation.
    first_failure: Option<Epoch>,
    unwitnessed: BTreeMap<Inode, UnwitnessedFile>,
}

/// The part of a file that existed when a member failed and no confirmed anchor remained.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct UnwitnessedFile {
    pub(super) since: Epoch,
    /// Later generations began empty.
    pub(super) generation: u32,
    pub(super) pages: u64,
}

impl Witnesses {
    /// Follows a view. If records of extents may have been lost with it, returns the first epoch that may have
    /// damaged those. The caller must then [`Self::insert`] all files.
    pub(super) fn on_view(&mut self, view: &View) -> Option<Epoch> {
        let contributors = view.members.iter().filter(|member| !member.is_client).map(|member| member.no);
        let before = std::mem::replace(&mut self.contributors, contributors.collect());
        self.epoch = view.epoch;
        self.anchors = Registrars::new(view).anchors().collect();
        self.confirmed.retain(|member| self.anchors.contains(member));
        self.unwitnessed.retain(|_, file| !view.all_returned_since(file.since));
        if before.difference(&self.contributors).all(|departed| Some(*departed) == view.handed_over) {
            return None;
        }
        let since = *self.first_failure.get_or_insert(view.epoch);
        self.confirmed.is_empty().then_some(since)
    }

    /// Returns the epoch for which a member should confirm its exchange of reports, if any.
    pub(super) fn awaited_confirmation(&self, member: MemberNo) -> Option<Epoch> {
        let is_needed = self.first_failure.is_some() || !self.confirmed.contains(&member);
        (self.anchors.contains(&member) && is_needed).then_some(self.epoch)
    }

    pub(super) fn confirm(&mut self, member: MemberNo, epoch: Epoch) {
        if self.awaited_confirmation(member) == Some(epoch) {
            self.confirmed.insert(member);
            self.first_failure = None;
        }
    }

    pub(super) fn insert(&mut self, inode: Inode, mut file: UnwitnessedFile) {
        if let Some(earlier) = self.unwitnessed.get(&inode) {
            file.since = earlier.since;
        }
        self.unwitnessed.insert(inode, file);
    }

    pub(super) fn remove(&mut self, inode: Inode) {
        self.unwitnessed.remove(&inode);
    }

    pub(super) fn first_unwitnessed(
        &self,
        inodes: &Inodes,
        range: RangeInclusive<FilePage>,
    ) -> Option<(FilePage, Epoch)> {
        for (&inode, unwitnessed) in self.unwitnessed.range(range.start().inode..=range.end().inode) {
            let Ok(file) = inodes.file(inode) else { continue };
            let from = FilePage { inode, generation: 0, index: 0 }.max(*range.start());
            for piece in file.layout.pieces_by_generation(from.generation, from.index) {
                let page = FilePage { inode, generation: piece.generation, index: piece.first_page };
                if page > *range.end() || page.generation > unwitnessed.generation {
                    break;
                }
                if u64::from(page.index) < unwitnessed.pages.min(pages(file.size)) {
                    return Some((page, unwitnessed.since));
                }
            }
        }
        None
    }
}
