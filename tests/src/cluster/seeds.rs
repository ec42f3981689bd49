//! Runs many seeds in parallel and reports the first failure with a command that reproduces it.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use scios::cluster::Timing;
use scios::verbs::sim::SimConfig;

use super::faults::Mark;
use super::node::lock;
use super::{Failure, FaultPlan, Rng, Setup, World};

/// The parameters that are the same for every seed.
#[derive(Clone, Debug)]
pub struct Scenario {
    pub nodes: usize,
    pub timing: Timing,
    pub fault_duration: Duration,
}

impl Scenario {
    pub fn with_nodes(nodes: usize) -> Self {
        Self { nodes, timing: Timing::default(), fault_duration: Duration::from_secs(8) }
    }

    /// Runs the simulation for one seed. The seed determines the whole run.
    pub fn simulate(&self, seed: u64) -> Result<(), Failure> {
        self.run(seed).map(drop)
    }

    fn run(&self, seed: u64) -> Result<BTreeSet<Mark>, Failure> {
        let mut rng = Rng::new(seed);
        let delay_max_us = [200, 2_000, 20_000][rng.between(0, 3) as usize];
        let config = SimConfig {
            delay_min_us: 10,
            delay_max_us,
            loss_ppm: if rng.one_in(3) { 20_000 } else { 0 },
            drift_ppm_max: 100_000,
            skew_ms_max: 10_000,
            crash_resets: rng.one_in(2),
            tick_ms: 25,
            ..SimConfig::default()
        };
        let voters_max = if self.nodes >= 5 && rng.one_in(2) { 5 } else { 3 };
        let setup = Setup { timing: self.timing, voters_max, ..Setup::default() };
        let plan = FaultPlan {
            nodes: self.nodes,
            fault_duration: self.fault_duration,
            fault_interval: Duration::from_millis(rng.between(60, 500)),
            nodes_max: self.nodes + 2,
        };
        let mut world = World::new(seed, config, setup);
        world.simulate(&plan)?;
        Ok(world.reached.clone())
    }
}

/// Returns the seed in `SCIFS_SEED`, if set.
pub fn requested_seed() -> Option<u64> {
    std::env::var("SCIFS_SEED").ok().map(|seed| seed.parse().expect("SCIFS_SEED must be a number"))
}

/// Runs one seed.
type Simulation<'a> = &'a (dyn Fn(u64) -> Result<(), Failure> + Sync);

/// Runs seeds as [`run_simulations`] does, and asserts that together they have had each kind of event.
pub fn run_seeds(test: &str, scenario: &Scenario, count: u64) {
    let unreached = Mutex::new(BTreeSet::from(Mark::ALL));
    run_simulations(test, count, &|seed| {
        let reached = scenario.run(seed)?;
        lock(&unreached).retain(|mark| !reached.contains(mark));
        Ok(())
    });
    let unreached = lock(&unreached);
    assert!(unreached.is_empty() || requested_seed().is_some(), "no seed has reached {unreached:?}");
}

/// Runs seeds `1..=count` and panics on the first failure, naming `test` in the reproduction command.
/// `SCIFS_SEEDS` overrides the count, and `SCIFS_SEED` selects a single seed.
pub fn run_simulations(test: &str, count: u64, simulate: Simulation<'_>) {
    if let Some(seed) = requested_seed() {
        if let Err(failure) = simulate(seed) {
            panic!("seed {seed}: {failure}");
        }
        return;
    }
    let requested =
        std::env::var("SCIFS_SEEDS").ok().map(|n| n.parse().expect("SCIFS_SEEDS must be a number"));
    let count = requested.unwrap_or(count);
    let started = Instant::now();
    if let Some((seed, failure)) = first_failure(1..=count, simulate) {
        panic!(
            "seed {seed}: {failure}\nto reproduce: SCIFS_SEED={seed} SCIFS_VERBOSE=1 \
             cargo test -p scifs-tests {test} -- --nocapture"
        );
    }
    println!("{count} seeds in {:.1} s", started.elapsed().as_secs_f64());
}

/// Runs seeds on all CPUs until one fails.
pub fn first_failure(seeds: RangeInclusive<u64>, simulate: Simulation<'_>) -> Option<(u64, Failure)> {
    let next = AtomicU64::new(*seeds.start());
    let failed = Mutex::new(None);
    let threads = std::thread::available_parallelism().map_or(2, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed > *seeds.end() || lock(&failed).is_some() {
                        return;
                    }
                    if let Err(failure) = simulate(seed) {
                        lock(&failed).get_or_insert((seed, failure));
                    }
                }
            });
        }
    });
    failed.into_inner().unwrap_or_else(PoisonError::into_inner)
}
