//! SciOS: the node services that SciFS is built on.
//!
//! - [`node`]: assembles the services below into a running node.
//! - [`cluster`]: membership, epochs, leases and the replicated state machine.
//! - [`rpc`]: typed requests and one-way messages.
//! - [`verbs`]: the fabric: ordered messages over TCP, RDMA or a simulator.
//! - [`auth`]: peer authentication and encryption.
//! - [`memory`]: shareable memory regions and the node's frame budget.
//! - [`timer`]: deadlines and background tasks.
//! - [`sync`], [`simulation`]: locks and threads whose order a test can decide.
//! - [`priority`]: real-time scheduling for the threads that move pages.
//! - [`metrics`], [`logging`]: observability.
//! - [`failpoint`]: lets tests expel a node without waiting for the failure timeout.
//! - [`limits`]: the named bounds of this crate.

pub mod auth;
pub mod cluster;
pub mod failpoint;
pub mod ids;
pub mod limits;
pub mod logging;
pub mod memory;
pub mod metrics;
pub mod node;
pub mod priority;
pub mod rpc;
pub mod simulation;
pub mod sync;
#[cfg(test)]
mod testing;
pub mod time;
pub mod timer;
pub mod verbs;
mod worker_pool;

pub use ids::{Epoch, Lane, NodeId};
pub use time::Nanos;
pub use worker_pool::{Aside, PoolError, WorkerPool};

/// Selects the size of a long test: `full` if the environment has `SCIFS_FULL=1`, otherwise `quick`.
pub fn sample_size<T>(quick: T, full: T) -> T {
    if std::env::var_os("SCIFS_FULL").is_some_and(|value| value == "1") { full } else { quick }
}
