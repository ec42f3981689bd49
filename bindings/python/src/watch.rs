//! The descriptor behind `scifs.watch`. Python waits for it, so that asyncio can too.

use std::os::fd::{AsFd, AsRawFd, RawFd};
use std::path::PathBuf;
use std::time::Duration;

use pyo3::prelude::*;
use scifs_client::watch::{self, Options};

use crate::os_error;

/// The fields of `scifs.Event`, and whether it is the last.
type Event = ((u64, &'static str, PathBuf, Option<PathBuf>, u64, bool), bool);

/// Dropping it closes the descriptor.
#[pyclass(frozen, module = "scifs._native")]
pub(crate) struct Watch(watch::Watch);

#[pymethods]
impl Watch {
    #[new]
    fn new(py: Python<'_>, path: PathBuf, recursive: bool, since: Option<u64>) -> PyResult<Self> {
        py.detach(|| watch::Watch::open(path, Options { recursive, since })).map(Self).map_err(os_error)
    }

    #[getter]
    fn since(&self) -> u64 {
        self.0.since()
    }

    fn fileno(&self) -> RawFd {
        self.0.as_fd().as_raw_fd()
    }

    /// Takes the next event without waiting.
    fn take(&self, py: Python<'_>) -> PyResult<Option<Event>> {
        let event = py.detach(|| self.0.next(Some(Duration::ZERO))).map_err(os_error)?;
        Ok(event.map(|event| {
            let watch::Event { revision, kind, path, new_path, inode, is_directory, is_last } = event;
            ((revision, kind.name(), path, new_path, inode, is_directory), is_last)
        }))
    }
}
