//! Runs the daemon's logic for one inode against a kernel that may apply each reply arbitrarily late.
//!
//! `SCIFS_SEED=n` runs only seed n, and `SCIFS_SEEDS=n` runs n seeds.

use scifs::fuse::inodes::Mutation;
use scifs_tests::inodes::run;
use scifs_tests::sync_sim::{assert_mutations_caught, sum_seeds};

#[test]
fn no_byte_size_or_permission_depends_on_timing() {
    let Some((seeds, total)) = sum_seeds(scios::sample_size(8_000, 500_000), |seed| run(seed, None)) else {
        return;
    };
    for event in ["stores", "ignored replies", "refreshes", "observations", "dropped pages", "evictions"] {
        assert!(total.get(event) > seeds / 4, "too few {event}: {total:?}");
    }
}

#[test]
fn every_mutation_is_caught() {
    let mutations = [
        Mutation::ResizeByReply,
        Mutation::PermissionsByReply,
        Mutation::IgnoreRemovals,
        Mutation::ExtendDuringForcedReply,
        Mutation::IgnoreMarks,
        Mutation::WaitForLock,
        Mutation::NoCrops,
        Mutation::KeepCroppedPages,
        Mutation::TrustWrites,
        Mutation::ExtendOverCrops,
    ];
    assert_mutations_caught(&mutations, &[(Mutation::ExtendOverCrops, 3939)], run);
}

/// These are the three ways in which a daemon fails that simply replies with the current attributes.
#[test]
fn plain_replies_erase_appends_keep_old_modes_and_refuse_links() {
    for (mutation, symptom) in [
        (Mutation::ResizeByReply, "of the file has become zero"),
        (Mutation::PermissionsByReply, "outdated mode"),
        (Mutation::IgnoreRemovals, "ENOENT"),
    ] {
        let shows = |seed| run(seed, Some(mutation)).is_err_and(|error| error.to_string().contains(symptom));
        assert!((0..20_000).any(shows), "{mutation:?} never causes: {symptom}");
    }
}
