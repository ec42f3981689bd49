//! Deliberate protocol bugs for mutation testing of the model checker. Compiled only with the `mutations`
//! feature, which only tests enable.

use super::copyset::CopySet;
use super::ids::Mode;
use super::message::ForwardKind;
use super::page_state::PageState;
use super::protocol::{GetRequest, Holders, Plan, Source};

/// A bug that breaks one assumption of the correctness argument in `PROTOCOL.md`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Mutation {
    /// A grant without data is accepted although the overwrite was cancelled.
    DiscardOmittedData,
    /// A sharer acks an invalidation but keeps its copy.
    AckAndKeep,
    /// The requester writes without waiting for invalidation acks.
    WriteBeforeAcks,
    /// The requester waits for one ack too few.
    OneAckLess,
    /// An ack that arrives before the grant is not counted.
    LoseEarlyAck,
    /// The home omits a new reader from the copyset.
    ForgetReader,
    /// The home omits the supplier of a shared copy from the copyset.
    ForgetSupplier,
    /// The home fails to invalidate one sharer.
    SkipInvalidation,
    /// The home drops a request for a blocked entry.
    DropQueued,
    /// The home starts the next transaction without waiting for `Unblock`.
    DontWaitForUnblock,
    /// The requester does not confirm a grant.
    DontConfirm,
    /// The previous owner does not send `Unblock` after the `GrantAck`.
    SkipUnblock,
    /// The owner keeps write access after sharing the page.
    WriteAfterSharing,
    /// A forwarded request is executed while a process still maps the page.
    DontWaitForMappers,
    /// A sharer with a pending upgrade ignores an invalidation.
    KeepCopyInUpgrade,
    /// The home grants write access without data to a requester that has no copy.
    UpgradeWithoutCopy,
    /// Two writers get the same version.
    ReuseVersion,
    /// An eviction drops the last copy of a page.
    EvictLastCopy,
    /// The primary sharer's copy is evicted while the other copies may still be in flight.
    EvictPrimaryCopy,
    /// A home that is not the primary sharer grants a copy without waiting for `Unblock`.
    AssumeGrantDelivered,
    /// Messages from a stale epoch are accepted.
    AcceptOldEpoch,
    /// An epoch change discards the retained copy of an unacked transfer.
    DropInTransferAtAbort,
    /// The retained copy is restored although the failed recipient may have modified the page.
    RestoreStaleCopy,
    /// A survivor doesn't report its shared copies.
    HideShared,
    /// A home serves requests before every survivor has reported.
    ServeBeforeReports,
    /// Outstanding requests are not reissued in the new epoch.
    DontReissueRequests,
    /// A page whose holders have all failed reads as zeros.
    LostReadsAsZeros,
    /// The extents of a failed home are not marked lost.
    DontMarkExtentLost,
    /// A second epoch change discards an unacked `Resolve` that told a member to keep its copy.
    ForgetResolution,
    /// The registrar assigns a new home on every lookup.
    ForgetRegistration,
    /// A leaving home keeps granting pages after `Close`.
    GrantAfterClose,
    /// A member leaves without waiting for `LeaveAck`.
    DontWaitForLeaveAck,
    /// A leaving home does not report which extents have lost pages.
    HideLostWhenLeaving,
    /// A member leaves with the only copy of a page.
    LeaveWithLastCopy,
    /// Extents inherited from a graceful leave are not marked lost when a member fails before reporting.
    DontMarkInheritedLost,
    /// The registrar does not have the anchors record a new extent.
    SkipAnchors,
    /// A member does not report the extent of a request that an epoch change aborted.
    IgnoreAbortedRequest,
    /// The home does not rebuild the extent of an open transaction.
    IgnoreOpenTransaction,
    /// The home does not rebuild the extents that a failed member used.
    IgnoreFailedUser,
    /// The retained copies of a page are discarded although it is still lost.
    DiscardInDoubt,
    /// A retained copy is restored although the page has been written since.
    RestoreOverwritten,
    /// The oldest of several retained copies is restored.
    RestoreOldest,
    /// Lost pages are decided while a member that may hold them is still absent.
    DontWaitForAbsent,
    /// A rejoining home does not report failures that it knew of or missed.
    ForgetEarlierFailures,
    /// A member that fails before it has become a registrar remains the home of its extents.
    KeepFailedNewcomerAsHome,
    /// A member counts as returned before it knows where to offer its pages.
    ReturnBeforeLookups,
    /// A member leaves gracefully with a retained copy.
    LeaveWithRetainedCopy,
    /// A holder acks an update without applying it.
    AckWithoutPatch,
    /// The home acks a diff before the other holders have it.
    AckDiffEarly,
    /// Holders may drop their copies although the writer has none.
    DropLastCopyOnUpdate,
    /// An update overwrites bytes of the holder's own unacked diff.
    OverwriteOwnDiff,
    /// A queued request is served before a diff.
    QueueDiffsLast,
    /// A sharer with unacked diffs sends its `InvAck` directly to the requester.
    DontRelayInvAck,
    /// A strict page leaves the node before its lazy writes are flushed.
    ShareWithoutFlush,
    /// Unacked diffs are not sent again in a new epoch.
    DontResendDiffs,
    /// The diffs of a page are sent again in the wrong order.
    ResendDiffsInReverse,
    /// A rebuild keeps copies that may differ in the diffs of a failed writer.
    KeepDivergentCopies,
    /// The home forgets that the holders dropped a page in favour of a writer that then failed.
    ForgetUpdateWriter,
    /// One update combines diffs that change the same byte.
    CombineOverlappingDiffs,
    /// All writers of a combined update may drop their copies.
    DropKeeperOnUpdate,
    /// A sharer supplies a copy while a mapper still writes it through a twin.
    ShareUnsubmittedStores,
    /// A new owner with unacked diffs writes without a twin.
    OwnerSkipsTwin,
    /// A mapper writes a shared copy of a page that never had a writer.
    WriteUntouchedCopy,
    /// An update is applied to the frame while the page cache has its own copy.
    PatchBehindPageCache,
    /// A flush that began in an earlier epoch lets a strict page leave.
    AcceptStaleFlush,
    /// The extent of a diff that is sent again is not rebuilt.
    DontDoubtDiffs,
    /// A leaving home serves no diffs after `Close`.
    StallDiffsAfterClose,
    /// A late `DiffAck` lowers the version of a copy that was granted after it.
    RegressVersion,
    /// A transferred page is not marked as containing its supplier's unacked diffs.
    TransferHidesDiffs,
    /// A copy of a copy is not marked as containing a third node's unacked diffs.
    CopyHidesDiffs,
    /// The frame of a kept page is freed when its copy is invalidated.
    FreeKeptFrame,
    /// A rebuild discards the backups of a page that has a holder.
    DiscardBackup,
    /// `Unkeep` frees a backup that the home may still restore.
    UnkeepOfferedBackup,
    /// An extent is restored from backups although it has no complete replica.
    RecoverWithoutReplica,
    /// The copy of an expelled member is restored after the page has rolled back.
    UndoRollback,
    /// A writer forgets a diff that was acked after its copy became a backup.
    DontLogDiffs,
    /// A logged diff is applied to a backup that is newer.
    ReplayOldDiffs,
    /// A client takes the only copy of a page, and no contributor retains its frame.
    KeepNoFallback,
    /// A page rolls back to its fallback, although a contributor that has failed may have written it since.
    FallBackPastContributor,
    /// A home leaves although only a client has one of its pages.
    LeavePageToClient,
    /// A member leaves with the fallback of a page that is homed elsewhere.
    LeaveWithFallback,
    /// A fault that has joined a tentative request is not sent anew when the home declines that.
    DontRepeatDeclined,
    /// A run is handled at once although the directory entries of its pages differ.
    CombineUnlikeEntries,
    /// A run is handled at once although this node's copies of its pages differ.
    CombineUnlikeCopies,
}

