//! Fast-path tests on real single-node and multi-node mounts.

mod hostile;
mod lifecycle;
#[allow(dead_code)]
#[path = "../mount/program.rs"]
mod program;
mod revocation;
mod sharing;
#[allow(dead_code)]
#[path = "../mount/support.rs"]
mod support;
