//! Fast-path tests on real single-node and multi-node mounts.

mod hostile;
mod huge_folios;
mod huge_pages;
mod lifecycle;
mod priority;
// Release builds have no failpoints.
#[cfg(debug_assertions)]
mod revocation;
mod scattered;
mod sharing;
