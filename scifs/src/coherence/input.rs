//! The engine's inputs, effects and errors.

use scios::Nanos;
use scios::memory::Diff;
use thiserror::Error;

use super::consistency::Consistency;
use super::ids::{MapperId, Mode, PageId, Token, Wanted};
use super::message::Message;
use super::page_state::IllegalTransition;
use crate::peers::{Epoch, MemberNo, View};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Input {
    /// A mapper needs access. Unless cancelled, results in exactly one `Install` or `Failed` with its token.
    Fault(Fault),
    /// Several faults, whose messages are coalesced.
    Faults(Vec<Fault>),
    /// Fetches pages that may be accessed soon. Nothing reports whether they have arrived.
    ReadAhead(ReadAhead),
    /// Cancels a `Fault`. A full-page overwrite is still answered, because a lost page may already have been
    /// replaced with zeros, but any other page arrives with its contents.
    Cancel { page: PageId, token: Token },
    /// A mapper has written its changes to the frame and reduced its access to `left`.
    ///
    /// Answers `Revoke` and `Downgrade` (a mapper that cannot downgrade releases the page entirely), and is
    /// also sent unsolicited on unmap or process exit. Covers `run` pages within one extent, so that the
    /// resulting messages can be coalesced.
    Released { page: PageId, run: u16, mapper: MapperId, left: Option<Mode> },
    /// The stores to pages that need a twin (`Engine::needs_twin`) since their previous diff. Each diff
    /// results in one `DiffDone`. The driver must submit a mapper's stores before it reports the page as
    /// `Released`.
    Diffs { diffs: Vec<(PageId, Diff)>, token: Token },
    /// Like `Diffs`, but their homes may keep them in order to combine them with those of other writers. The
    /// driver must follow this with `Propagate` in bounded time.
    EarlyDiffs { diffs: Vec<(PageId, Diff)>, token: Token },
    /// Makes the homes start this node's early diffs.
    Propagate,
    /// Answers `Effect::Flush`.
    Flushed { pages: Vec<PageId>, epoch: Epoch },
    /// Downgrades the mapper that writes the page.
    Protect { page: PageId, scope: Protection },
    /// Undoes `Fault::keep` or `Engine::keep`, and frees the page's backup if it has one.
    Unkeep { page: PageId },
    /// Tries to evict a run of unused pages. Results in `Free` for each eviction that succeeds.
    Evict { page: PageId, run: u16 },
    /// A message from a peer. The driver keeps any page data until it has performed the effects.
    Message { from: MemberNo, message: Message },
    /// A timer set by `SetTimer` has expired.
    Timer { page: PageId },
    /// Extends the hold time of a page that this node owns.
    Hold { page: PageId, until: Nanos },
    /// The membership changed.
    View(View),
    /// Starts a graceful leave (see `leave.rs`). No `Fault` may follow.
    Leave,
    /// Cancels a graceful leave. Has no effect after `Close`, until the epoch changes.
    CancelLeave,
    /// Offers `run` pages within one extent to a member that has free memory.
    Offer { page: PageId, run: u16, to: MemberNo, is_urgent: bool },
    /// Ends the handover phase of a graceful leave. Repeated until `Engine::has_handed_over` returns true.
    Close,
    /// Answers `Effect::ContinueRecovery`.
    ContinueRecovery,
    /// Looks up the homes of adopted pages (see `rejoin.rs`). May be repeated.
    Return,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Fault {
    pub page: PageId,
    pub mapper: MapperId,
    pub mode: Mode,
    /// The whole page will be overwritten as soon as it is installed, so it may be granted as zeros.
    pub overwrite: bool,
    /// The number of pages to fetch, including `page`. Clamped to the end of the extent.
    pub run: u16,
    pub token: Token,
    /// How this node treats the pages from now on.
    pub consistency: Consistency,
    /// Once served, keep the page's frame as a backup whenever this node loses its copy.
    pub keep: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ReadAhead {
    pub page: PageId,
    /// The number of pages, including `page`. Clamped to the end of the extent.
    pub run: u16,
    pub mode: Mode,
    /// How this node treats the pages from now on. A lazy page that it already has keeps its credit.
    pub consistency: Consistency,
    pub wanted: Wanted,
}

/// Selects the writers that `Input::Protect` downgrades.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Protection {
    /// Only a writer whose page needs a twin.
    Twinned,
    /// Like `Twinned`, and the page becomes strict.
    Pin,
    /// Any writer.
    All,
}

/// An action for the driver. Effects must be performed in order, before the shard's next input.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Effect {
    /// Send a message. If it carries pages, attach the current contents of their frames.
    Send { to: MemberNo, message: Message },
    /// Ask `member`, possibly this node, to stop deferring its `GrantAck` or `Unblock` for this page, because
    /// a request is waiting for it. Only a hint.
    FlushAcks { member: MemberNo, page: PageId },
    /// Copy the page data from the message being handled into the page's frame.
    Fill { page: PageId },
    /// Give the page a zero-filled frame.
    Zero { page: PageId },
    /// Give the mapper `mode` access and complete the request identified by `token`, if any. For
    /// `MapperId::DIRECT`, the request must access the frame immediately.
    Install { page: PageId, mapper: MapperId, mode: Mode, token: Option<Token> },
    /// Unmap the page from the mapper, write its changes to the frame and answer with `Released`.
    Revoke { page: PageId, mapper: MapperId },
    /// Write-protect the mapping, write its changes to the frame and answer with `Released`.
    Downgrade { page: PageId, mapper: MapperId },
    /// Store the bytes of a diff in the page's frame and twin. Mappers may store to the other bytes
    /// meanwhile.
    Patch { page: PageId, diff: Diff },
    /// A submitted diff has reached all copies of its page, or the page is lost.
    DiffDone { token: Token, lost: bool },
    /// A diff of this node went to so many copies that `Input::EarlyDiffs` would save messages. Only a hint.
    WidelyShared,
    /// Submit all lazy writes of this node, wait until its diffs are done, and answer with `Flushed`.
    Flush { page: PageId, epoch: Epoch },
    /// Free the page's frame.
    Free { page: PageId },
    /// The page will not arrive, so the frame that the driver has reserved for it may be unused.
    Declined { page: PageId },
    /// Fail the request identified by `token`.
    Failed { page: PageId, token: Token, error: PageError },
    /// Deliver `Input::Timer` at time `at`.
    SetTimer { page: PageId, at: Nanos },
    /// Deliver `Input::ContinueRecovery` soon. A rebuild takes time, so do not use a thread that renews
    /// leases or receives messages.
    ContinueRecovery,
    /// The peer violated the protocol and its message was ignored. Log it and close the connection.
    ProtocolViolation { peer: MemberNo, page: PageId, why: Violation },
    /// A view was skipped, so local pages may be stale. Leave the cluster and rejoin as a new member.
    Rejoin,
}

