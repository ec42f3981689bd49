//! Simulators, checkers and fixtures for tests that span several crates.

pub mod caches;
pub mod chaos;
pub mod cluster;
pub mod conformance;
pub mod cuts;
pub mod departure;
pub mod futex;
pub mod hammer;
pub mod histories;
pub mod inodes;
pub mod invariants;
pub mod litmus;
pub mod locks;
pub mod medley;
pub mod messages;
pub mod model;
pub mod mutations;
pub mod pager;
pub mod posix;
mod procedures;
pub mod scattered;
pub mod shared;
pub mod soak;
pub mod sync_sim;
pub mod toucher;
