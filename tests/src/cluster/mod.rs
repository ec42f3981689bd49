//! Deterministic cluster simulation. Runs the production membership and RPC code on the simulated fabric in
//! virtual time, injects seeded faults, and checks every invariant after every event.

mod faults;
mod machine;
mod node;
mod restarts;
mod seeds;
mod world;

pub use faults::FaultPlan;
pub use machine::{CommandList, Histories};
pub use node::{Call, InstalledView, Journal, Setup, SimNode};
pub use restarts::Restarts;
pub use seeds::{Scenario, first_failure, requested_seed, run_seeds, run_simulations};
pub use world::{Failure, World};

/// A seeded SplitMix64 generator.
#[derive(Clone, Debug)]
pub struct Rng(u64);

impl Rng {
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    pub fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Returns a number in `from..to`.
    pub fn between(&mut self, from: u64, to: u64) -> u64 {
        from + self.next_u64() % (to - from).max(1)
    }

    pub fn one_in(&mut self, n: u64) -> bool {
        self.next_u64().is_multiple_of(n)
    }
}
