//! Coherence protocol messages. The pager defines their wire encoding.
//!
//! A message applies to a run of consecutive pages, with the same result as one message per page.
//! It is followed by `run * PAGE_BYTES` bytes of page data if and only if its body specifies
//! [`Data::Carried`].

use scios::memory::Diff;

use super::ids::{ExtentId, Mode, PageId, Wanted};
use super::limits::{CARRIED_PAGES_MAX, DIFF_BATCH_BYTES_MAX, DIFF_HEADER_BYTES, MESSAGE_PAGES_MAX};
use crate::peers::{Epoch, MemberNo};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Message {
    /// The sender's epoch. The receiver drops messages from older epochs.
    pub epoch: Epoch,
    /// The first page; for messages about an extent, the extent's first page.
    pub page: PageId,
    /// The number of pages: at least 1, all within one extent.
    pub run: u16,
    pub body: Body,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Body {
    // Home lookup, once per extent and node.
    /// Requester to registrar: look up the extent's home. The first lookup assigns it.
    HomeLookup,
    /// Registrar to requester: the extent's home.
    HomeReply { home: MemberNo },
    /// Registrar to anchor: record that the extent is in use.
    HomeBackup { home: MemberNo },
    /// Anchor to registrar: the extent has been recorded.
    HomeBackupAck,

    // Page transactions.
    /// Requester to home: request access. A lost page is granted only for a full-page overwrite.
    Get { mode: Mode, overwrite: bool, is_for_cache: bool },
    /// Home to holder: a forwarded request.
    Forward(ForwardedRequest),
    /// Holder or home to requester: access is granted.
    Grant(Grant),
    /// Requester to previous owner: repeat this [`Data::Omitted`] grant with the data.
    Refetch { version: u64 },
    /// Home to requester: all nodes that held the page have failed.
    PageLost,
    /// Sharer to requester: the copy has been invalidated.
    InvAck,
    /// New owner to previous owner: the data has arrived and the old frame can be freed.
    GrantAck,
    /// To the home: the transaction is complete.
    Unblock,
    /// Holder to home: request an eviction. The home may ignore it.
    Put,

    // Readahead.
    /// Requester to home: like a `Get` or `GetLazy`, for pages that no access is waiting for yet. Any sharer
    /// may supply them. The home declines a page that is not wanted.
    GetAhead { mode: Mode, lazy: bool, wanted: Wanted },
    /// Home to requester: the tentative request is not served.
    Declined,
    /// Supplier to requester, after its grants for a `GetAhead`: confirm them to the home together.
    GrantsSent,
    /// Requester to home: like `Unblock`, but never deferred, because the next reader is probably waiting.
    GrantsReceived,

    // Lazy pages.
    /// Requester to home: like a `Get` for writing, but a shared copy suffices.
    GetLazy,
    /// Messages about the diffs of any pages in the extent.
    Diffs(DiffBatch),

    // Replicas.
    /// Requester to home: like a `Get` for reading, by a node that will not evict the copy.
    GetReplica,

    // Recovery after an epoch change.
    /// To every member: the affected extents of which it is the home or a witness.
    Report(Box<Report>),
    /// The reply to a report that listed extents.
    ReportAck,
    /// Home to user: list your pages of this extent.
    PageQuery,
    /// User to home: the reply to `PageQuery`.
    PageList(Box<[PageReport]>),
    /// Home to the holder of an in-transfer or retained copy: the copy is current (`keep`) or stale.
    Resolve { keep: bool },
    /// Home to user: drop your retained copy, if you have one.
    Discard,

    // Graceful leave.
    /// Invites the receiver to fetch the page. Ignored if the receiver has no free memory, which for an
    /// urgent offer includes most of its reserve.
    Offer { is_urgent: bool },
    /// To all members: the sender starts no more transactions. Lists the extents the receiver may inherit.
    Leave(Box<Report>),
    /// To the leaving member: all its earlier grants have arrived.
    LeaveAck,
}

/// A step in the propagation of a diff.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum DiffMessage {
    /// Writer to home: apply this diff to all other copies.
    Diff(Diff),
    /// Writer to home: like `Diff`, but it may wait for the diffs of other writers until a `Propagate`.
    EarlyDiff(Diff),
    /// Writer to home: start the early diffs of this extent, whoever has sent them.
    Propagate,
    /// Home to holder: apply the diff, or drop the copy if that is allowed. If the page is crowded, even
    /// a writer should drop it.
    Update { diff: Diff, version: u64, may_drop: bool, is_crowded: bool },
    /// Holder to home: the copy has been patched or dropped.
    UpdateAck { dropped: bool },
    /// Home to writer: all copies have its oldest diff. With `alone`, it is the only sharer left. With
    /// `is_widely_shared`, the page had at least `WIDELY_SHARED_COPIES` copies.
    DiffAck { version: u64, alone: bool, is_widely_shared: bool },
    /// Home to writer: the page of its oldest diff is lost.
    DiffLost,
    /// Sharer to home: send an `InvAck` to the requester on its behalf.
    RelayInvAck { to: MemberNo },
    /// Writer to home, before its `PageList`: this acked diff may be missing from all backups.
    Logged { diff: Diff, version: u64 },
    /// Home to the holder of a retained copy, before `Resolve`: apply this logged diff.
    Replay { diff: Diff, version: u64 },
}

