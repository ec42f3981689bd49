//! What commands and launchers use to start a daemon, to find it and to talk to it. They do not need the
//! daemon's own crate.
//!
//! - [`Client`] sends the requests of [`protocol`] to a local node, which answers with [`reports`].
//! - [`sockets`] and [`mounts`] find a node by its name or its mountpoint.
//! - [`options`] parses mount options and the configuration file.
//! - [`exit`], [`notify`] and [`http`] report to shells, to systemd and to monitoring systems.

mod client;
mod error;
pub mod exit;
pub mod files;
pub mod http;
pub mod mounts;
pub mod notify;
pub mod options;
pub mod protocol;
pub mod reports;
pub mod size;
pub mod sockets;
#[cfg(test)]
mod stable_tests;
pub mod tools;

pub use client::{Client, ExitWatch, NodeExit, pid_of};
pub use error::ControlError;
pub use protocol::{Refusal, VERSION};
