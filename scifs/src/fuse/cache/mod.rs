//! Lets the kernel cache names, absent names and attributes, coherently. `PROTOCOL.md` explains how.
//!
//! - `driver`: connects the engine to the kernel and to the namespace.
//! - `engine`: decides what the kernel may cache, and when a lease can be returned.
//! - `dentries`: the entries that the kernel may have.
//! - `purge`: lets the mount guard empty the kernel's caches if the daemon cannot.

mod dentries;
mod driver;
mod engine;
pub mod limits;
#[cfg(feature = "mutations")]
mod mutation;
mod purge;

pub use dentries::{Dentry, Entry, Name, Request};
pub(super) use driver::MetadataCache;
pub use engine::{Effect, Engine, Notice};
#[cfg(feature = "mutations")]
pub use mutation::Mutation;
pub(super) use purge::PurgeList;
pub use purge::Purger;