/// Diff messages, each with the position of its page in the extent. Dirty pages are often not adjacent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct DiffBatch {
    items: Vec<(u16, DiffMessage)>,
    /// An upper bound on the encoded size.
    bytes: usize,
}

impl DiffBatch {
    pub(super) fn of(page: PageId, item: DiffMessage) -> Self {
        Self { bytes: item.bytes(), items: vec![(page.offset(), item)] }
    }

    pub fn items(&self) -> &[(u16, DiffMessage)] {
        &self.items
    }

    pub(super) fn into_items(self) -> Vec<(u16, DiffMessage)> {
        self.items
    }

    pub(super) fn has_room_for(&self, item: &DiffMessage) -> bool {
        self.bytes + item.bytes() <= DIFF_BATCH_BYTES_MAX
    }

    pub(super) fn push(&mut self, page: PageId, item: DiffMessage) {
        self.bytes += item.bytes();
        self.items.push((page.offset(), item));
    }
}

impl FromIterator<(u16, DiffMessage)> for DiffBatch {
    fn from_iter<I: IntoIterator<Item = (u16, DiffMessage)>>(items: I) -> Self {
        let items: Vec<_> = items.into_iter().collect();
        Self { bytes: items.iter().map(|(_, item)| item.bytes()).sum(), items }
    }
}

impl DiffMessage {
    /// Returns an upper bound on the encoded size.
    fn bytes(&self) -> usize {
        match self {
            Self::Diff(diff)
            | Self::EarlyDiff(diff)
            | Self::Update { diff, .. }
            | Self::Logged { diff, .. }
            | Self::Replay { diff, .. } => DIFF_HEADER_BYTES + diff.as_bytes().len(),
            _ => DIFF_HEADER_BYTES,
        }
    }
}

