//! End-to-end tests of file semantics on real FUSE mounts.

mod append;
mod caches;
mod clients;
mod control;
// Release builds have no failpoints.
#[cfg(debug_assertions)]
mod failpoints;
mod fencing;
mod footprint;
mod futex;
mod gateway;
mod ioctls;
mod kernel_inodes;
mod lanes;
mod locks;
mod losses;
pub(crate) mod map;
mod multi_node;
mod node_failure;
mod out_of_memory;
mod prefill;
mod replicas;
mod resize;
mod rollback;
mod short_mappings;
mod single_node;
mod small_host;
mod spill;
mod truncate;
mod unmount;

pub(crate) use scifs_harness::scripted as process;
