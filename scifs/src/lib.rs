//! The SciFS daemon and its engines. `ARCHITECTURE.md` describes how the parts fit together.
//!
//! Each module depends only on those listed after it:
//!
//! - [`daemon`]: assembles the modules below into a running node.
//! - [`checkpoint`]: consistent cuts of the file system, and their images on disk.
//! - [`fuse`]: serves file system requests from the kernel.
//! - [`gateway`]: reads and writes a file for a process that connects over TCP.
//! - [`services`]: what every node runs, with or without a mount.
//! - [`vm`]: the fast path, which serves page faults through userfaultfd.
//! - [`sync`]: cluster-wide file locks, futexes and barriers.
//! - [`replication`]: keeps the data of replicated files on several nodes.
//! - [`pager`]: stores pages and performs the effects of the coherence engine.
//! - [`namespace`]: directories and inodes, as a replicated state machine.
//! - [`coherence`]: the page coherence protocol, as a pure state machine.
//! - [`peers`]: member numbers and views, and the ordered links to the other members.
//! - [`procedure`]: runs the engines that are written as `async` functions.
//! - [`user_map`]: gives the daemon's user other IDs in the cluster.

pub mod checkpoint;
pub mod coherence;
pub mod daemon;
mod expiry;
mod failpoint;
pub mod fuse;
pub mod gateway;
pub mod namespace;
pub mod pager;
pub mod peers;
pub mod procedure;
pub mod replication;
pub mod services;
pub mod sync;
pub mod user_map;
pub mod vm;
