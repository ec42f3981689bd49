//! The directory: the per-page state kept by the home. Untouched pages have no entry.

use std::collections::VecDeque;
use std::ops::{RangeBounds, RangeInclusive};

use scios::memory::Diff;
use smallvec::SmallVec;

use super::context::{Environment, mutant};
use super::copyset::CopySet;
use super::extents::{ExtentState, ExtentTable};
use super::ids::{PageId, Segments};
use super::page_bitmap::PageBitmap;
use super::page_map::PageMap;
use super::protocol::{GetRequest, Holders};
use super::version::NEVER_WRITTEN;
use crate::peers::MemberNo;

/// The entries of the touched pages that are homed on this node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Directory {
    entries: PageMap<Entry>,
    /// The entries that have an open transaction or queued requests. Recovery visits only these.
    blocked: PageBitmap,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Entry {
    pub(super) holders: Holders,
    /// Increases with every write grant and every diff.
    pub(super) version: u64,
    /// The sharer whose copy must be retained. The other sharers only cache the page for reading and have no
    /// memory reserved for holding its last copy.
    pub(super) primary: Option<MemberNo>,
    /// The last member to read the page ahead. It supplies the next one, if it still has its copy.
    pub(super) last_reader: Option<MemberNo>,
    /// Set from a client's write until a contributor has the page again.
    pub(super) fallback: Option<Fallback>,
    pub(super) busy: Option<Box<BusyEntry>>,
}

/// The contents that a page had before clients wrote it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Fallback {
    Zeros,
    /// This contributor has retained the frame of its last copy.
    KeptBy(MemberNo),
}

/// State that is allocated only while a transaction is open or requests are queued.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct BusyEntry {
    /// The open transaction. It blocks the entry until it completes.
    pub(super) transaction: Option<Transaction>,
    /// Set if the open transaction propagates a diff.
    pub(super) update: Option<OpenUpdate>,
    /// Waiting requests: the diffs, then at most one `Get` and one `Put` per member, each in FIFO order.
    /// Early diffs wait here even if no transaction is open.
    pub(super) queue: VecDeque<Request>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct OpenUpdate {
    /// The diffs that the update combines, in order.
    pub(super) diffs: SmallVec<OrderedDiff, 1>,
    /// The writer whose copy stays if all others are dropped.
    pub(super) keeper: MemberNo,
    /// The holders that have not acked the update.
    pub(super) awaiting: CopySet,
    pub(super) is_widely_shared: bool,
}

