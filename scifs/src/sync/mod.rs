//! Cluster-wide synchronization for applications: file [`locks`], [`futex`] words and barriers, and
//! [`messages`] on shared data.
//!
//! Each is a message protocol that runs on the engine and driver in [`common`].

pub mod common;
pub mod futex;
pub mod locks;
pub mod messages;

pub use common::Transport;
