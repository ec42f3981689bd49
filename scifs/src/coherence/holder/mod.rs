//! The holder side of the protocol (the cache controller).
//!
//! [`Holder`] owns this node's copies. [`HolderHandler`] adds what is needed to talk to their homes, and
//! handles local requests (`requests.rs`), messages (`messages.rs`) and diffs (`lazy.rs`).

mod backup;
mod lazy;
mod local_page;
mod messages;
mod recovery;
mod requests;

use std::collections::BTreeMap;
use std::ops::{RangeBounds, RangeInclusive};

use scios::memory::Diff;
use smallvec::SmallVec;

use self::local_page::BusyPage;
pub(super) use self::local_page::{IN_DOUBT, Keep, LocalPage, PendingUpdate, Waiter};
use crate::coherence::btree::remove_keys;
use crate::coherence::context::Context;
use crate::coherence::diff_log::DiffLog;
use crate::coherence::directory::Directory;
use crate::coherence::extents::ExtentTable;
use crate::coherence::ids::{ExtentId, PageId, Segments, Token};
use crate::coherence::message::Body;
use crate::coherence::page_bitmap::PageBitmap;
use crate::coherence::page_map::PageMap;
use crate::coherence::page_state::PageEvent;
use crate::peers::MemberNo;

/// The pages that this node holds or has requested.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Holder {
    pages: PageMap<LocalPage>,
    /// The pages that have transient state. Recovery visits only these.
    active: PageBitmap,
    /// The number of retained copies in each extent that has any.
    retained_counts: BTreeMap<ExtentId, u32>,
    /// This node's diffs that their homes have not acked, oldest first for each page.
    diffs: BTreeMap<PageId, SmallVec<UnackedDiff, 1>>,
    /// This node's diffs that were acked after its copy had become a backup. They last as long as the backup.
    diff_log: DiffLog,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct UnackedDiff {
    token: Token,
    diff: Diff,
}

/// Handles the inputs and messages for this node's copies.
pub(crate) struct HolderHandler<'a> {
    pub(super) holder: &'a mut Holder,
    /// Changed only to start the lookup of a home.
    pub(super) extents: &'a mut ExtentTable,
    /// Consulted when this node supplies a page of which it is also the home.
    pub(super) directory: &'a Directory,
    /// A leaving member requests no page of its own accord.
    pub(super) is_leaving: bool,
}

impl Holder {
    pub(super) fn get(&self, page: PageId) -> Option<&LocalPage> {
        self.pages.get(&page)
    }

    pub(super) fn range(
        &self,
        pages: impl RangeBounds<PageId>,
    ) -> impl Iterator<Item = (PageId, &LocalPage)> {
        self.pages.range(pages)
    }

    pub(super) fn active_pages(&self) -> &PageBitmap {
        &self.active
    }

    pub(super) fn has_pages_in(&self, extent: ExtentId) -> bool {
        self.range(extent.pages()).next().is_some()
    }

    /// Counts the consecutive pages from `first` that satisfy `predicate`, up to `pages` or the end of the
    /// extent.
    pub(super) fn run_length(
        &self,
        first: PageId,
        pages: u32,
        predicate: impl Fn(&LocalPage) -> bool,
    ) -> u32 {
        let mut length = 0;
        while length < pages
            && let Some(page) = first.offset_in_extent(length)
            && self.get(page).is_some_and(&predicate)
        {
            length += u32::from(self.pages.uniform_pages(page));
        }
        length.min(pages)
    }

    pub(super) fn has_unacked_diffs(&self) -> bool {
        !self.diffs.is_empty()
    }

    pub(super) fn unacked_diffs(
        &self,
        pages: RangeInclusive<PageId>,
    ) -> impl Iterator<Item = (PageId, Token)> {
        self.diffs.range(pages).flat_map(|(page, diffs)| diffs.iter().map(|unacked| (*page, unacked.token)))
    }

    /// Discards all state of `segments` and returns their pending faults.
    pub(super) fn forget(&mut self, segments: Segments) -> Vec<(PageId, Token)> {
        let mut unanswered = Vec::new();
        for page in self.active.range(segments.pages()) {
            if let Some(held) = self.get(page) {
                unanswered.extend(held.pending_faults().map(|token| (page, token)));
            }
        }
        self.pages.forget(segments);
        self.active.forget(segments);
        remove_keys(&mut self.retained_counts, segments.extents());
        remove_keys(&mut self.diffs, segments.pages());
        self.diff_log.remove(segments.pages());
        unanswered
    }

    pub(super) fn heap_bytes(&self, bytes_per_held_page: usize) -> usize {
        self.pages.heap_bytes() + self.pages.len() * bytes_per_held_page
    }

    /// Counts the pages from `first` whose states are equal, and would change alike on the same input.
    pub(super) fn uniform_pages(&self, first: PageId) -> u16 {
        if self.get(first).is_some_and(|held| !held.is_self_contained()) {
            return 1;
        }
        self.pages.uniform_pages(first)
    }

    /// Gives the pages of a uniform run the state that its first page has now.
    pub(super) fn copy_first(&mut self, first: PageId, pages: u16) {
        self.pages.copy_first(first, pages);
        self.active.copy_first(first, pages);
        // The run had no retained copies before, and only the first page has been counted.
        if self.is_retained(first) {
            *self.retained_counts.entry(first.extent()).or_default() += u32::from(pages) - 1;
        }
    }

    pub(super) fn merge_changed(&mut self) {
        self.pages.merge_changed();
    }

    pub(super) fn records(&self) -> usize {
        self.pages.records()
    }

    /// Returns a page's transient state, if it has any.
    fn busy_mut(&mut self, page: PageId) -> Option<&mut BusyPage> {
        self.pages.get_mut(&page)?.busy.as_deref_mut()
    }

    /// Applies a state transition. If it is illegal, reports a violation by `from` and returns false.
    fn transition(&mut self, cx: &mut Context, from: MemberNo, page: PageId, event: PageEvent) -> bool {
        match self.pages.get_or_default(page).transition(event) {
            Ok(()) => true,
            Err(error) => {
                cx.violation(from, page, error);
                false
            }
        }
    }

    /// Drops a page's unused state and updates `active`. Every input that changes a page ends with this.
    fn tidy(&mut self, page: PageId) {
        let Some(held) = self.pages.get_mut(&page) else { return };
        held.normalize();
        if held.is_active() {
            self.active.insert(page);
            return;
        }
        self.active.remove(page);
        if held.is_unused() {
            self.pages.remove(&page);
        }
    }
}

impl HolderHandler<'_> {
    fn home_of(&self, page: PageId) -> Option<MemberNo> {
        self.extents.home(page.extent())
    }

    /// Sends a message to the page's home. A node that holds or has requested a page always knows its home.
    fn send_home(&self, cx: &mut Context, page: PageId, body: Body) {
        if let Some(home) = self.home_of(page) {
            cx.send(home, page, body);
        }
    }
}
