//! Subscriptions. Their ranges are offsets in the file, like those of a mapping.

use std::os::fd::{AsFd, AsRawFd, RawFd};

use pyo3::prelude::*;
use scifs_client::Error;
use scifs_client::messages::{self, Audience, Event};

use crate::{Mapping, blocking, os_error};

/// The payload, which is `None` for a gap, the sender's node, and the offset and length of its range.
type Entry = (Option<Vec<u8>>, u32, usize, usize);

pub(crate) fn audience(is_for_one: bool) -> Audience {
    if is_for_one { Audience::One } else { Audience::All }
}

#[pyclass(frozen, module = "scifs._native")]
pub(crate) struct Subscription {
    inner: messages::Subscription,
    /// The address of the mapping.
    base: usize,
}

#[pymethods]
impl Subscription {
    #[new]
    fn new(py: Python<'_>, mapping: &Mapping, offset: usize, length: usize) -> PyResult<Self> {
        let inner =
            py.detach(|| messages::Subscription::new(mapping.at(offset), length)).map_err(os_error)?;
        Ok(Self { inner, base: mapping.at(0) })
    }

    fn fileno(&self) -> RawFd {
        self.inner.as_fd().as_raw_fd()
    }

    /// Returns `None` if the timeout expires.
    fn receive(&self, py: Python<'_>, timeout: Option<f64>) -> PyResult<Option<Entry>> {
        match blocking(py, timeout, |left| self.inner.receive(left))? {
            Ok(Event::Message(messages::Message { address, length, node, payload })) => {
                Ok(Some((Some(payload), node, address.wrapping_sub(self.base), length)))
            }
            Ok(Event::Gap) => Ok(Some((None, 0, 0, 0))),
            Err(Error::TimedOut) => Ok(None),
            Err(error) => Err(os_error(error)),
        }
    }
}
