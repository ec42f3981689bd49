//! Runs the pagers of several nodes, with all their threads, in a deterministic simulation.
//!
//! `SCIFS_SEED=n` runs only seed n, and `SCIFS_SEEDS=n` runs n seeds. `SCIFS_VERBOSE=1` prints the plan of a
//! seed, its stores, and where its threads were waiting at the end.

use scifs::pager::Mutation;
use scifs_tests::pager::run;
use scifs_tests::sync_sim::sum_seeds;

const QUICK_SEEDS: u64 = 1_000;

/// Each of these happens more than once per seed on average.
const EVENTS: [&str; 17] = [
    "reads",
    "writes",
    "loads on the FUSE path",
    "stores on the FUSE path",
    "loads on the fast path",
    "stores on the fast path",
    "releases",
    "truncations",
    "epochs",
    "disconnects",
    "scifs_pages_ahead_total",
    "scifs_pages_given_total",
    "scifs_pages_preserved_total",
    "scifs_twins_total",
    "scifs_diffs_applied_total",
    "scifs_spill_pages_written_total",
    "scifs_spill_pages_read_total",
];

/// These happen at least once in twenty seeds.
const RARE_EVENTS: [&str; 3] = ["full cuts", "incremental cuts", "nodes that have outgrown their memory"];

#[test]
fn every_load_returns_what_the_model_allows() {
    let Some((seeds, total)) = sum_seeds(scios::sample_size(QUICK_SEEDS, 20_000), |seed| run(seed, None))
    else {
        return;
    };
    for event in EVENTS {
        assert!(total.get(event) > seeds, "too few of `{event}`: {total:?}");
    }
    for event in RARE_EVENTS {
        assert!(total.get(event) > seeds / 20, "too few of `{event}`: {total:?}");
    }
}

#[test]
fn a_seed_decides_every_message_and_its_time() {
    for seed in 0..20 {
        let [first, second] = [(); 2].map(|()| format!("{:?}", run(seed, None)));
        assert_eq!(first, second, "seed {seed}");
    }
}

fn assert_caught(mutation: Mutation) {
    let violation = |seed| Some(run(seed, Some(mutation)).err()?.to_string());
    let found = (0..QUICK_SEEDS).find_map(|seed| Some((seed, violation(seed)?)));
    let (seed, first) =
        found.expect("no seed finds this bug any more; see what tests/src/pager/plan.rs reaches");
    println!("seed {seed}: {first}");
    assert_eq!(violation(seed), Some(first), "seed {seed} must fail in the same way again");
    assert!(run(seed, None).is_ok(), "seed {seed} fails without the mutation too");
}

#[test]
fn write_access_before_the_twin_is_caught() {
    assert_caught(Mutation::WritableBeforeTwin);
}

#[test]
fn run_that_is_mistaken_for_another_files_is_caught() {
    assert_caught(Mutation::PreparedInAnyFile);
}
