//! Runs the futex protocol in simulated clusters with delays, interrupts, crashes and broken connections.
//!
//! `SCIFS_SEED=n` runs only seed n, and `SCIFS_SEEDS=n` runs n seeds.

use scifs::sync::futex::Mutation;
use scifs_tests::futex::groups;
use scifs_tests::futex::sim::run;
use scifs_tests::sync_sim::{assert_mutations_caught, run_seeds};

#[test]
fn no_wakeup_is_lost_and_barriers_release_atomically() {
    run_seeds(|seed| run(seed, None), &["woken", "passed_barrier", "interrupted"]);
}

#[test]
fn every_mutation_of_waits_is_caught() {
    let hints = [
        (Mutation::ForgetUnackedNotify, 331),
        (Mutation::IgnoreRetryFlag, 1115),
        (Mutation::OmitSleepState, 109),
    ];
    assert_mutations_caught(&Mutation::WAITS, &hints, run);
}

#[test]
fn barriers_break_exactly_when_a_party_dies() {
    run_seeds(|seed| groups::run(seed, None), &["regroupings", "first_round_deaths", "leaves"]);
}

#[test]
fn every_mutation_of_breaks_is_caught() {
    assert_mutations_caught(&Mutation::BREAKS, &[(Mutation::RecoverDeparturesLast, 862)], groups::run);
}
