//! Runs the lock protocol in simulated clusters with delays, interrupts, crashes and broken connections.
//!
//! `SCIFS_SEED=n` runs only seed n, and `SCIFS_SEEDS=n` runs n seeds.

use scifs::sync::locks::Mutation;
use scifs_tests::locks::sim::run;
use scifs_tests::sync_sim::{assert_mutations_caught, run_seeds};

#[test]
fn locks_are_exclusive_and_fair_and_all_requests_complete() {
    run_seeds(|seed| run(seed, None), &["deadlocks", "interrupted", "withheld", "revocations"]);
}

#[test]
fn every_mutation_is_caught() {
    let hints = [
        (Mutation::DontDefer, 1792),
        (Mutation::ReorderLocalOps, 151),
        (Mutation::UseHalfRebuilt, 767),
        (Mutation::DontWaitForVictim, 29716),
    ];
    assert_mutations_caught(&Mutation::ALL, &hints, run);
}
