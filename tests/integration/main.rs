//! End-to-end tests with real daemons and mounts, in one binary so that the crate is linked only once.
//!
//! This binary does not link the daemon, so a change in the daemon does not compile it again. Tests that need
//! the daemon's types are in `tests/tests/suite`.

mod cli;
mod mount;
mod node;
mod vm;
