//! Runs the lock protocol in simulated clusters with delays, interrupts, crashes and broken connections.
//!
//! `SCIFS_SEED=n` runs only seed n, and `SCIFS_SEEDS=n` runs n seeds.

use scifs::sync::locks::Mutation;
use scifs_tests::locks::sim::run;
use scifs_tests::sync_sim::{assert_mutations_caught, run_seeds};

#[test]
fn locks_are_exclusive_and_fair_and_all_requests_complete() {
    run_seeds(|seed| run(seed, None), &["deadlocks", "interrupted"]);
}

#[test]
fn every_mutation_is_caught() {
    let hints = [
        (Mutation::DontDefer, 2834),
        (Mutation::ReorderLocalOps, 1559),
        (Mutation::RaceDowngrade, 193),
        (Mutation::UseHalfRebuilt, 1895),
        (Mutation::AbortAfterOnePass, 417),
        (Mutation::DontWaitForVictim, 654),
    ];
    assert_mutations_caught(&Mutation::ALL, &hints, run);
}