impl Effect {
    /// Returns the page of an effect that concerns exactly one. A `Send` may cover several.
    pub fn page_mut(&mut self) -> Option<&mut PageId> {
        match self {
            Self::FlushAcks { page, .. }
            | Self::Fill { page }
            | Self::Zero { page }
            | Self::Install { page, .. }
            | Self::Revoke { page, .. }
            | Self::Downgrade { page, .. }
            | Self::Patch { page, .. }
            | Self::Flush { page, .. }
            | Self::Free { page }
            | Self::Declined { page }
            | Self::Failed { page, .. }
            | Self::SetTimer { page, .. }
            | Self::ProtocolViolation { page, .. } => Some(page),
            Self::Send { .. }
            | Self::DiffDone { .. }
            | Self::WidelyShared
            | Self::ContinueRecovery
            | Self::Rejoin => None,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Error)]
pub enum PageError {
    #[error("page unavailable: all nodes that held it failed; let them rejoin, or overwrite the whole page")]
    Lost,
    #[error("too many requests are waiting for this page; retry")]
    Busy,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum Violation {
    #[error(transparent)]
    State(#[from] IllegalTransition),
    #[error("message does not match the page's home or registrar")]
    NotHome,
    #[error("unsolicited message")]
    Unsolicited,
    #[error("page run is empty, too long or crosses an extent boundary")]
    BadRun,
    #[error("too many messages from a future epoch")]
    TooManyFutureMessages,
}

impl std::hash::Hash for Violation {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        std::mem::discriminant(self).hash(state);
    }
}
