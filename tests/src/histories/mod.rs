//! Checks that names, attributes and file contents are linearizable on real mounts with warm caches.
//!
//! In a [`Trial`], the nodes take one file through a part of a fixed life cycle while threads on all of them
//! observe it. The order of the changes is therefore known, and the checker needs no search. Each trial has a
//! fresh directory, because a node does not cache what has just been recalled from it.

mod checker;
pub mod crossing;
mod life_cycle;
mod trial;

use std::io;

pub use life_cycle::STEP_COUNT;
pub use trial::{Config, Coverage, Trial};

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot prepare or remove the test's files: {0}")]
    Io(#[from] io::Error),
    #[error("{operation} failed on node {node}: {error}")]
    Call { operation: String, node: usize, error: io::Error },
    #[error("in {0} trials, no node has observed a file while another node was changing it")]
    Inconclusive(usize),
    #[error("the history of {directory} is not linearizable: {reason}")]
    NotLinearizable { directory: String, reason: String },
}
