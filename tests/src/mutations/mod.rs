//! Mutation testing of the model checker: protocols with one injected bug each, and scopes that expose them.

mod protocols;

use std::sync::Arc;

use scifs::coherence::Mutation;
use scifs::replication;

use crate::model::explore::{Counterexample, explore};
use crate::model::scopes::{
    bumping, cancelling, cold, crash_and_restart, crash_only, crashing, crowded, evicting, expelling,
    failure_free, leaving, leaving_and_crashing, mixed_epochs, overwriting, slow_mappers, threads_on,
    two_epoch_changes, with_hold_time, writing,
};
use crate::model::violation::Violation;
use crate::model::world::Scope;
use crate::model::{programs, readahead, replicated};
use protocols::{IgnoreLocalConflicts, ShareWithoutDowngrade};

/// A scope whose engines have one injected bug.
#[derive(Debug)]
pub struct Mutant {
    pub name: String,
    pub scope: Scope,
}

/// Enough states to detect every mutation.
const STATES_MAX: usize = 2_000_000;

impl Mutant {
    pub fn all() -> Vec<Self> {
        let mutations =
            Mutation::ALL.into_iter().chain(Mutation::LAZY).chain(Mutation::REPLICAS).chain(Mutation::RUNS);
        let engine_mutants = mutations.map(|mutation| Self {
            name: format!("{mutation:?}"),
            scope: scope(mutation).with_mutation(mutation),
        });
        let protocol_mutants = [
            Self {
                name: "IgnoreLocalConflicts".into(),
                scope: slow_mappers(2, 2).with_protocol(Arc::new(IgnoreLocalConflicts)),
            },
            Self {
                name: "ShareWithoutDowngrade".into(),
                scope: slow_mappers(2, 2).with_protocol(Arc::new(ShareWithoutDowngrade)),
            },
        ];
        let replication_mutants = [
            (replication::Mutation::FlushWithoutRelease, replicated::lazy_writer(&[0, 1])),
            (replication::Mutation::CompleteWithoutFetch, replicated::one_writer(&[1, 2]).retiring()),
        ];
        let replication_mutants = replication_mutants.map(|(mutation, mut scope)| {
            scope.replication.mutation = Some(mutation);
            Self { name: format!("{mutation:?}"), scope: crashing(scope, &[2]) }
        });
        engine_mutants.chain(protocol_mutants).chain(replication_mutants).collect()
    }

    /// Runs the model checker. Returns `None` if the bug goes undetected within the state limit.
    pub fn check(&self) -> Option<Box<Counterexample>> {
        explore(&self.scope, STATES_MAX)
            .err()
            .filter(|error| !matches!(error.violation, Violation::StateLimit(_)))
    }
}

