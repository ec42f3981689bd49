//! Runs real `scifs` daemons on this machine, for tests and benchmarks. It uses only the commands of the
//! binary and their `--json` output.
//!
//! - A [`Sandbox`] is a temporary directory in which commands run, isolated from all other nodes. Dropping it
//!   kills its daemons, detaches its mounts and deletes it. If the owner is killed, a janitor process does so.
//! - A [`Daemon`] is one node in the foreground, which can be paused, killed and started again.
//! - A [`Cluster`] is a sandbox with numbered, mounted daemons that have joined each other.
//! - A [`MemoryGroup`] is a control group that limits the memory of any of these, or of other processes.
//!
//! Functions that return no `Result` panic when they fail, which suits tests. Programs use the others.

mod built;
mod cluster;
mod daemon;
mod expeller;
pub mod files;
mod janitor;
mod memory_group;
mod mounts;
pub mod process;
mod sandbox;
pub mod scripted;
mod wait;

use std::io;
use std::net::TcpListener;
use std::process::ExitStatus;
use std::time::Duration;

pub use built::{libraries, scifs_program};
pub use cluster::Cluster;
pub use daemon::Daemon;
pub use memory_group::MemoryGroup;
pub use mounts::is_mounted;
pub use process::{ChildGuard, assert_success, binary, is_running, run, run_within, signal};
pub use sandbox::{NODE_OPTIONS, Sandbox};
pub use wait::{TIMEOUT, try_wait_for, wait_for};

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot {operation}: {error}")]
    Io { operation: String, error: io::Error },
    #[error("`{command}` failed ({status}): {stderr}")]
    Failed { command: String, status: ExitStatus, stderr: String },
    #[error("`{command}` printed invalid JSON: {error}")]
    Json { command: String, error: serde_json::Error },
    #[error("timed out after {} s waiting for {what}", timeout.as_secs())]
    Timeout { what: String, timeout: Duration },
    #[error("node {name} did not start: {log}")]
    Startup { name: String, log: String },
    #[error("{0} not found next to this executable; run: cargo build --workspace")]
    NoBinary(String),
}

impl Error {
    /// Returns a function for `map_err` that names the operation.
    fn io<E: Into<io::Error>>(operation: impl Into<String>) -> impl FnOnce(E) -> Self {
        move |error| Self::Io { operation: operation.into(), error: error.into() }
    }
}

/// Unwraps a result. Unlike `unwrap`, it prints the error's message, which may contain a log.
#[track_caller]
fn or_panic<T>(result: Result<T, Error>) -> T {
    match result {
        Ok(value) => value,
        Err(error) => panic!("{error}"),
    }
}

/// An address that refuses connections. The port is privileged, so no other test can be assigned it.
pub const CLOSED_PORT: &str = "127.0.0.1:1";

/// Returns a free listen address below the ephemeral port range, where another test could be assigned it.
pub fn free_port() -> String {
    const FIRST: u32 = 10_000;
    const COUNT: u32 = 20_000;
    // Concurrent tests are separate processes, and start their search at different ports.
    let start = std::process::id() % COUNT;
    for offset in 0..COUNT {
        let address = format!("127.0.0.1:{}", FIRST + (start + offset) % COUNT);
        if TcpListener::bind(&address).is_ok() {
            return address;
        }
    }
    panic!("no port is free");
}
