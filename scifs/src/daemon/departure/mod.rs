//! Takes a node out of the cluster without losing data.
//!
//! Each attempt checks that the pages fit elsewhere, takes the cluster-wide leave lock, hands the pages over
//! and asks for the node's removal. Between attempts the node is an ordinary member and holds no lock.
//! Nothing moves until everything fits, so a waiting node does not use up the memory of the others.
//!
//! Once every member is stopping, the first to get the lock has the final checkpoints written
//! (`shutdown.rs`), and closes the cluster to new members for good. Only then do the members leave without a
//! handover.
//!
//! [`Engine`] makes all decisions. It uses no threads, clocks or I/O, so the simulator runs it on a [`Host`]
//! of its own. [`Departure`] drives it in a daemon.

mod absence;
mod driver;
mod engine;
mod host;
#[cfg(feature = "mutations")]
mod mutation;
mod plan;
mod state;

pub use absence::Expulsions;
pub use driver::{Departure, StopReason};
pub(super) use engine::DELETION_DELAY_MAX;
pub use engine::Engine;
pub use host::{Host, MemberServices, Settings};
#[cfg(feature = "mutations")]
pub use mutation::Mutation;
