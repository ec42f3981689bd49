//! Tracks the requests that wait for the pager, so that an interrupt can end them early.

use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use rustix::io::Errno;

type Callback = Box<dyn FnOnce(Result<(), Errno>) + Send>;

/// Callbacks by FUSE request ID. Each runs once, on completion or on an interrupt.
#[derive(Default)]
pub(crate) struct PendingRequests(Mutex<FxHashMap<u64, Callback>>);

impl PendingRequests {
    pub(crate) fn insert(&self, id: u64, done: impl FnOnce(Result<(), Errno>) + Send + 'static) {
        self.0.lock().insert(id, Box::new(done));
    }

    /// Runs the request's callback, unless it has already run.
    pub(crate) fn complete(&self, id: u64, result: Result<(), Errno>) {
        let done = self.0.lock().remove(&id);
        if let Some(done) = done {
            done(result);
        }
    }
}
