//! Fast-path tests on real single-node and multi-node mounts.

mod hostile;
mod huge_pages;
mod lifecycle;
// Release builds have no failpoints.
#[cfg(debug_assertions)]
mod revocation;
mod sharing;
