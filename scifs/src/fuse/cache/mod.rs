//! Lets the kernel cache names, absent names and attributes, coherently. `PROTOCOL.md` explains how.
//!
//! - `driver`: connects the engine to the kernel and to the namespace.
//! - `engine`: decides what the kernel may cache, and when a lease can be returned.
//! - `progress`: finds out whether a thread has applied the reply that woke it.
//! - `purge`: lets the mount guard empty the kernel's caches if the daemon cannot.

mod driver;
mod engine;
pub mod limits;
#[cfg(feature = "mutations")]
mod mutation;
mod progress;
mod purge;

pub use driver::CacheStatus;
pub(super) use driver::{MetadataCache, Timeouts};
pub use engine::{Effect, Engine, Entry, Name, Request};
#[cfg(feature = "mutations")]
pub use mutation::Mutation;
pub(super) use purge::PurgeList;
pub use purge::Purger;