impl Mutation {
    pub const ALL: [Self; 47] = [
        Self::DiscardOmittedData,
        Self::AckAndKeep,
        Self::WriteBeforeAcks,
        Self::OneAckLess,
        Self::LoseEarlyAck,
        Self::ForgetReader,
        Self::ForgetSupplier,
        Self::SkipInvalidation,
        Self::DropQueued,
        Self::DontWaitForUnblock,
        Self::DontConfirm,
        Self::SkipUnblock,
        Self::WriteAfterSharing,
        Self::DontWaitForMappers,
        Self::KeepCopyInUpgrade,
        Self::UpgradeWithoutCopy,
        Self::ReuseVersion,
        Self::EvictLastCopy,
        Self::EvictPrimaryCopy,
        Self::AssumeGrantDelivered,
        Self::AcceptOldEpoch,
        Self::DropInTransferAtAbort,
        Self::RestoreStaleCopy,
        Self::HideShared,
        Self::ServeBeforeReports,
        Self::DontReissueRequests,
        Self::LostReadsAsZeros,
        Self::DontMarkExtentLost,
        Self::ForgetResolution,
        Self::ForgetRegistration,
        Self::GrantAfterClose,
        Self::DontWaitForLeaveAck,
        Self::HideLostWhenLeaving,
        Self::LeaveWithLastCopy,
        Self::DontMarkInheritedLost,
        Self::SkipAnchors,
        Self::IgnoreAbortedRequest,
        Self::IgnoreOpenTransaction,
        Self::IgnoreFailedUser,
        Self::DiscardInDoubt,
        Self::RestoreOverwritten,
        Self::RestoreOldest,
        Self::DontWaitForAbsent,
        Self::ForgetEarlierFailures,
        Self::KeepFailedNewcomerAsHome,
        Self::ReturnBeforeLookups,
        Self::LeaveWithRetainedCopy,
    ];

