//! Contention stress tests. Processes on different mounts update the same pages for a fixed time. No update
//! may be lost, no process may starve, and killing one process must not affect the others.
//!
//! `workload` defines the workloads, `case` is the fixture, and `run` drives and checks the cases. `storm`
//! kills processes in bulk, and `victim` is its worker side.

mod case;
pub mod run;
pub mod storm;
pub mod victim;
pub mod workload;
