//! Runs a simulation over many seeds, with or without protocol mutations.

use std::fmt::Debug;

use super::{SimResult, Stats};

const QUICK_SEEDS: u64 = 600;
const FULL_SEEDS: u64 = 3_000;
const THREADS: usize = 2;

fn env_number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok().map(|text| text.parse().expect("a number"))
}

/// Asserts that no seed violates an invariant, and that the runs covered crashes, disconnects and all
/// `expected_events`. `SCIFS_SEED=n` runs only seed n, and `SCIFS_SEEDS=n` runs n seeds.
pub fn run_seeds(run: fn(u64) -> SimResult<Stats>, expected_events: &[&str]) {
    let Some((seeds, total)) = sum_seeds(scios::sample_size(QUICK_SEEDS, FULL_SEEDS), run) else { return };
    assert!(total.get("crashes") > seeds / 10 && total.get("disconnects") > 0, "too few faults: {total:?}");
    for event in expected_events {
        assert!(total.get(event) > 0, "no run covered `{event}`: {total:?}");
    }
}

/// Asserts that no seed violates an invariant. Returns the number of seeds and the sum of their events,
/// unless `SCIFS_SEED` has selected one.
pub fn sum_seeds(seeds: u64, run: fn(u64) -> SimResult<Stats>) -> Option<(u64, Stats)> {
    let run = move |seed| {
        run(seed)
            .unwrap_or_else(|error| panic!("seed {seed}: {error}\nrerun this test with SCIFS_SEED={seed}"))
    };
    if let Some(seed) = env_number("SCIFS_SEED") {
        println!("{:?}", run(seed));
        return None;
    }
    let seeds = env_number("SCIFS_SEEDS").unwrap_or(seeds);
    let workers: [_; THREADS] = std::array::from_fn(|first| {
        std::thread::spawn(move || (first as u64..seeds).step_by(THREADS).map(run).collect::<Vec<_>>())
    });
    let mut total = Stats::default();
    for stats in workers.into_iter().flat_map(|worker| worker.join().expect("a seed failed")) {
        for (name, count) in stats.0 {
            total.add(name, count);
        }
    }
    println!("{seeds} seeds: {total:?}");
    Some((seeds, total))
}

/// Asserts that each mutation violates an invariant for some seed.
///
/// `hints` lists known failing seeds for mutations that rarely show. A hint is tried before the first
/// `FULL_SEEDS` seeds. If a change to the protocol makes a larger one stale, search more seeds for a new one.
pub fn assert_mutations_caught<M: Copy + Debug + PartialEq>(
    mutations: &[M],
    hints: &[(M, u64)],
    run: fn(u64, Option<M>) -> SimResult<Stats>,
) {
    let mut missed = Vec::new();
    for &mutation in mutations {
        let hint = hints.iter().find(|(hinted, _)| *hinted == mutation).map(|(_, seed)| *seed);
        if first_violation(mutation, hint, run).is_none() {
            missed.push(mutation);
        }
    }
    assert!(missed.is_empty(), "undetected mutations: {missed:?}");
}

/// Returns the violation of the first seed that exposes a mutation, starting with the seed `hint`.
pub fn first_violation<M: Copy + Debug>(
    mutation: M,
    hint: Option<u64>,
    run: fn(u64, Option<M>) -> SimResult<Stats>,
) -> Option<Box<dyn std::error::Error>> {
    let mut seeds = hint.into_iter().chain(0..FULL_SEEDS);
    let (seed, error) = seeds.find_map(|seed| Some((seed, run(seed, Some(mutation)).err()?)))?;
    println!("{mutation:?}: seed {seed}: {error}");
    Some(error)
}
