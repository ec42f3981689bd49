//! Namespace integration tests: replication (`cluster`) and a differential test against tmpfs.
//!
//! The differential test applies the same random operations to both and compares all results, errnos and
//! attributes. A failure prints its seed; set `SCIFS_SEED` to replay it.

mod cluster;
mod commands;
mod model;
mod tmpfs;

use std::collections::BTreeMap;

use model::{Model, Random};

const STEPS: u32 = 4000;
const SEEDS: u32 = 25;

/// The number of operation kinds. Each must succeed `SUCCESSES_MIN` times for the test to be meaningful.
const KINDS: usize = 10;
const SUCCESSES_MIN: u32 = 50;

/// Runs one seed and returns the number of successes per operation kind.
fn run(seed: u64) -> BTreeMap<String, u32> {
    let mut model = Model::new(seed);
    for step in 0..STEPS {
        let command = commands::random(&mut model);
        if let Err(error) = commands::compare(&mut model, &command) {
            panic!("SCIFS_SEED={seed}, step {step}: {command:?}: {error}");
        }
        if step % 50 == 0
            && let Err(error) = model.compare_everything()
        {
            panic!("SCIFS_SEED={seed}, step {step}, after {command:?}: {error}");
        }
    }
    model.successes
}

#[test]
fn namespace_behaves_like_tmpfs() {
    // The umask is process-wide, but no other test in this binary creates files.
    rustix::process::umask(rustix::fs::Mode::empty());
    if let Ok(seed) = std::env::var("SCIFS_SEED") {
        run(seed.parse().expect("SCIFS_SEED must be a number"));
        return;
    }
    let (mut seeds, mut successes) = (Random::new(1), BTreeMap::<_, u32>::new());
    for (kind, count) in (0..SEEDS).flat_map(|_| run(seeds.next())) {
        *successes.entry(kind).or_default() += count;
    }
    assert_eq!(successes.values().filter(|count| **count >= SUCCESSES_MIN).count(), KINDS, "{successes:?}");
}
