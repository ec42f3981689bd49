//! Blocking wrappers for the pager's operations, which report their results to callbacks.

use std::time::Duration;

use crossbeam_channel::{Receiver, bounded};
use rustix::io::Errno;

use super::errno::pager_errno;
use crate::pager::{Pager, PagerError, PendingWrite};

pub(crate) type PagerCallback<T> = Box<dyn FnOnce(Result<T, PagerError>) + Send>;

/// Starts a pager operation and returns a channel for its result.
pub(crate) fn start<T: Send + 'static, R>(
    operation: impl FnOnce(PagerCallback<T>) -> R,
) -> Receiver<Result<T, PagerError>> {
    let (sender, receiver) = bounded(1);
    operation(Box::new(move |result| {
        // The caller may have timed out.
        let _ = sender.send(result);
    }));
    receiver
}

/// Runs a pager operation to completion. Must be called on a pool thread.
pub(crate) fn block_on<T: Send + 'static, R>(
    pager: &Pager,
    operation: impl FnOnce(PagerCallback<T>) -> R,
) -> Result<T, Errno> {
    let timeout = pager.patience().for_operations();
    start(operation).recv_timeout(timeout).map_err(|_| Errno::IO)?.map_err(pager_errno)
}

/// Runs a cancellable write. Returns `None` on timeout, after which the write can no longer take effect.
pub(crate) fn block_on_or_cancel(
    timeout: Duration,
    write: impl FnOnce(PagerCallback<()>) -> Option<PendingWrite>,
) -> Option<Result<(), Errno>> {
    let mut pending = None;
    let result = start(|done| pending = write(done)).recv_timeout(timeout).ok();
    if result.is_none() {
        pending?.cancel();
    }
    result.map(|result| result.map_err(pager_errno))
}
