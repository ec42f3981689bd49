//! Deliberate protocol bugs that the simulator must detect. Compiled only with the test-only `mutations`
//! feature.

/// Each mutation violates one rule that the correctness argument in `PROTOCOL.md` relies on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Mutation {
    /// Processes messages from earlier epochs.
    AcceptOldEpoch,
    /// Spends a notification on a waiter that is still checking the value.
    WakeWhileChecking,
    /// Lets a waiter sleep although a notification raced with its check.
    SleepThroughNotify,
    /// Accepts a value check that predates the latest `Enqueued`.
    AcceptStaleCheck,
    /// Completes a cancelled wait without telling the queue owner.
    SkipDequeue,
    /// Forgets a notification before its wake-ups are acknowledged.
    ForgetUnackedNotify,
    /// Treats a retried notification as a new one.
    IgnoreRetryFlag,
    /// Keeps the wait queues across an epoch change.
    KeepQueues,
    /// Serves requests before all members have reported.
    ServeBeforeReports,
    /// Omits released barrier rounds from recovery reports.
    OmitReleases,
    /// Reports sleeping waiters as still checking.
    OmitSleepState,
    /// Omits waiters from recovery reports.
    OmitWaiters,
    /// Does not tell waiters which participants are queued with them.
    SkipIntroductions,
    /// Does not break the rounds that had participants on a failed node.
    IgnoreFailedNodes,
    /// Keeps depending on a participant that has left.
    IgnoreLeave,
    /// Enqueues arrivals before all nodes have acknowledged a death.
    AdmitDuringBreak,
    /// Enqueues the reported waiters before it processes the resent departures.
    RecoverDeparturesLast,
    /// Drops the error of a party whose release won the race against a break.
    ForgetBreakOnRelease,
    /// Reports arrivals to a parent that may not know of the tree yet.
    ArriveBeforePlanted,
    /// Returns arrivals to the queue although the dissolved tree has released their round.
    DissolveWithoutRelease,
    /// Forgets a dissolved tree before all its nodes know how many rounds it has released.
    ForgetTreeEarly,
}

impl Mutation {
    /// The mutations of waits, notifications and releases.
    pub const WAITS: [Self; 12] = [
        Self::AcceptOldEpoch,
        Self::WakeWhileChecking,
        Self::SleepThroughNotify,
        Self::AcceptStaleCheck,
        Self::SkipDequeue,
        Self::ForgetUnackedNotify,
        Self::IgnoreRetryFlag,
        Self::KeepQueues,
        Self::ServeBeforeReports,
        Self::OmitReleases,
        Self::OmitSleepState,
        Self::OmitWaiters,
    ];

    /// The mutations of how barriers break.
    pub const BREAKS: [Self; 6] = [
        Self::SkipIntroductions,
        Self::IgnoreFailedNodes,
        Self::IgnoreLeave,
        Self::AdmitDuringBreak,
        Self::RecoverDeparturesLast,
        Self::ForgetBreakOnRelease,
    ];

    /// The mutations of barrier trees.
    pub const TREES: [Self; 3] =
        [Self::ArriveBeforePlanted, Self::DissolveWithoutRelease, Self::ForgetTreeEarly];
}
