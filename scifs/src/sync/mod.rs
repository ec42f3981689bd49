//! Cluster-wide synchronization for applications: file [`locks`], and [`futex`] words and barriers.
//!
//! Each is a message protocol that runs on the engine and driver in [`common`].

pub mod common;
pub mod futex;
pub mod locks;

pub use common::Transport;
