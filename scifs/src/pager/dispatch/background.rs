//! A single-threaded worker pool that runs jobs in FIFO order and can be stopped without blocking.

use scios::WorkerPool;
use scios::sync::Mutex;

pub(crate) struct BackgroundThread(Mutex<Option<WorkerPool>>);

impl BackgroundThread {
    pub(crate) fn start(name: &str) -> Self {
        // Jobs must not be rejected. Their number is bounded by the pages and requests in flight.
        let thread = Self(Mutex::new(Some(WorkerPool::new(name, 1, usize::MAX))));
        // Spawn the thread now, since a later failure to do so would lose a job.
        thread.execute(|| {});
        thread
    }

    /// Queues a job, or drops it after `stop`.
    pub(crate) fn execute(&self, job: impl FnOnce() + Send + 'static) {
        if let Some(pool) = &*self.0.lock()
            && let Err(error) = pool.execute(job)
        {
            tracing::error!(%error, "failed to queue a pager job");
        }
    }

    /// Lets the thread exit after the queued jobs. Does not join it, because a job may be stuck in the
    /// kernel.
    pub(crate) fn stop(&self) {
        *self.0.lock() = None;
    }
}
