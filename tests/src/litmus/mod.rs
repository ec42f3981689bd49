//! Memory-model litmus tests across mounts. Each test thread runs as a process on one mount, and no outcome
//! that x86-TSO forbids may occur.
//!
//! - `program` defines the test notation, `shapes` lists the tests, and `tso` computes their allowed
//!   outcomes.
//! - `layout` places variables in files, and `latency` calibrates the random delays.
//! - `run` coordinates the workers through `control`, `execute` runs one thread, and `verdict` checks the
//!   outcomes.

pub mod control;
pub mod delegate;
pub mod execute;
pub mod latency;
pub mod layout;
pub mod program;
pub mod run;
pub mod shapes;
pub mod tso;
pub mod verdict;
