//! Directory entries: the per-page state kept by the home. Untouched pages have no entry.

use std::collections::VecDeque;

use super::Diff;
use super::copyset::CopySet;
use super::ids::{Epoch, MemberNo};
use super::protocol::{GetRequest, Holders};

/// The version of a page that has never had a writer. It reads as zeros even if every copy is dropped.
pub(super) const NEVER_WRITTEN: u64 = 0;

/// The upper bits of a version hold the epoch of its write grant, so versions keep increasing even if a
/// failure has erased a page's previous version.
const VERSION_EPOCH_SHIFT: u32 = 32;

/// Returns the next even version.
pub(super) fn next_version(version: u64, epoch: Epoch) -> u64 {
    (epoch.0 << VERSION_EPOCH_SHIFT).max(with_diffs_in_flight(version).saturating_add(1))
}

/// Returns the odd version that marks a page as written by diffs. Its copies differ while one is in flight.
pub(super) fn with_diffs_in_flight(version: u64) -> u64 {
    version | 1
}

pub(super) fn epoch_of_version(version: u64) -> Epoch {
    Epoch(version >> VERSION_EPOCH_SHIFT)
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Entry {
    pub(super) holders: Holders,
    /// Increases with every write grant.
    pub(super) version: u64,
    /// The sharer whose copy must be retained. The other sharers only cache the page for reading and have no
    /// memory reserved for holding its last copy.
    pub(super) primary: Option<MemberNo>,
    pub(super) busy: Option<Box<Busy>>,
}

/// State that is allocated only while a transaction is open or requests are queued.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Busy {
    /// The open transaction. It blocks the entry until it completes.
    pub(super) transaction: Option<Transaction>,
    /// Set if the open transaction propagates a diff.
    pub(super) update: Option<Update>,
    /// Waiting requests: the diffs, then at most one `Get` and one `Put` per member, each in FIFO order.
    pub(super) queue: VecDeque<Request>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Update {
    pub(super) writer: MemberNo,
    /// The holders that have not acked the diff.
    pub(super) awaiting: CopySet,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Request {
    Diff(MemberNo, Diff),
    Get(GetRequest),
    Put(MemberNo),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Transaction {
    /// The member whose `Unblock` completes the transaction.
    pub(super) unblock_from: MemberNo,
    /// The member that supplies the page data.
    pub(super) supplier: Option<MemberNo>,
    /// A lost page is being overwritten. It remains lost unless the transaction completes.
    pub(super) overwrites_lost: bool,
    /// This is a `Resolve` telling `unblock_from` that its in-transfer or retained copy is current.
    pub(super) restores_copy: bool,
    /// `FlushAcks` has already been emitted for this transaction.
    pub(super) flush_requested: bool,
}

impl Transaction {
    pub(super) fn until_unblock_from(unblock_from: MemberNo) -> Self {
        Self {
            unblock_from,
            supplier: None,
            overwrites_lost: false,
            restores_copy: false,
            flush_requested: false,
        }
    }
}

impl Entry {
    pub(super) fn busy(&mut self) -> &mut Busy {
        self.busy.get_or_insert_default()
    }

    /// Returns whether a member's copy can be dropped: another is retained, or the page was never written.
    pub(super) fn is_redundant(&self, member: MemberNo) -> bool {
        let Holders::Shared(set) = &self.holders else { return false };
        let backed = set.len() > 1 && self.primary != Some(member);
        set.contains(member) && (backed || self.version == NEVER_WRITTEN)
    }

    /// Makes `successor` the primary sharer in place of `primary`, provided that it has a copy.
    pub(super) fn replace_primary(&mut self, primary: MemberNo, successor: MemberNo) {
        let has_copy = matches!(&self.holders, Holders::Shared(set) if set.contains(successor));
        if self.primary == Some(primary) && has_copy {
            self.primary = Some(successor);
        }
    }

    pub(super) fn transaction(&self) -> Option<Transaction> {
        self.busy.as_deref().and_then(|b| b.transaction)
    }

    /// Queues a request unless the member already has one of the same kind queued. A diff goes before all
    /// other requests, so that every later grant includes it.
    pub(super) fn enqueue(&mut self, request: Request, diffs_first: bool) {
        let same = |other: &Request| match (other, &request) {
            (Request::Get(a), Request::Get(b)) => a.requester == b.requester,
            (Request::Put(a), Request::Put(b)) => a == b,
            _ => false,
        };
        let queue = &mut self.busy().queue;
        let is_diff = |request: &Request| matches!(request, Request::Diff(..));
        if is_diff(&request) && diffs_first {
            queue.insert(queue.iter().rposition(is_diff).map_or(0, |last| last + 1), request);
        } else if !queue.iter().any(same) {
            queue.push_back(request);
        }
    }

    /// Dequeues the next request if it is served and the entry is not blocked. Frees `busy` once it is idle.
    pub(super) fn next(&mut self, is_served: impl Fn(&Request) -> bool) -> Option<Request> {
        let busy = self.busy.as_deref_mut()?;
        if busy.transaction.is_some() {
            return None;
        }
        let next = busy.queue.pop_front_if(|request| is_served(request));
        if busy.queue.is_empty() && next.is_none() {
            self.busy = None;
        }
        next
    }
}
