//! Runs the cache of names and attributes against a model of the kernel, through pauses and partitions.
//!
//! `SCIFS_SEED=n` runs only seed n, and `SCIFS_SEEDS=n` runs n seeds.

use scifs::fuse::cache::Mutation;
use scifs_tests::caches::run;
use scifs_tests::sync_sim::{assert_mutations_caught, sum_seeds};

#[test]
fn calls_finish_and_see_nothing_outdated() {
    let Some((seeds, total)) = sum_seeds(scios::sample_size(90, 5_000), |seed| run(seed, None)) else {
        return;
    };
    assert!(total.get("invalidations") > seeds / 10, "too few invalidations: {total:?}");
    for event in ["cached names", "cached absences", "cached attributes"] {
        assert!(total.get(event) > 50 * seeds, "too few {event}: {total:?}");
    }
    for event in [
        "recalls",
        "expiries",
        "starved threads",
        "renames",
        "waits at gates",
        "undecided commands",
        "expulsions",
    ] {
        assert!(total.get(event) > seeds / 2, "too few {event}: {total:?}");
    }
}

#[test]
fn every_mutation_is_caught() {
    let mutations = [
        Mutation::IgnoreUnappliedReplies,
        Mutation::KeepAttributes,
        Mutation::UseRecalledGrant,
        Mutation::ForgetRenamedEntry,
        Mutation::NoGateForOwnChanges,
        Mutation::OpenGate,
        Mutation::NeverInvalidate,
        Mutation::WaitForLockedDirectory,
        Mutation::TrustUndecidedCommand,
        Mutation::OutliveMembership,
    ];
    assert_mutations_caught(&mutations, &[(Mutation::OutliveMembership, 346)], run);
}
