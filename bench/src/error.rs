//! The error type of all benchmarks. Every error ends the run and is only printed.

use std::io;
use std::process::Command;

use crate::fabric::FabricBenchError;
use crate::pages::Mismatch;
use crate::worker::WorkerError;

#[derive(Debug, thiserror::Error)]
pub(crate) enum BenchError {
    #[error(transparent)]
    Harness(#[from] scifs_harness::Error),
    #[error(transparent)]
    Worker(#[from] WorkerError),
    #[error(transparent)]
    Fabric(#[from] FabricBenchError),
    #[error(transparent)]
    Segment(#[from] scifs_client::Error),
    #[error(transparent)]
    Heap(#[from] scifs_heap::Error),
    #[error(transparent)]
    Mismatch(#[from] Mismatch),
    #[error("cannot run {program}: {source}; `cargo xtask setup` installs the tools")]
    Spawn { program: String, source: io::Error },
    #[error("cannot {what}: {source}")]
    Call { what: String, source: io::Error },
    #[error("I/O failed during the benchmark: {0}")]
    Io(#[from] io::Error),
    #[error("cannot encode or decode JSON: {0}")]
    Json(#[from] serde_json::Error),
    #[error("cannot measure the fast path: the mapping fell back to FUSE: {0:?}")]
    NotFastPath(scifs_client::Why),
    #[error("{0}")]
    Failed(String),
}

impl BenchError {
    pub(crate) fn spawn(command: &Command, source: io::Error) -> Self {
        Self::Spawn { program: command.get_program().display().to_string(), source }
    }
}

/// Returns a function for `map_err` that names the operation.
pub(crate) fn io_error<E: Into<io::Error>>(what: &str) -> impl Fn(E) -> BenchError {
    move |error| BenchError::Call { what: what.into(), source: error.into() }
}
