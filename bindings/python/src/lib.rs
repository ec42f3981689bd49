//! `scifs._native`: mappings, range locks, futexes and heaps for the Python package. `_native.pyi` has the
//! types.
//!
//! No call on a mapping touches its memory, so none can raise SIGBUS. Calls that block release the GIL and
//! run Python's signal handlers when they are interrupted.

mod alarm;
mod heap;
mod messages;
mod pagemap;
mod watch;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use pyo3::exceptions::PyOSError;
use pyo3::prelude::*;
use scifs_client::{Access, Error, Mode, Segment, raw};

use crate::alarm::Alarm;
use crate::pagemap::PageMap;

/// Python picks the subclass of `OSError` from the errno.
fn os_error(error: Error) -> PyErr {
    PyOSError::new_err((error.errno().raw_os_error(), error.to_string()))
}

fn mode(write: bool) -> Mode {
    if write { Mode::Write } else { Mode::Read }
}

/// Makes a call without the GIL, and repeats it after a signal unless the handler raises an exception. The
/// call gets the time that is left of `timeout`, which is in seconds.
fn blocking<T: Send>(
    py: Python<'_>,
    timeout: Option<f64>,
    call: impl Fn(Option<Duration>) -> Result<T, Error> + Sync,
) -> PyResult<Result<T, Error>> {
    let timeout = timeout.and_then(|seconds| Duration::try_from_secs_f64(seconds.max(0.0)).ok());
    let start = Instant::now();
    loop {
        match py.detach(|| call(timeout.map(|timeout| timeout.saturating_sub(start.elapsed())))) {
            Err(Error::Interrupted) => py.check_signals()?,
            result => return Ok(result),
        }
    }
}

/// A mapping of a whole file. Dropping it releases its locks.
#[pyclass(frozen, module = "scifs._native")]
struct Mapping(Segment);

impl Mapping {
    fn at(&self, offset: usize) -> usize {
        self.0.address().saturating_add(offset)
    }
}

#[pymethods]
impl Mapping {
    #[new]
    fn new(py: Python<'_>, path: PathBuf, writable: bool) -> PyResult<Self> {
        let access = if writable { Access::ReadWrite } else { Access::Read };
        py.detach(|| Segment::map_anywhere(path, access)).map(Self).map_err(os_error)
    }

    #[getter]
    fn address(&self) -> usize {
        self.0.address()
    }

    #[getter]
    fn length(&self) -> usize {
        self.0.length()
    }

    #[getter]
    fn is_lazy(&self) -> bool {
        self.0.is_lazy()
    }

    #[getter]
    fn fallback(&self) -> Option<String> {
        self.0.by_kernel().map(|why| why.to_string())
    }

    /// Locks one byte, and returns false if the timeout expires first.
    fn lock(&self, py: Python<'_>, offset: usize, write: bool, timeout: Option<f64>) -> PyResult<bool> {
        let locked = blocking(py, timeout, |left| {
            // fcntl(2) has no timeout. Polling instead would starve behind the waiters in the lock's queue.
            let should_wait = left != Some(Duration::ZERO);
            let _alarm = left.filter(|_| should_wait).map(Alarm::after).transpose()?;
            raw::lock(self.at(offset), 1, mode(write), should_wait)
        })?;
        if locked == Err(Error::Locked) {
            return Ok(false);
        }
        locked.map_err(os_error)?;
        // A pending KeyboardInterrupt would otherwise be raised before the caller can arrange to unlock.
        py.check_signals().inspect_err(|_| drop(self.unlock(py, offset, write)))?;
        Ok(true)
    }

    /// Unlocks one byte, and returns false if this mapping has not locked it.
    fn unlock(&self, py: Python<'_>, offset: usize, write: bool) -> PyResult<bool> {
        match py.detach(|| raw::unlock(self.at(offset), 1, mode(write))) {
            Err(Error::NotLocked) => Ok(false),
            result => result.map(|()| true).map_err(os_error),
        }
    }

    /// Sleeps while the first 8 bytes equal `expected`. Returns false if the timeout expires.
    fn wait(&self, py: Python<'_>, expected: u64, timeout: Option<f64>) -> PyResult<bool> {
        match blocking(py, timeout, |left| raw::wait(self.at(0), expected, size_of::<u64>(), left))? {
            Ok(()) | Err(Error::OtherValue) => Ok(true),
            Err(Error::TimedOut) => Ok(false),
            Err(error) => Err(os_error(error)),
        }
    }

    fn notify(&self, py: Python<'_>, count: u32) -> PyResult<()> {
        blocking(py, None, |_| self.0.notify(0, count))?.map(drop).map_err(os_error)
    }

    /// Fetches ranges, given as offset and length, and waits for them.
    fn fetch(&self, py: Python<'_>, ranges: Vec<(usize, usize)>, write: bool) -> PyResult<()> {
        let ranges: Vec<_> =
            ranges.into_iter().map(|(offset, length)| (offset, length, mode(write))).collect();
        blocking(py, None, |_| self.0.prefetch_vectored(&ranges))?.map_err(os_error)
    }

    /// Like `fetch` for reading, but omits the ranges that are mapped already. Asking the daemon about one
    /// takes several times as long as asking the kernel.
    fn fetch_absent(&self, py: Python<'_>, mut ranges: Vec<(usize, usize)>) -> PyResult<()> {
        py.detach(|| {
            // A process that is not dumpable cannot open its page map. It requests all ranges.
            if let Ok(map) = PageMap::open() {
                ranges.retain(|&(offset, length)| !map.is_present(self.at(offset), length).unwrap_or(false));
            }
        });
        self.fetch(py, ranges, false)
    }

    fn release(&self, py: Python<'_>) -> PyResult<()> {
        py.detach(|| self.0.release()).map_err(os_error)
    }

    fn sync(&self, py: Python<'_>) -> PyResult<()> {
        py.detach(|| self.0.sync()).map_err(os_error)
    }

    fn send(
        &self,
        py: Python<'_>,
        offset: usize,
        length: usize,
        data: &[u8],
        is_for_one: bool,
    ) -> PyResult<u32> {
        let audience = messages::audience(is_for_one);
        py.detach(|| scifs_client::messages::send(self.at(offset), length, data, audience)).map_err(os_error)
    }

    /// Returns the nodes that hold pages of a range, each with their number.
    fn holders(&self, py: Python<'_>, offset: usize, length: usize) -> PyResult<Vec<(u32, u32)>> {
        let holders =
            py.detach(|| scifs_client::messages::holders(self.at(offset), length)).map_err(os_error)?;
        Ok(holders.iter().map(|holder| (holder.node, holder.pages)).collect())
    }

    fn node(&self, py: Python<'_>) -> PyResult<u32> {
        py.detach(|| self.0.info()).map(|info| info.node).map_err(os_error)
    }

    /// Raises an exception if the daemon has exited.
    fn ping(&self, py: Python<'_>) -> PyResult<()> {
        py.detach(|| self.0.info()).map(drop).map_err(os_error)
    }
}

#[pyfunction]
fn checkpoint(py: Python<'_>) -> PyResult<()> {
    py.detach(scifs_client::checkpoint).map_err(os_error)
}

#[pymodule]
fn _native(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add("__version__", env!("CARGO_PKG_VERSION"))?;
    module.add_function(wrap_pyfunction!(checkpoint, module)?)?;
    module.add_class::<heap::Heap>()?;
    module.add_class::<messages::Subscription>()?;
    module.add_class::<watch::Watch>()?;
    module.add_class::<Mapping>()
}