    /// The mutations that only affect lazy pages.
    pub const LAZY: [Self; 23] = [
        Self::AckWithoutPatch,
        Self::AckDiffEarly,
        Self::DropLastCopyOnUpdate,
        Self::OverwriteOwnDiff,
        Self::QueueDiffsLast,
        Self::DontRelayInvAck,
        Self::ShareWithoutFlush,
        Self::DontResendDiffs,
        Self::ResendDiffsInReverse,
        Self::KeepDivergentCopies,
        Self::ForgetUpdateWriter,
        Self::CombineOverlappingDiffs,
        Self::DropKeeperOnUpdate,
        Self::ShareUnsubmittedStores,
        Self::OwnerSkipsTwin,
        Self::WriteUntouchedCopy,
        Self::PatchBehindPageCache,
        Self::AcceptStaleFlush,
        Self::DontDoubtDiffs,
        Self::StallDiffsAfterClose,
        Self::RegressVersion,
        Self::TransferHidesDiffs,
        Self::CopyHidesDiffs,
    ];

    /// The mutations that only affect kept pages.
    pub const REPLICAS: [Self; 11] = [
        Self::FreeKeptFrame,
        Self::DiscardBackup,
        Self::UnkeepOfferedBackup,
        Self::RecoverWithoutReplica,
        Self::UndoRollback,
        Self::DontLogDiffs,
        Self::ReplayOldDiffs,
        Self::KeepNoFallback,
        Self::FallBackPastContributor,
        Self::LeavePageToClient,
        Self::LeaveWithFallback,
    ];

    /// The mutations that only affect readahead and runs of pages.
    pub const RUNS: [Self; 3] =
        [Self::DontRepeatDeclined, Self::CombineUnlikeEntries, Self::CombineUnlikeCopies];

    /// Applies the mutations that affect the home's plan.
    pub(super) fn mutate_plan(self, mut plan: Plan, request: GetRequest) -> Plan {
        match self {
            Self::ForgetReader if request.mode == Mode::Read => {
                if let Holders::Shared(set) = &mut plan.after
                    && set.len() > 1
                {
                    set.remove(request.requester);
                }
            }
            Self::ForgetSupplier => {
                if let (Mode::Read, Source::From(_)) = (request.mode, plan.source) {
                    plan.after = Holders::Shared(CopySet::one(request.requester));
                }
            }
            Self::SkipInvalidation => {
                if let Some(first) = plan.invalidate.first() {
                    plan.invalidate.remove(first);
                }
            }
            Self::UpgradeWithoutCopy if request.mode == Mode::Write => {
                if let Source::From(supplier) = plan.source {
                    plan.invalidate.insert(supplier);
                    plan.source = Source::Zero;
                }
            }
            _ => {}
        }
        plan
    }

    /// Returns whether the holder skips the state transition for a forwarded request.
    pub(super) fn skips_transition(self, state: PageState, kind: ForwardKind) -> bool {
        match self {
            Self::AckAndKeep => kind == ForwardKind::Invalidate,
            Self::WriteAfterSharing => kind == ForwardKind::FwdGetShared,
            Self::KeepCopyInUpgrade => kind == ForwardKind::Invalidate && state == PageState::UpgradePending,
            _ => false,
        }
    }
}
