//! Runs the pagers of several nodes in a deterministic simulation.
//!
//! The pager, its links, the RPC layer and the memory are the production code, with all their threads. They
//! block and keep time through `scios::sync`, so one seed decides the order of all threads and messages. The
//! frames are in real memfds. Only the surroundings are models:
//!
//! - `workload`: application threads, truncations and failures of connections.
//! - `checkpoints`: takes consistent cuts meanwhile.
//! - `cluster`: assembles the nodes, and stands in for Raft.
//! - `page_cache`, `processes`: the kernel's side of the FUSE path and of the fast path.
//! - `network`: lanes and receive threads on top of the simulated fabric.
//! - `runtime`: connects all threads to the scheduler, and turns each logged error into a failure.
//! - `oracle`: knows what each load may return.
//! - `plan`: the cluster and the workload that a seed stands for.
//!
//! Not covered: members that fail or leave, replicas, one-sided transfers and huge folios.

mod checkpoints;
mod cluster;
mod network;
mod oracle;
mod page_cache;
mod plan;
mod processes;
mod runtime;
mod workload;

use scifs::pager::Mutation;
use scios::limits::PAGE_BYTES;

use self::cluster::Cluster;
use self::plan::Plan;
use self::runtime::Runtime;
use crate::sync_sim::{SimResult, Stats};

type PageBytes = [u8; PAGE_BYTES];

/// Runs one seed. The count called `digest` is a hash of all messages and their times.
pub fn run(seed: u64, mutation: Option<Mutation>) -> SimResult<Stats> {
    Runtime::run(seed, |runtime| {
        let plan = Plan::choose();
        tracing::info!("{plan:#?}");
        let cluster = Cluster::start(runtime, plan, mutation);
        workload::run(&cluster);
        cluster.stats()
    })
}