/// A diff that has its place in the history of its page.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct OrderedDiff {
    pub(super) writer: MemberNo,
    pub(super) version: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Request {
    Diff { writer: MemberNo, diff: Diff, is_early: bool },
    Get(GetRequest),
    Put { holder: MemberNo },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Transaction {
    /// The member whose `Unblock` completes the transaction.
    pub(super) unblock_from: MemberNo,
    /// The member that supplies the page data.
    pub(super) supplier: Option<MemberNo>,
    /// A lost page is being overwritten. It remains lost unless the transaction completes.
    pub(super) overwrites_lost: bool,
    /// This is a `Resolve` telling `unblock_from` that its in-transfer or retained copy is current.
    pub(super) restores_copy: bool,
    /// The contributor that receives the page, which makes the entry's fallback obsolete.
    pub(super) replaces_fallback: Option<MemberNo>,
    /// `FlushAcks` has already been emitted for this transaction.
    pub(super) flush_requested: bool,
}

impl Directory {
    pub(super) fn get(&self, page: PageId) -> Option<&Entry> {
        self.entries.get(&page)
    }

    pub(super) fn get_mut(&mut self, page: PageId) -> Option<&mut Entry> {
        self.entries.get_mut(&page)
    }

    /// Returns a page's entry. A new entry is untouched, or lost if the extent's earlier directory was lost.
    pub(super) fn entry(&mut self, extents: &ExtentTable, page: PageId) -> &mut Entry {
        self.entries.get_or_insert_with(page, || {
            let is_lost = extents.get(page.extent()).is_some_and(|extent| extent.is_lost());
            let holders = if is_lost { Holders::Lost } else { Holders::Untouched };
            Entry { holders, ..Entry::default() }
        })
    }

    pub(super) fn range(&self, pages: impl RangeBounds<PageId>) -> impl Iterator<Item = (PageId, &Entry)> {
        self.entries.range(pages)
    }

    pub(super) fn blocked_pages(&self) -> &PageBitmap {
        &self.blocked
    }

    pub(super) fn blocked_entries(&self) -> impl Iterator<Item = &BusyEntry> {
        self.blocked.iter().filter_map(|page| self.get(page)?.busy.as_deref())
    }

    /// Records that an entry has an open transaction or queued requests.
    pub(super) fn mark_blocked(&mut self, page: PageId) {
        self.blocked.insert(page);
    }

    pub(super) fn unmark_if_idle(&mut self, page: PageId) {
        if self.get(page).is_none_or(|entry| entry.busy.is_none()) {
            self.blocked.remove(page);
        }
    }

    /// Returns whether this home is the primary sharer, in which case its read grants need no `Unblock`.
    pub(super) fn is_home_primary(&self, env: &Environment, page: PageId) -> bool {
        let Some(entry) = self.get(page) else { return false };
        entry.primary == Some(env.me()) || mutant!(env, AssumeGrantDelivered)
    }

    /// Drops all queued requests, which their senders reissue in the new epoch. Open transactions stay, as
    /// evidence for the rebuild, so the entries that remain blocked are those with a transaction.
    pub(super) fn abort_requests(&mut self) {
        for page in self.blocked.clone().iter() {
            if let Some(entry) = self.entries.get_mut(&page) {
                if entry.transaction().is_some() {
                    entry.busy().queue.clear();
                } else {
                    entry.busy = None;
                }
            }
            self.unmark_if_idle(page);
        }
    }

    /// Iterates in order over the lost pages in `pages`, which must all belong to `extent`.
    pub(super) fn lost_pages(
        &self,
        extent: &ExtentState,
        pages: RangeInclusive<PageId>,
    ) -> impl Iterator<Item = PageId> {
        let is_lost = |entry: &Entry| entry.holders == Holders::Lost;
        // Only an extent in doubt can have lost pages, so the pages of all others need not be visited.
        let is_damaged = match extent.doubt {
            Some(doubt) => doubt.lost || self.range(pages.clone()).any(|(_, entry)| is_lost(entry)),
            None => false,
        };
        let (first, last) = pages.into_inner();
        let candidates = if is_damaged { last.index - first.index + 1 } else { 0 };
        (0..candidates)
            .map(move |offset| PageId { index: first.index + offset, ..first })
            .filter(move |page| self.get(*page).map_or(extent.is_lost(), is_lost))
    }

    pub(super) fn forget(&mut self, segments: Segments) {
        self.entries.forget(segments);
        self.blocked.forget(segments);
    }

    /// Counts the pages from `first` whose entries are equal, and would change alike on the same input.
    pub(super) fn uniform_pages(&self, first: PageId) -> u16 {
        // Diffs travel in batches rather than in runs.
        let has_diffs = |busy: &BusyEntry| busy.update.is_some() || busy.queue.iter().any(Request::is_diff);
        if self.get(first).and_then(|entry| entry.busy.as_deref()).is_some_and(has_diffs) {
            return 1;
        }
        self.entries.uniform_pages(first)
    }

    /// Gives the pages of a uniform run the entry that its first page has now.
    pub(super) fn copy_first(&mut self, first: PageId, pages: u16) {
        self.entries.copy_first(first, pages);
        self.blocked.copy_first(first, pages);
    }

    pub(super) fn merge_changed(&mut self) {
        self.entries.merge_changed();
    }

    pub(super) fn records(&self) -> usize {
        self.entries.records()
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.entries.heap_bytes()
    }
}

impl Entry {
    pub(super) fn busy(&mut self) -> &mut BusyEntry {
        self.busy.get_or_insert_default()
    }

    pub(super) fn transaction(&self) -> Option<Transaction> {
        self.busy.as_ref()?.transaction
    }

    pub(super) fn has_queued_requests(&self) -> bool {
        self.busy.as_ref().is_some_and(|busy| !busy.queue.is_empty())
    }

    /// Returns whether only clients have the page's data. It then survives their failure only by its
    /// fallback, which no other node than this home knows.
    pub(super) fn depends_on_clients(&self, env: &Environment) -> bool {
        self.version != NEVER_WRITTEN && self.holders.are_all(|holder| env.is_client(holder))
    }

    /// Returns whether a member's copy can be dropped: another is retained, or the page was never written.
    pub(super) fn is_redundant(&self, env: &Environment, member: MemberNo) -> bool {
        let Holders::Shared(sharers) = &self.holders else { return false };
        let is_primary = self.primary == Some(member);
        let has_other_contributor = sharers.iter().any(|sharer| sharer != member && !env.is_client(sharer));
        // A client may vanish at any time, so its copy never replaces that of a contributor.
        let is_retained_elsewhere = if env.is_client(member) {
            has_other_contributor || (sharers.len() > 1 && !is_primary)
        } else {
            has_other_contributor && !is_primary
        };
        sharers.contains(member) && (is_retained_elsewhere || self.version == NEVER_WRITTEN)
    }

    /// Returns the sharer that supplies the next reader in a chain of readers, if there is one.
    pub(super) fn end_of_chain(&self) -> Option<MemberNo> {
        // Without a primary sharer, the supplier would become it, and a mere reader has no memory for that.
        self.primary?;
        self.last_reader.filter(|reader| self.holders.contains(*reader))
    }

    /// Makes `successor` the primary sharer in place of `primary`, provided that it has a copy.
    pub(super) fn replace_primary(&mut self, primary: MemberNo, successor: MemberNo) {
        let has_copy = matches!(&self.holders, Holders::Shared(sharers) if sharers.contains(successor));
        if self.primary == Some(primary) && has_copy {
            self.primary = Some(successor);
        }
    }

    /// Queues a request unless the member already has one of the same kind queued. A diff goes before all
    /// other requests, so that every later grant includes it.
    pub(super) fn enqueue(&mut self, env: &Environment, request: Request) {
        let queue = &mut self.busy().queue;
        if request.is_diff() && !mutant!(env, QueueDiffsLast) {
            let after_diffs = queue.iter().rposition(Request::is_diff).map_or(0, |last| last + 1);
            queue.insert(after_diffs, request);
        } else if !queue.iter().any(|queued| request.repeats(queued)) {
            queue.push_back(request);
        }
    }

    /// Dequeues the first request if no transaction is open and `is_served` accepts it. Frees `busy` if
    /// there is neither a transaction nor a request.
    pub(super) fn dequeue(&mut self, is_served: impl Fn(&Request) -> bool) -> Option<Request> {
        let busy = self.busy.as_deref_mut()?;
        if busy.transaction.is_some() {
            return None;
        }
        if busy.queue.is_empty() {
            self.busy = None;
            return None;
        }
        busy.queue.pop_front_if(|request| is_served(request))
    }

    /// Dequeues the first `Get` of another contributor, if the page is idle and depends on clients.
    pub(super) fn dequeue_recall(&mut self, env: &Environment) -> Option<Request> {
        if self.transaction().is_some() || !self.depends_on_clients(env) {
            return None;
        }
        let queue = &mut self.busy.as_deref_mut()?.queue;
        let is_recall = |request: &Request| matches!(request, Request::Get(get) if env.is_other_contributor(get.requester));
        queue.remove(queue.iter().position(is_recall)?)
    }
}

impl Request {
    pub(super) fn sender(&self) -> MemberNo {
        match self {
            Self::Diff { writer, .. } => *writer,
            Self::Get(get) => get.requester,
            Self::Put { holder } => *holder,
        }
    }

    pub(super) fn is_diff(&self) -> bool {
        matches!(self, Self::Diff { .. })
    }

    /// Returns whether both requests are a `Get`, or both a `Put`, of the same member.
    fn repeats(&self, other: &Self) -> bool {
        let is_same_kind =
            matches!((self, other), (Self::Get(_), Self::Get(_)) | (Self::Put { .. }, Self::Put { .. }));
        is_same_kind && self.sender() == other.sender()
    }
}

impl Transaction {
    pub(super) fn until_unblock_from(unblock_from: MemberNo) -> Self {
        Self {
            unblock_from,
            supplier: None,
            overwrites_lost: false,
            restores_copy: false,
            replaces_fallback: None,
            flush_requested: false,
        }
    }
}