/// A request that the home forwards to a holder on behalf of the requester, `to`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ForwardedRequest {
    pub kind: ForwardKind,
    pub to: MemberNo,
    /// The number of invalidation acks that the requester must collect.
    pub acks: u16,
    pub version: u64,
    /// The requester will overwrite the whole page, so a transfer needs no data.
    pub overwrite: bool,
    /// The request is a `GetAhead`, so a shared copy is confirmed through `GrantsSent`.
    pub is_ahead: bool,
    /// The requester is a client, so the holder retains the frame of the copy that it loses.
    pub keeps_fallback: bool,
    /// The requester's page cache waits to write the page, so the holder's turn is not extended. Like any
    /// other field, it must be equal for the requests of adjacent pages to be sent as one run.
    pub is_for_cache: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ForwardKind {
    /// Send the requester a copy and remain a sharer.
    FwdGetShared,
    /// Transfer the page and its ownership to the requester.
    FwdGetExclusive,
    /// Drop the copy and send `InvAck` to the requester.
    Invalidate,
    /// Drop the copy and send `Unblock` to the home.
    Evict,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Grant {
    pub mode: Mode,
    pub data: Data,
    /// The number of invalidation acks to collect before writing.
    pub acks: u16,
    /// Increases with every write grant.
    pub version: u64,
    pub confirm: Confirm,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Data {
    /// No data: the requester's shared copy is current.
    Upgrade,
    /// No data: the page is zero-filled, because it is untouched, or lost and about to be overwritten.
    Zero,
    /// The page data follows the message.
    Carried,
    /// No data: the page is about to be overwritten. The previous owner retains it until the `GrantAck`.
    Omitted,
}

/// The confirmation that the requester sends when a grant is complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Confirm {
    None,
    /// Send `GrantAck` to the previous owner, which then unblocks the home.
    PreviousOwner,
    /// Send `Unblock` to the home.
    Home,
}

/// One chunk of a list of extents.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Report {
    pub extents: Vec<ExtentReport>,
    /// This is the sender's final chunk.
    pub last: bool,
    /// This is the final chunk of a list that was not empty. The receiver cannot tell that from `extents`,
    /// because the driver removes the entries of deleted files.
    pub wants_ack: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ExtentReport {
    pub extent: ExtentId,
    pub home: MemberNo,
    /// Set if the home must rebuild the extent.
    pub doubt: Option<Doubt>,
    /// The sender holds or has requested pages of the extent.
    pub has_pages: bool,
}

/// Why an extent's directory cannot be trusted, or has lost pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Doubt {
    /// The first epoch whose start may have damaged the extent. Members that failed earlier took none of its
    /// pages with them.
    pub since: Epoch,
    /// The directory of an earlier home is missing, so pages without a holder are lost rather than untouched.
    pub lost: bool,
    /// The epoch in which the extent got a new home, or 0.
    pub new_home: Epoch,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct PageReport {
    /// The page's position in its extent.
    pub offset: u16,
    pub held: HeldAs,
    pub version: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum HeldAs {
    Shared,
    Exclusive,
    /// Sent to a new owner that is still a member, but not acked.
    InTransfer,
    /// Inaccessible, and known to have been current until the start of the given epoch.
    Retained(u32),
    /// An inaccessible copy of a kept page.
    Backup,
}

impl ForwardedRequest {
    /// Creates a request that involves no acks and no options.
    pub(super) fn new(kind: ForwardKind, to: MemberNo, version: u64) -> Self {
        Self {
            kind,
            to,
            acks: 0,
            version,
            overwrite: false,
            is_ahead: false,
            keeps_fallback: false,
            is_for_cache: false,
        }
    }
}

impl Report {
    pub fn new(extents: Vec<ExtentReport>, last: bool) -> Self {
        Self { wants_ack: last && !extents.is_empty(), extents, last }
    }
}

impl Doubt {
    pub(super) fn since(since: Epoch) -> Self {
        Self { since, lost: false, new_home: Epoch(0) }
    }

    /// Combines two doubts into one that covers both.
    pub(super) fn merge(a: Option<Self>, b: Option<Self>) -> Option<Self> {
        let (Some(a), Some(b)) = (a, b) else { return a.or(b) };
        Some(Self {
            since: a.since.min(b.since),
            lost: a.lost || b.lost,
            new_home: a.new_home.max(b.new_home),
        })
    }
}

impl Message {
    /// Removes the entries of truncated or deleted segments from a report. Returns whether the whole message
    /// concerns such a segment.
    pub fn strip_obsolete(&mut self, mut is_obsolete: impl FnMut(PageId) -> bool) -> bool {
        match &mut self.body {
            Body::Report(report) | Body::Leave(report) => {
                report.extents.retain(|entry| !is_obsolete(entry.extent.first()));
                false
            }
            // Every query gets a reply, because that is what starts the next rebuild.
            Body::ReportAck | Body::LeaveAck | Body::PageQuery | Body::PageList(_) => false,
            _ => is_obsolete(self.page),
        }
    }

    /// Copies this message for a log. Lists are left out, because they are long and may contain file data.
    pub fn without_lists(&self) -> Self {
        let body = match &self.body {
            Body::Diffs(_) => Body::Diffs(DiffBatch::default()),
            Body::Report(_) => Body::Report(Box::default()),
            Body::Leave(_) => Body::Leave(Box::default()),
            Body::PageList(_) => Body::PageList(Box::default()),
            body => body.clone(),
        };
        Self { body, ..*self }
    }

    /// Returns whether this is a completion ack. These are usually off the critical path and can be deferred.
    pub fn is_deferrable_ack(&self) -> bool {
        matches!(self.body, Body::GrantAck | Body::Unblock)
    }

    /// Returns whether this message is on the critical path of a fault.
    pub fn is_urgent(&self) -> bool {
        matches!(
            self.body,
            Body::Get { .. } | Body::GetLazy | Body::GetAhead { .. } | Body::Forward(_) | Body::Grant(_)
        )
    }

    /// Returns whether this message may be delivered before an earlier deferrable ack for the given run.
    pub fn may_overtake(&self, (first, pages): (PageId, u16)) -> bool {
        self.is_urgent() && self.is_disjoint(first, pages)
    }

    /// Returns whether `next` is the same message for the pages that follow.
    pub fn is_continued_by(&self, next: &Self) -> bool {
        self.epoch == next.epoch
            && self.page.offset_in_extent(self.run.into()) == Some(next.page)
            && !matches!(next.body, Body::Report(_) | Body::Leave(_) | Body::PageList(_))
            && self.body == next.body
    }

    /// Returns whether this message covers no page of the given run.
    pub fn is_disjoint(&self, first: PageId, pages: u16) -> bool {
        let own_end = self.page.index.saturating_add(self.run.into());
        let other_end = first.index.saturating_add(pages.into());
        self.page.segment != first.segment || own_end <= first.index || other_end <= self.page.index
    }
}

impl Body {
    pub fn carries_pages(&self) -> bool {
        matches!(self, Self::Grant(Grant { data: Data::Carried, .. }))
    }

    /// Returns whether this message belongs to the fetch or eviction of its pages.
    pub(super) fn is_part_of_transaction(&self) -> bool {
        matches!(
            self,
            Self::Get { .. }
                | Self::GetLazy
                | Self::GetReplica
                | Self::GetAhead { .. }
                | Self::Declined
                | Self::Forward(_)
                | Self::Grant(_)
                | Self::GrantsSent
                | Self::GrantsReceived
                | Self::InvAck
                | Self::GrantAck
                | Self::Unblock
                | Self::Put
                | Self::Offer { .. }
        )
    }

    /// Returns the maximum run length for this kind of message.
    pub fn run_max(&self) -> u16 {
        match self {
            Self::Diffs(_) => 1,
            _ if self.carries_pages() => CARRIED_PAGES_MAX,
            _ => MESSAGE_PAGES_MAX,
        }
    }
}
