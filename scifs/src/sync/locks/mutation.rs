//! Deliberate protocol bugs that the simulator must detect. Compiled only with the test-only `mutations`
//! feature.

/// Each mutation violates one rule that the correctness argument in `PROTOCOL.md` relies on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Mutation {
    /// Processes messages from earlier epochs.
    AcceptOldEpoch,
    /// Migrates a table again before its last transfer is acknowledged.
    TransferBeforeAck,
    /// Lets operations overtake those still routed through the previous manager.
    DontDefer,
    /// Drops operations that reach the previous manager after a transfer.
    LoseStragglers,
    /// Omits the waiters from a transferred table.
    TransferWithoutWaiters,
    /// Omits the locks of third nodes from a transferred table.
    TransferWithoutHolders,
    /// Uses a local table while an earlier local operation is still in flight.
    ReorderLocalOps,
    /// Sends a downgrade while an overlapping acquire of the same owner is in flight.
    RaceDowngrade,
    /// Ignores the FIFO order.
    Overtake,
    /// Ignores `Cancel` operations.
    IgnoreCancel,
    /// Keeps an unlocked range in the client's record until the reply arrives.
    HoldUntilAnswered,
    /// Omits one lock from a recovery report.
    OmitOneLock,
    /// Serves requests before all members have reported.
    ServeBeforeReports,
    /// Uses a local table that recovery is still rebuilding.
    UseHalfRebuilt,
    /// Does not resend pending operations after an epoch change.
    SkipResend,
    /// Does not check for a deadlock when a request blocks.
    SkipDeadlockCheck,
    /// Aborts a request after a single detector pass.
    AbortAfterOnePass,
    /// Starts the next search before the aborted request has failed.
    DontWaitForVictim,
    /// Tells a process of its grant although the node has no lease.
    GrantWithoutLease,
    /// Passes on a revoked lock while its former holder may still write.
    DontSuspend,
}

impl Mutation {
    pub const ALL: [Self; 20] = [
        Self::AcceptOldEpoch,
        Self::TransferBeforeAck,
        Self::DontDefer,
        Self::LoseStragglers,
        Self::TransferWithoutWaiters,
        Self::TransferWithoutHolders,
        Self::ReorderLocalOps,
        Self::RaceDowngrade,
        Self::Overtake,
        Self::IgnoreCancel,
        Self::HoldUntilAnswered,
        Self::OmitOneLock,
        Self::ServeBeforeReports,
        Self::UseHalfRebuilt,
        Self::SkipResend,
        Self::SkipDeadlockCheck,
        Self::AbortAfterOnePass,
        Self::DontWaitForVictim,
        Self::GrantWithoutLease,
        Self::DontSuspend,
    ];
}
