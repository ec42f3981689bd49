//! The entry points of applications, libscifs and the preload library.

pub mod attach;
pub(crate) mod checkpoint;
pub mod gateway;
pub(crate) mod map;
mod memory;
pub mod messages;
pub(crate) mod node;
mod prefetch;
pub mod program;
pub mod ranges;
pub mod raw;
pub mod runtime;
pub(crate) mod segment;
pub mod threads;
pub mod watch;
