//! Randomized simulation of 2 to 9 coherence engines with delays, crashes, joins and broken connections.
//!
//! `SCIFS_SEED=n` replays one seed, and `SCIFS_SEEDS=n` sets the number of seeds.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use scifs::coherence::Mutation;
use scifs_tests::model::sim::{Summary, run, run_lazy, run_replicated, run_spilling, shares};
use scifs_tests::model::violation::Violation;

fn number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok().map(|text| text.parse().expect("the variable must be a number"))
}

/// Simulates `quick` seeds, or more with `SCIFS_FULL=1`, and returns their total. Or replays one.
fn simulate(quick: u64, run: fn(u64) -> Result<Summary, Violation>) -> Option<Summary> {
    if let Some(seed) = number("SCIFS_SEED") {
        println!("{:?}", run(seed).unwrap_or_else(|violation| panic!("seed {seed}: {violation}")));
        return None;
    }
    let seeds = number("SCIFS_SEEDS").unwrap_or(scios::sample_size(quick, 10_000));
    let next = AtomicU64::new(0);
    let total = Mutex::new(Summary::default());
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                while let Some(seed) = Some(next.fetch_add(1, Ordering::Relaxed)).filter(|seed| *seed < seeds)
                {
                    let summary = run(seed).unwrap_or_else(|violation| {
                        panic!("seed {seed}: {violation}\nrerun this test with SCIFS_SEED={seed}")
                    });
                    total.lock().expect("mutex poisoned").add(summary);
                }
            });
        }
    });
    let total = total.into_inner().expect("mutex poisoned");
    println!("{seeds} seeds: {total:?}");
    assert!(
        total.deaths as u64 > seeds / 4
            && total.expulsions as u64 > seeds / 4
            && total.breaks > 0
            && total.lost > 0,
        "too few failures were injected: {total:?}"
    );
    Some(total)
}

#[test]
fn histories_are_sequentially_consistent_and_requests_terminate() {
    simulate(1_000, run);
}

#[test]
fn race_free_programs_on_lazy_pages_see_the_last_store() {
    if let Some(total) = simulate(1_000, |seed| run_lazy(seed, None)) {
        assert!(total.updates.min(total.adjacent_stores) > total.nodes, "too little sharing: {total:?}");
    }
}

#[test]
fn the_simulator_detects_bugs_in_lazy_pages() {
    use Mutation as M;
    for mutation in
        [M::AckWithoutPatch, M::AckDiffEarly, M::ShareWithoutFlush, M::QueueDiffsLast, M::DontResendDiffs]
    {
        assert!((0..1_000).any(|seed| run_lazy(seed, Some(mutation)).is_err()), "{mutation:?} is undetected");
    }
}

#[test]
fn replicated_pages_keep_flushed_writes_and_those_of_survivors() {
    if let Some(total) = simulate(300, |seed| run_replicated(seed, None)) {
        assert!(total.flushes > total.nodes && total.repairs > 0, "too little replication: {total:?}");
    }
}

#[test]
fn the_simulator_detects_bugs_in_replicas() {
    use Mutation as M;
    for mutation in [M::FreeKeptFrame, M::DiscardBackup, M::RestoreOldest, M::RecoverWithoutReplica] {
        // Few runs expose the last of these, and any change to the messages moves them to other seeds.
        let seed = (0..10_000).find(|seed| run_replicated(*seed, Some(mutation)).is_err());
        let seed = seed.unwrap_or_else(|| panic!("{mutation:?} is undetected"));
        println!("seed {seed} detects {mutation:?}");
    }
}

#[test]
fn spilled_pages_are_read_back_before_any_use() {
    if let Some(total) = simulate(300, run_spilling) {
        assert!(total.spilled > total.nodes, "too few pages were spilled: {total:?}");
    }
}

#[test]
fn contending_writers_get_fair_shares() {
    for (seed, nodes, least_percent) in [(1, 2, 40), (2, 2, 40), (3, 4, 15), (4, 9, 5)] {
        let shares =
            shares(seed, nodes, Duration::from_micros(50)).unwrap_or_else(|violation| panic!("{violation}"));
        let total: usize = shares.iter().sum();
        println!("{nodes} nodes: {shares:?}");
        assert!(shares.iter().all(|share| share * 100 > total * least_percent), "unfair: {shares:?}");
    }
}
