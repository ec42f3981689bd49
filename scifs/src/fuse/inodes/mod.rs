//! Tracks what the kernel believes about each inode, so that no reply can do harm however late the kernel
//! applies it. `docs/internals/kernel-inodes.md` explains how. `state/kernel_inodes.rs` makes the calls.
//!
//! - `table`: the inodes that the kernel has.
//! - `belief`: the state machine of one inode.
//! - `bounds`: what is certain about its size, its permissions and its link count.
//! - `request`: the identity of a request.

mod belief;
mod bounds;
#[cfg(feature = "mutations")]
mod mutation;
mod request;
mod table;

pub use belief::{Belief, Call, Goal, Outcome, Step, Verdict};
pub use bounds::{Mark, Values};
#[cfg(feature = "mutations")]
pub use mutation::Mutation;
pub use request::Request;
pub(super) use table::{Creation, InodeTable, Record};
