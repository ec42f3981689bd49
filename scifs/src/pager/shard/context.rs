//! Hands out the parts, handlers and operations of a locked shard.

use super::ShardContext;
use super::direct::DirectAccesses;
use super::frames::FrameHandler;
use super::inactive::InactivePages;
use super::invariants::InvariantCheck;
use super::lifecycle::ShardLifecycle;
use super::messages::{MessageHandler, Receiver};
use super::page_cache::{CacheRequests, PageCacheHandler};
use super::page_states::PageStates;
use super::processes::{ProcessHandler, ProcessRequests};
use super::revocations::Revocations;
use super::snapshot::SnapshotHandler;
use super::spill::SpillHandler;
use super::transfers::{Requester, Sender, Transfers};
use super::turns::TurnHandler;
use super::twins::{Diffs, TwinHandler};
use super::violations::ViolationHandler;
use super::writes::WriteTracker;
use crate::coherence::Engine;

/// Parts.
impl ShardContext<'_> {
    pub(crate) fn engine(&self) -> Option<&Engine> {
        self.shard.pages.engine()
    }

    pub(crate) fn pages(&self) -> &PageStates {
        &self.shard.pages
    }

    pub(crate) fn revocations(&mut self) -> &mut Revocations {
        &mut self.shard.revocations
    }

    pub(crate) fn inactive(&mut self) -> &mut InactivePages {
        &mut self.shard.inactive
    }
}

/// Handlers.
impl<'a> ShardContext<'a> {
    pub(crate) fn frames(&mut self) -> FrameHandler<'_, 'a> {
        FrameHandler::of(self)
    }

    pub(super) fn invariants(&mut self) -> InvariantCheck<'_, 'a> {
        InvariantCheck::of(self)
    }

    pub(crate) fn messages(&mut self) -> MessageHandler<'_, 'a> {
        MessageHandler::of(self)
    }

    pub(crate) fn page_cache(&mut self) -> PageCacheHandler<'_, 'a> {
        PageCacheHandler::of(self)
    }

    pub(super) fn processes(&mut self) -> ProcessHandler<'_, 'a> {
        ProcessHandler::of(self)
    }

    pub(crate) fn snapshot(&mut self) -> SnapshotHandler<'_, 'a> {
        SnapshotHandler::of(self)
    }

    pub(crate) fn spill(&mut self) -> SpillHandler<'_, 'a> {
        SpillHandler::of(self)
    }

    pub(super) fn turns(&mut self) -> TurnHandler<'_, 'a> {
        TurnHandler::of(self)
    }

    pub(crate) fn twins(&mut self) -> TwinHandler<'_, 'a> {
        TwinHandler::of(self)
    }

    pub(super) fn violations(&mut self) -> ViolationHandler<'_, 'a> {
        ViolationHandler::of(self)
    }
}

/// Operations.
impl<'a> ShardContext<'a> {
    pub(crate) fn cache_requests(&mut self) -> CacheRequests<'_, 'a> {
        CacheRequests::of(self)
    }

    pub(crate) fn diffs(&mut self) -> Diffs<'_, 'a> {
        Diffs::of(self)
    }

    pub(crate) fn direct(&mut self) -> DirectAccesses<'_, 'a> {
        DirectAccesses::of(self)
    }

    pub(crate) fn lifecycle(&mut self) -> ShardLifecycle<'_, 'a> {
        ShardLifecycle::of(self)
    }

    pub(crate) fn process_requests(&mut self) -> ProcessRequests<'_, 'a> {
        ProcessRequests::of(self)
    }

    pub(crate) fn receiver(&mut self) -> Receiver<'_, 'a> {
        Receiver::of(self)
    }

    pub(super) fn requester(&mut self) -> Requester<'_, 'a> {
        Requester::of(self)
    }

    pub(super) fn sender(&mut self) -> Sender<'_, 'a> {
        Sender::of(self)
    }

    pub(crate) fn transfers(&mut self) -> Transfers<'_, 'a> {
        Transfers::of(self)
    }

    pub(crate) fn writes(&mut self) -> WriteTracker<'_, 'a> {
        WriteTracker::of(self)
    }
}
