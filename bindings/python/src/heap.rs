//! The shared heap and its transactions. Addresses are offsets in the heap's file, which NumPy maps
//! elsewhere.

use std::cell::RefCell;
use std::path::PathBuf;
use std::ptr::NonNull;
use std::sync::{Mutex, PoisonError};

use pyo3::create_exception;
use pyo3::exceptions::{PyBaseException, PyException, PyOSError, PyRuntimeError, PyValueError};
use pyo3::prelude::*;
use scifs_client::Errno;
use scifs_heap::{Error, Transaction, TransactionOptions};

create_exception!(
    scifs._native,
    Restart,
    PyBaseException,
    "Leaves a transaction that is about to run again."
);

fn exception(error: Error) -> PyErr {
    match error {
        Error::Restart => Restart::new_err(()),
        error => PyOSError::new_err((error.errno().raw_os_error(), error.to_string())),
    }
}

/// Runs the signal handlers while a transaction sleeps.
fn handle_signals(py: Python<'_>) -> PyResult<()> {
    match py.check_signals() {
        Err(error) if error.is_instance_of::<Restart>(py) => Err(PyRuntimeError::new_err(
            "a signal handler cannot run a transaction; let it set a flag instead",
        )),
        result => result,
    }
}

enum Failure {
    Raised(PyErr),
    Heap(Error),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::Heap(error)
    }
}

/// An open heap, or `None` once it has been closed.
#[pyclass(frozen, module = "scifs._native")]
pub(crate) struct Heap(Mutex<Option<scifs_heap::Heap>>);

impl Heap {
    fn get(&self) -> PyResult<scifs_heap::Heap> {
        let heap = self.0.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let message = "the heap has been opened again after a failure; use the new object and its arrays";
        heap.ok_or_else(|| PyOSError::new_err((Errno::IO.raw_os_error(), message)))
    }

    /// Runs `access` within the thread's transaction, and passes it the heap's address. It releases the GIL,
    /// because it may wait for a transaction of another thread.
    fn within<T: Send>(
        &self,
        py: Python<'_>,
        mut access: impl FnMut(&Transaction<'_>, usize) -> Result<T, Error> + Send,
    ) -> PyResult<T> {
        let heap = self.get()?;
        py.detach(|| heap.transaction(|tx| access(tx, heap.address()))).map_err(exception)
    }
}

#[pymethods]
impl Heap {
    #[new]
    fn new(py: Python<'_>, path: PathBuf, size: u64) -> PyResult<Self> {
        let heap = py.detach(|| scifs_heap::Heap::open(path, size)).map_err(exception)?;
        Ok(Self(Mutex::new(Some(heap))))
    }

    fn close(&self, py: Python<'_>) {
        let heap = self.0.lock().unwrap_or_else(PoisonError::into_inner).take();
        py.detach(|| drop(heap));
    }

    fn lookup(&self, py: Python<'_>, name: &str) -> PyResult<Option<usize>> {
        let heap = self.get()?;
        let offset = |object: NonNull<u8>| object.addr().get() - heap.address();
        py.detach(|| heap.lookup(name).map(|object| object.map(offset))).map_err(exception)
    }

    /// Gives the name to a new object of `size` bytes that starts with `header`, unless the name is in use.
    fn create(&self, py: Python<'_>, name: &str, header: &[u8], size: usize) -> PyResult<()> {
        let heap = self.get()?;
        // Unlike a plain allocation, a transaction reports a full cluster without SIGBUS.
        let address = self.within(py, |tx, _| {
            if tx.is_nested() {
                return Ok(0);
            }
            let address = tx.alloc(size)?;
            tx.write(address, header)?;
            Ok(address)
        })?;
        py.detach(|| {
            let Some(object) = NonNull::new(std::ptr::with_exposed_provenance_mut(address)) else {
                return Err(PyRuntimeError::new_err("a transaction cannot create an array; create it first"));
            };
            match heap.bind_new(name, object) {
                Ok(()) => Ok(()),
                Err(Error::Bound { .. }) => heap.free(object).map_err(exception),
                Err(error) => Err(exception(heap.free(object).err().unwrap_or(error))),
            }
        })
    }

    /// Calls `body` until its transaction has committed, and returns the last result.
    fn run(&self, py: Python<'_>, body: Py<PyAny>, is_durable: bool) -> PyResult<Py<PyAny>> {
        let heap = self.get()?;
        py.detach(|| {
            // A restart discards the body's exception, but must not lose one like KeyboardInterrupt.
            let urgent = RefCell::new(None);
            let is_interrupted = || {
                if let Err(error) = Python::attach(handle_signals) {
                    urgent.replace(Some(error));
                }
                urgent.borrow().is_some()
            };
            let attempt = |py: Python<'_>| {
                if let Some(error) = urgent.take() {
                    return Err(error);
                }
                body.call0(py).inspect_err(|error| {
                    if !error.is_instance_of::<PyException>(py) && !error.is_instance_of::<Restart>(py) {
                        urgent.replace(Some(error.clone_ref(py)));
                    }
                })
            };
            let options = TransactionOptions { is_durable, is_interrupted: Some(&is_interrupted) };
            let result = heap.transaction_with(options, |_| Python::attach(attempt).map_err(Failure::Raised));
            result.map_err(|failure| match failure {
                Failure::Raised(error) => error,
                Failure::Heap(error) => urgent.take().unwrap_or_else(|| exception(error)),
            })
        })
    }

    /// Returns the concatenation of the ranges that have these starts and this length.
    fn read(&self, py: Python<'_>, starts: Vec<usize>, length: usize) -> PyResult<Vec<u8>> {
        self.within(py, |tx, base| {
            let mut bytes = Vec::new();
            for start in &starts {
                let end = bytes.len();
                bytes.resize(end + length, 0);
                tx.read(base.saturating_add(*start), &mut bytes[end..])?;
            }
            Ok(bytes)
        })
    }

    fn write(&self, py: Python<'_>, starts: Vec<usize>, length: usize, bytes: &[u8]) -> PyResult<()> {
        if length == 0 || starts.len().checked_mul(length) != Some(bytes.len()) {
            return Err(PyValueError::new_err("the ranges do not match the data"));
        }
        self.within(py, |tx, base| {
            for (start, piece) in starts.iter().zip(bytes.chunks(length)) {
                tx.write(base.saturating_add(*start), piece)?;
            }
            Ok(())
        })
    }

    fn send(
        &self,
        py: Python<'_>,
        offset: usize,
        length: usize,
        data: &[u8],
        is_for_one: bool,
    ) -> PyResult<()> {
        let audience = crate::messages::audience(is_for_one);
        self.within(py, |tx, base| tx.send(base.saturating_add(offset), length, data, audience))
    }

    fn retry(&self, py: Python<'_>) -> PyResult<()> {
        self.within(py, |tx, _| tx.retry())
    }
}
