//! Leases names, absent names and attributes, so that a node can answer for them without the leader, and lets
//! the kernel cache the attributes. `PROTOCOL.md` explains how.
//!
//! - `driver`: connects the engine to the kernel and to the namespace.
//! - `engine`: decides what the local replica may answer, and what the kernel may cache.
//! - `purge`: lets the mount guard empty the kernel's cache if the daemon cannot.

mod driver;
mod engine;
pub mod limits;
#[cfg(feature = "mutations")]
mod mutation;
mod purge;

pub(super) use driver::MetadataCache;
pub use engine::Engine;
#[cfg(feature = "mutations")]
pub use mutation::Mutation;
pub(super) use purge::PurgeList;
pub use purge::Purger;
