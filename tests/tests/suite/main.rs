//! The model checker, simulations and cross-crate tests, in one binary to save link time.

mod caches_simulation;
mod chaos;
mod cluster_founding;
mod cluster_membership;
mod cluster_mutants;
mod cluster_recovery;
mod cluster_sim;
mod coherence_clients;
mod coherence_costs;
mod coherence_lazy;
mod coherence_model;
mod coherence_mutations;
mod coherence_readahead;
mod coherence_replicas;
mod coherence_simulation;
mod conformance_chaos;
mod conformance_sim;
mod conformance_tcp;
mod cuts_simulation;
mod departure_simulation;
mod fuse_kernel;
mod futex_simulation;
mod heap;
mod histories;
mod images;
mod inodes_simulation;
mod litmus;
mod locks_simulation;
mod messages_simulation;
mod mount_cuts;
mod mount_hostile;
mod pager_simulation;

/// The model checker clones a cluster for each step, so it spends much of its time in the allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