/// Returns a small scope that exposes a mutation.
fn scope(mutation: Mutation) -> Scope {
    use Mutation as M;
    let home_fails = |scope| Scope { may_fail: vec![0], ..scope };
    let non_home_fails = |scope| Scope { may_fail: vec![2], ..scope };
    match mutation {
        M::AckAndKeep | M::WriteBeforeAcks | M::OneAckLess | M::LoseEarlyAck => failure_free(3, 1, 2),
        M::ForgetReader | M::ForgetSupplier | M::SkipInvalidation | M::DropQueued => failure_free(3, 1, 2),
        M::DontWaitForUnblock | M::DontConfirm | M::SkipUnblock | M::WriteAfterSharing => {
            failure_free(3, 1, 2)
        }
        M::KeepCopyInUpgrade | M::UpgradeWithoutCopy | M::ReuseVersion => failure_free(3, 1, 2),
        M::DiscardOmittedData => cancelling(failure_free(3, 1, 1)),
        M::DontWaitForMappers => slow_mappers(2, 2),
        M::EvictLastCopy => evicting(failure_free(2, 1, 2), 2),
        M::EvictPrimaryCopy => evicting(two_epoch_changes(3, 1, 1), 1),
        M::AssumeGrantDelivered => non_home_fails(evicting(crash_only(3, 1, 1), 1)),
        M::AcceptOldEpoch => mixed_epochs(crash_and_restart(3, 1, 1)),
        M::DropInTransferAtAbort | M::HideShared => crash_and_restart(3, 1, 1),
        M::ServeBeforeReports | M::DontReissueRequests => crash_and_restart(3, 1, 1),
        M::RestoreStaleCopy | M::LostReadsAsZeros => non_home_fails(crash_only(3, 1, 1)),
        M::DontMarkExtentLost => home_fails(crash_only(3, 1, 1)),
        M::ForgetResolution => non_home_fails(writers(two_epoch_changes(3, 1, 1), &[1, 2])),
        M::ForgetRegistration => cold(failure_free(3, 1, 1)),
        M::GrantAfterClose | M::DontWaitForLeaveAck => home_fails(leaving(failure_free(3, 1, 1))),
        M::LeaveWithLastCopy => leaving(failure_free(3, 1, 1)),
        M::HideLostWhenLeaving | M::DontMarkInheritedLost => writers(leaving(crash_only(3, 1, 1)), &[2]),
        M::SkipAnchors => cold(crash_only(3, 1, 1)),
        M::IgnoreAbortedRequest => bumping(failure_free(3, 1, 1)),
        M::IgnoreOpenTransaction => writers(bumping(failure_free(3, 1, 1)), &[1, 2]),
        M::IgnoreFailedUser => non_home_fails(crash_only(3, 1, 1)),
        M::DontWaitForAbsent | M::ReturnBeforeLookups => non_home_fails(writers(one_expulsion(), &[2])),
        M::DiscardInDoubt | M::RestoreOldest => non_home_fails(writers(one_expulsion(), &[1, 2])),
        M::RestoreOverwritten => expulsion_and_crash(&[1, 2]),
        M::ForgetEarlierFailures => writers(expulsion_and_crash(&[0, 2]), &[2]),
        M::KeepFailedNewcomerAsHome => second_expulsion_while_joining(),
        M::LeaveWithRetainedCopy => expulsion_and_leave(&[0, 2]),
        M::AckWithoutPatch | M::AckDiffEarly => programs::concurrent_writers(),
        M::CombineOverlappingDiffs => programs::racing_writers().sending_early(),
        M::DropKeeperOnUpdate => crowded(programs::reduction()),
        M::OverwriteOwnDiff => programs::racing_writers(),
        M::DropLastCopyOnUpdate | M::PatchBehindPageCache => {
            Scope { background: 1, ..programs::page_cache_writer() }
        }
        M::QueueDiffsLast | M::DontRelayInvAck => programs::crossed_pins(),
        M::ShareWithoutFlush => programs::lock_chain(),
        M::ShareUnsubmittedStores => programs::restoring_store(),
        M::WriteUntouchedCopy => Scope { evictions: 1, ..programs::untouched_copy() },
        M::DontResendDiffs => crashing(programs::concurrent_writers(), &[0]),
        M::ResendDiffsInReverse => crashing(programs::restoring_store(), &[2]),
        M::OwnerSkipsTwin => bumping(programs::direct_and_lazy_store()),
        M::AcceptStaleFlush => bumping(programs::flag()),
        M::DontDoubtDiffs => bumping(programs::refetching_writer()),
        M::KeepDivergentCopies => crashing(programs::lock_chain(), &[1]),
        M::ForgetUpdateWriter => crashing(programs::concurrent_writers(), &[1]),
        M::TransferHidesDiffs => crashing(programs::supplying_writer(), &[1]),
        M::CopyHidesDiffs => Scope { evictions: 1, ..crashing(programs::copy_of_a_copy(), &[2]) },
        M::StallDiffsAfterClose => home_fails(leaving(programs::flag())),
        M::RegressVersion => Scope { may_fail: vec![1], ..expelling(programs::pinning_writer(), 1) },
        M::FreeKeptFrame => crashing(replicated::one_writer(&[0, 1]), &[2]),
        M::DiscardBackup => bumping(crashing(replicated::one_writer(&[0, 1]).with_flushes(0), &[2])),
        M::UnkeepOfferedBackup => crashing(replicated::two_writers(&[0, 2]), &[2]),
        M::RecoverWithoutReplica => {
            Scope { crashes: 2, ..crashing(replicated::one_writer(&[1, 2]), &[1, 2]) }
        }
        M::UndoRollback => non_home_fails(expelling(replicated::first_write(&[0, 1]).with_flushes(0), 1)),
        M::DontLogDiffs => crashing(replicated::invalidated_writer(&[0, 2]), &[0]),
        M::ReplayOldDiffs => crashing(replicated::overwritten_diff(&[0, 2]), &[2]),
        M::KeepNoFallback => crashing(replicated::client_writes(), &[2]),
        M::FallBackPastContributor => crashing(replicated::client_and_contributor_write(), &[1]),
        M::LeavePageToClient => leaving_and_crashing(replicated::client_keeps_a_page(), 0, 2),
        M::LeaveWithFallback => leaving_and_crashing(replicated::client_keeps_a_page(), 1, 2),
        M::DontRepeatDeclined => readahead::declined_page(),
        M::CombineUnlikeEntries => readahead::declined_page(),
        M::CombineUnlikeCopies => readahead::partly_shared_run(),
    }
}

