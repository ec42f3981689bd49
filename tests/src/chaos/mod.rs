//! Injects pauses, partitions, joins, leaves and kills into a cluster of real daemons, and checks that no
//! data is lost. `docs/internals/chaos.md` describes the faults and the rules. Each module uses only those listed after
//! it:
//!
//! - `run`: chooses the faults, injects and heals them.
//! - `applications`: starts, stops and checks the next three.
//! - `databases`, `postgres`, `exclusion`: embedded databases, a server, and the checks of file locks.
//! - `program`, `task`: their processes and threads.
//! - `workload`: the files, and the threads that access them on every node.
//! - `oracle`: decides which results a read may return.
//! - `client`: the processes that perform the accesses.
//! - `cluster`, `network`: the daemons and their network namespaces.
//! - `abort`: ends all waits after the first failure or a signal.

pub(crate) mod abort;
mod applications;
pub mod client;
mod cluster;
mod databases;
mod exclusion;
mod network;
mod oracle;
mod postgres;
mod program;
pub mod run;
mod task;
mod workload;

/// Every error ends the run and is only printed.
pub type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;
