//! Stops the nodes of simulated clusters in every way and order, with clients, replicas and `state=`.
//!
//! `SCIFS_SEED=n` runs only seed n, and `SCIFS_SEEDS=n` runs n seeds.

use scifs::daemon::departure::Mutation::{
    AbandonNames, AbandonNamesOnOtherBlocker, EndAfterStateLeft, LeaveAfterFailedCheckpoint,
};
use scifs::replication::Mutation::{KeepPagesAfterEvacuation, SyncOnlyOwnWrites};
use scifs_control::reports::departure::Blocker;
use scifs_tests::departure::{BrokenPromise, Mutation, run, run_state_node_first};
use scifs_tests::sync_sim::{SimResult, Stats, first_violation, sum_seeds};

/// Returns the promise that a mutation breaks first. `hint` is a seed that is known to expose it.
fn broken_by(
    mutation: Mutation,
    hint: Option<u64>,
    run: fn(u64, Option<Mutation>) -> SimResult<Stats>,
) -> BrokenPromise {
    let violation =
        first_violation(mutation, hint, run).unwrap_or_else(|| panic!("{mutation:?} is undetected"));
    *violation.downcast().expect("users notice the mutation")
}

#[test]
fn clean_stops_lose_nothing_and_refusals_are_true() {
    let Some((_, total)) = sum_seeds(scios::sample_size(150, 3_000), |seed| run(seed, None)) else { return };
    let events = [
        "handovers",
        "client handovers",
        "joins",
        "crashes",
        "shutdowns",
        "saved ends",
        "unsaved ends",
        "syncs",
        "ticks without state=",
        "ticks with a full disk",
        "ticks without memory",
        "ticks with only clients",
    ];
    for event in events {
        assert!(total.get(event) > 0, "no run covered `{event}`: {total:?}");
    }
}

#[test]
fn nothing_is_lost_if_the_state_node_stops_first() {
    let run = |seed| run_state_node_first(seed, None);
    let Some((_, total)) = sum_seeds(scios::sample_size(40, 500), run) else { return };
    for event in ["handovers", "ticks without state="] {
        assert!(total.get(event) > 0, "no run covered `{event}`: {total:?}");
    }
}

#[test]
fn a_node_that_keeps_pages_after_its_evacuation_is_caught() {
    let broken = broken_by(Mutation::Replication(KeepPagesAfterEvacuation), Some(125), run);
    assert!(matches!(broken, BrokenPromise::FalseRefusal(_, Blocker::Stalled { .. })), "{broken}");
}

#[test]
fn a_cluster_that_ends_after_its_state_node_has_left_is_caught() {
    for mutation in [EndAfterStateLeft, AbandonNames, AbandonNamesOnOtherBlocker] {
        let broken = broken_by(Mutation::Departure(mutation), None, run_state_node_first);
        assert!(matches!(broken, BrokenPromise::ChangesLost(_)), "{broken}");
    }
}

#[test]
fn a_state_node_that_leaves_after_a_failed_checkpoint_is_caught() {
    let broken = broken_by(Mutation::Departure(LeaveAfterFailedCheckpoint), Some(37), run);
    assert!(matches!(broken, BrokenPromise::ImageOutdated(_)), "{broken}");
}

#[test]
fn a_sync_that_skips_other_writers_is_caught() {
    assert_eq!(broken_by(Mutation::Replication(SyncOnlyOwnWrites), None, run), BrokenPromise::SyncIncomplete);
}