fn writers(scope: Scope, nodes: &[usize]) -> Scope {
    writing(threads_on(scope, nodes))
}

fn one_expulsion() -> Scope {
    expelling(failure_free(3, 1, 1), 1)
}

/// Creates a scope with two expulsions among two nodes. Like the other scopes with two failures, it has no
/// reads, which keeps it small. The simulator adds them.
fn two_expulsions(nodes: &[usize]) -> Scope {
    Scope { may_fail: nodes.to_vec(), ..writers(expelling(failure_free(3, 1, 1), 2), nodes) }
}

/// Creates a scope in which a node can become a home while it rejoins, and then be expelled again.
fn second_expulsion_while_joining() -> Scope {
    Scope { ops_after_rejoin: 1, ..cold(two_expulsions(&[2])) }
}

/// Creates a scope in which one of two nodes crashes while the other is expelled.
fn expulsion_and_crash(nodes: &[usize]) -> Scope {
    let scope = writers(overwriting(expelling(crash_only(3, 1, 1), 1)), &[1, 2]);
    Scope { may_fail: nodes.to_vec(), ..scope }
}

/// Creates a scope in which one of two nodes leaves while the other is expelled.
fn expulsion_and_leave(nodes: &[usize]) -> Scope {
    Scope { may_fail: nodes.to_vec(), ..writers(leaving(one_expulsion()), nodes) }
}

/// Returns the scopes in which the unmodified engine must pass.
pub fn unmodified_scopes() -> Vec<(&'static str, Scope)> {
    vec![
        ("3 nodes, 1 page, 2 operations", failure_free(3, 1, 2)),
        ("a page cache and processes, slow mappers", slow_mappers(2, 2)),
        ("hold times", with_hold_time(3, 1, 2)),
        ("evictions", evicting(failure_free(3, 1, 2), 2)),
        ("evictions and a crash", evicting(crash_and_restart(3, 1, 1), 1)),
        ("unknown homes", cold(failure_free(3, 2, 1))),
        ("unknown homes and a crash", cold(crash_and_restart(3, 1, 1))),
        ("two epoch changes", two_epoch_changes(3, 1, 1)),
        ("messages across epochs", mixed_epochs(crash_and_restart(3, 1, 1))),
        ("a leave", leaving(failure_free(3, 1, 2))),
        ("unknown homes and a leave", leaving(cold(failure_free(3, 1, 1)))),
        ("slow mappers and a leave", leaving(slow_mappers(2, 1))),
        ("evictions and a leave", leaving(evicting(failure_free(3, 1, 2), 1))),
        ("evictions, a leave and a crash", leaving(evicting(crash_only(3, 1, 1), 1))),
        ("a leave and a crash", leaving(crash_only(3, 1, 1))),
        ("whole pages overwritten, or not after all", cancelling(failure_free(3, 1, 2))),
        ("cancelled overwrites, and a new epoch", cancelling(bumping(failure_free(3, 1, 1)))),
        ("whole pages overwritten, and a crash", overwriting(crash_and_restart(3, 1, 1))),
    ]
}

/// Returns more scopes in which the unmodified engine must pass, in all of which a node is expelled.
pub fn expulsion_scopes() -> Vec<(&'static str, Scope)> {
    vec![
        ("an expulsion", overwriting(one_expulsion())),
        ("unknown homes and an expulsion", cold(one_expulsion())),
        ("slow mappers and an expulsion", Scope { may_fail: vec![0], ..expelling(slow_mappers(2, 1), 1) }),
        ("an access after rejoining", threads_on(Scope { ops_after_rejoin: 1, ..one_expulsion() }, &[1, 2])),
        ("a rejoining home is expelled again", second_expulsion_while_joining()),
        ("two holders are expelled", two_expulsions(&[1, 2])),
        ("the home and a holder are expelled", two_expulsions(&[0, 2])),
        ("one holder is expelled and another crashes", expulsion_and_crash(&[1, 2])),
        ("of the home and a holder, one is expelled and one crashes", expulsion_and_crash(&[0, 2])),
        ("one holder is expelled and another leaves", expulsion_and_leave(&[1, 2])),
        ("of the home and a holder, one is expelled and one leaves", expulsion_and_leave(&[0, 2])),
    ]
}
