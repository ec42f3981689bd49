//! The conformance suite, which checks the guarantees of `scios::verbs` on every backend.
//!
//! Each case is a plain function listed in `cases`. The TCP and simulated backends run under `cargo test`;
//! the RDMA backend runs in the guest VM through the `conformance` binary.

pub mod backend;
pub mod backends;
pub mod cases;
pub mod harness;
pub mod netem;
pub mod peer;
pub mod recorder;
pub mod runner;
pub mod signal;
