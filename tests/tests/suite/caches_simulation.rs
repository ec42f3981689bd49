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
    for event in ["cached names", "cached absences", "cached attributes"] {
        assert!(total.get(event) > 50 * seeds, "too few {event}: {total:?}");
    }
    for event in
        ["recalls", "invalidations", "starved threads", "renames", "undecided commands", "expulsions"]
    {
        assert!(total.get(event) > seeds / 2, "too few {event}: {total:?}");
    }
}

#[test]
fn every_mutation_is_caught() {
    let mutations = [
        Mutation::KeepAttributes,
        Mutation::UseRecalledGrant,
        Mutation::UseSuspendedLease,
        Mutation::LookUpWithoutLease,
        Mutation::TrustUndecidedCommand,
        Mutation::OutliveMembership,
    ];
    assert_mutations_caught(&mutations, &[(Mutation::OutliveMembership, 2581)], run);
}
