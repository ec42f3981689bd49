//! The services that every node runs, with or without a mount.
//!
//! A node has one [`Services`] for each of its incarnations, and one [`NodeServices`] that outlives them. A
//! mount adds a [`Frontend`], which has everything that exists only because local processes open files.
//!
//! Each module depends only on those listed after it:
//!
//! - `node`: [`NodeServices`], its threads and the changes of incarnation.
//! - `events`: applies the events of the namespace.
//! - `frontend`: the interface to the layer above.
//! - `state`: what a node keeps from one incarnation to the next.
//! - `incarnations`: which incarnation serves requests.
//! - `cluster_lock`: the internal locks that serialize resizes and departures.
//! - `hot`: the most contended pages, and how the nodes share them.
//! - `incarnation`: [`Services`], which gathers the services of one incarnation.
//! - `declarer`: tells the cluster which files a client has open.
//! - `orphans`: releases the inodes that have no links.
//! - `metadata`: namespace operations that keep the pager's files up to date.
//! - `capacity`: the cluster's free memory, and its allocation to files.
//! - `waits`: the threads that wait on futex words and at barriers.
//! - `slow_path`: the threads that fault on plain mappings.
//! - `lock_id`: the IDs of the locks that are not those of an inode.
//! - `blocking`, `errno`: adapters for the callbacks and errors of the pager and the namespace.

pub(crate) mod blocking;
mod capacity;
mod cluster_lock;
mod declarer;
pub(crate) mod errno;
mod events;
mod frontend;
pub(crate) mod hot;
mod incarnation;
mod incarnations;
mod limits;
pub(crate) mod lock_id;
mod metadata;
mod node;
mod orphans;
mod slow_path;
mod state;
mod waits;

pub use capacity::{Capacity, ClusterMemory};
pub use cluster_lock::ClusterLockGuard;
pub use frontend::{ChangeOrigin, Done, Flush, Frontend, Mappers, NoFrontend};
pub use incarnation::Services;
pub(crate) use incarnations::Incarnations;
pub use metadata::Metadata;
pub use node::NodeServices;
pub(crate) use orphans::Orphans;
pub use slow_path::SlowPath;
pub use state::NodeState;
pub use waits::{Wait, WaitTarget, Waits};
