//! The services that every node runs, with or without a mount.
//!
//! Each module depends only on those listed after it:
//!
//! - `incarnations`: which incarnation serves requests.
//! - `cluster_lock`: the internal locks that serialize resizes and departures.
//! - `incarnation`: [`Services`], which gathers the services of one incarnation.
//! - `metadata`: namespace operations that keep the pager's files up to date.
//! - `capacity`: the cluster's free memory, and its allocation to files.
//! - `waits`: the threads that wait on futex words and at barriers.
//! - `lock_id`: the IDs of the locks that are not those of an inode.
//! - `blocking`, `errno`: adapters for the callbacks and errors of the pager and the namespace.

pub(crate) mod blocking;
mod capacity;
mod cluster_lock;
pub(crate) mod errno;
mod incarnation;
mod incarnations;
pub(crate) mod lock_id;
mod metadata;
mod waits;

pub use capacity::{Capacity, ClusterMemory};
pub use cluster_lock::ClusterLockGuard;
pub use incarnation::Services;
pub(crate) use incarnations::Incarnations;
pub use metadata::Metadata;
pub use waits::{Wait, WaitTarget, Waits};
