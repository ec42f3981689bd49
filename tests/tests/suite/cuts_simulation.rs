//! Runs the cuts and restorations of a file in simulated clusters whose members fail at any step.
//!
//! `SCIFS_SEED=n` runs only seed n, and `SCIFS_SEEDS=n` runs n seeds.

use scifs::replication::Mutation;
use scifs_tests::cuts::run;
use scifs_tests::sync_sim::{assert_mutations_caught, sum_seeds};

#[test]
fn file_returns_to_its_last_commit_whenever_members_fail() {
    let Some((seeds, total)) = sum_seeds(scios::sample_size(200, 20_000), |seed| run(seed, None)) else {
        return;
    };
    for event in ["commits", "restorations", "syncs"] {
        assert!(total.get(event) > seeds, "too few {event}: {total:?}");
    }
}

#[test]
fn every_mutation_is_caught() {
    let mutations = [
        Mutation::ReportUnfrozenWriters,
        Mutation::KeepCopiesOfDiscardedPages,
        Mutation::OverwriteSavedSlot,
        Mutation::RestoreWithoutClear,
    ];
    assert_mutations_caught(&mutations, &[], run);
}
