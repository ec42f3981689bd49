//! A bounded pool of threads for jobs that may block.

use std::collections::VecDeque;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use thiserror::Error;

type Job = Box<dyn FnOnce() + Send>;

/// How long an idle thread stays, with its stack and its caches, unless it is the last of its pool.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a job was dropped without running.
#[derive(Debug, Error)]
pub enum PoolError {
    #[error("the worker pool's queue is full")]
    Full,
    #[error("the worker pool has shut down")]
    ShutDown,
    #[error("failed to start a worker thread: {0}")]
    Spawn(#[from] std::io::Error),
}

/// Starts jobs in submission order. A job queues behind others only when `max_threads` jobs are running.
///
/// Dropping the pool does not block: its threads finish the accepted jobs and then exit.
#[derive(Debug)]
pub struct WorkerPool {
    name: String,
    max_threads: usize,
    max_queued: usize,
    /// The number of jobs that are queued or running.
    unfinished: Arc<AtomicUsize>,
    queue: Arc<Queue>,
    /// `None` after shutdown.
    workers: Arc<Mutex<Option<Workers>>>,
}

#[derive(Debug)]
struct Workers {
    threads: Vec<JoinHandle<()>>,
    is_prestarted: bool,
}

impl Workers {
    /// Removes the calling thread if the others suffice for the unfinished jobs. Returns whether it did.
    fn try_retire(&mut self, unfinished: usize) -> bool {
        let is_spare = self.threads.len() > unfinished.max(1);
        if is_spare {
            self.threads.retain(|worker| worker.thread().id() != thread::current().id());
        }
        is_spare
    }
}

/// The result of waiting for a job.
enum Next {
    Job(Job),
    TimedOut,
    Closed,
}

/// A lock-free channel would not do, because its receivers spin while a sender is halfway. A worker with
/// real-time priority then keeps that sender from finishing.
#[derive(Default)]
struct Queue {
    state: Mutex<QueueState>,
    changed: Condvar,
}

#[derive(Default)]
struct QueueState {
    jobs: VecDeque<Job>,
    is_closed: bool,
}

impl Queue {
    fn push(&self, job: Job) {
        self.state.lock().jobs.push_back(job);
        self.changed.notify_one();
    }

    /// Waits for a job. A closed queue is drained first.
    fn pop(&self) -> Next {
        let mut state = self.state.lock();
        self.changed.wait_while_for(
            &mut state,
            |state| state.jobs.is_empty() && !state.is_closed,
            IDLE_TIMEOUT,
        );
        match state.jobs.pop_front() {
            Some(job) => Next::Job(job),
            None if state.is_closed => Next::Closed,
            None => Next::TimedOut,
        }
    }

    fn close(&self) {
        self.state.lock().is_closed = true;
        self.changed.notify_all();
    }
}

impl fmt::Debug for Queue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Queue").finish_non_exhaustive()
    }
}

impl Drop for WorkerPool {
    fn drop(&mut self) {
        self.queue.close();
    }
}

impl WorkerPool {
    /// Creates an empty pool. Its threads are called `name`, start on demand and exit when idle.
    pub fn new(name: impl Into<String>, max_threads: usize, max_queued: usize) -> Self {
        let queue = Arc::default();
        let workers = Arc::new(Mutex::new(Some(Workers { threads: Vec::new(), is_prestarted: false })));
        Self { name: name.into(), max_threads, max_queued, unfinished: Arc::default(), queue, workers }
    }

    /// Starts the first thread now, so that [`Self::execute`] cannot fail with [`PoolError::Spawn`]. If
    /// another thread is needed and cannot be started, the job then waits for one that exists.
    pub fn prestart(&self) -> std::io::Result<()> {
        if let Some(workers) = self.workers.lock().as_mut()
            && !workers.is_prestarted
        {
            workers.threads.push(self.spawn()?);
            workers.is_prestarted = true;
        }
        Ok(())
    }

    /// Submits a job without waiting for it.
    pub fn execute(&self, job: impl FnOnce() + Send + 'static) -> Result<(), PoolError> {
        let mut workers = self.workers.lock();
        let Workers { threads, is_prestarted } = workers.as_mut().ok_or(PoolError::ShutDown)?;
        let unfinished = self.unfinished.load(Ordering::Acquire);
        if unfinished >= self.max_threads.saturating_add(self.max_queued) {
            return Err(PoolError::Full);
        }
        if unfinished >= threads.len() && threads.len() < self.max_threads {
            match self.spawn() {
                Ok(thread) => threads.push(thread),
                Err(error) if *is_prestarted => {
                    tracing::debug!(pool = self.name, %error, "failed to start another thread");
                }
                Err(error) => return Err(error.into()),
            }
        }
        self.unfinished.fetch_add(1, Ordering::AcqRel);
        self.queue.push(Box::new(job));
        Ok(())
    }

    /// Rejects new jobs and waits for the accepted ones. A job may call this; it does not wait for itself.
    pub fn shutdown(&self) {
        let Some(Workers { threads, .. }) = self.workers.lock().take() else { return };
        self.queue.close();
        for worker in threads.into_iter().filter(|worker| worker.thread().id() != thread::current().id()) {
            // Workers catch and log panics themselves.
            let _ = worker.join();
        }
    }

    fn spawn(&self) -> std::io::Result<JoinHandle<()>> {
        let queue = Arc::clone(&self.queue);
        let unfinished = Arc::clone(&self.unfinished);
        let workers = Arc::clone(&self.workers);
        thread::Builder::new().name(self.name.clone()).spawn(move || {
            loop {
                match queue.pop() {
                    Next::Job(job) => {
                        if catch_unwind(AssertUnwindSafe(job)).is_err() {
                            tracing::error!(pool = thread::current().name(), "job panicked");
                        }
                        unfinished.fetch_sub(1, Ordering::AcqRel);
                    }
                    Next::TimedOut => {
                        // The lock keeps `execute` from counting on this thread meanwhile.
                        if let Some(workers) = workers.lock().as_mut()
                            && workers.try_retire(unfinished.load(Ordering::Acquire))
                        {
                            return;
                        }
                    }
                    Next::Closed => return,
                }
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use crossbeam_channel::unbounded;

    use super::*;

    fn thread_of_next_job(pool: &WorkerPool) -> thread::ThreadId {
        let (sender, receiver) = unbounded();
        pool.execute(move || sender.send(thread::current().id()).unwrap()).unwrap();
        receiver.recv().unwrap()
    }

    #[test]
    fn a_blocked_job_does_not_delay_others_and_idle_threads_are_reused() {
        let pool = WorkerPool::new("test", 8, 0);
        let (release, blocked) = unbounded();
        pool.execute(move || blocked.recv().unwrap()).unwrap();
        let second = thread_of_next_job(&pool);
        while pool.unfinished.load(Ordering::Acquire) > 1 {
            thread::yield_now();
        }
        assert_eq!(thread_of_next_job(&pool), second);
        release.send(()).unwrap();
    }

    #[test]
    fn idle_threads_exit_except_for_one_and_are_started_again() {
        let pool = WorkerPool::new("test", 4, 4);
        let occupy_all = || {
            let barrier = Arc::new(std::sync::Barrier::new(5));
            for _ in 0..4 {
                let barrier = Arc::clone(&barrier);
                pool.execute(move || _ = barrier.wait()).unwrap();
            }
            barrier.wait();
        };
        occupy_all();
        let has_one_thread = || pool.workers.lock().as_ref().unwrap().threads.len() == 1;
        assert!(crate::timer::poll_until(Duration::from_millis(50), 10 * IDLE_TIMEOUT, has_one_thread));
        occupy_all();
    }

    #[test]
    fn a_full_queue_rejects_jobs() {
        let pool = WorkerPool::new("test", 1, 1);
        let (release, blocked) = unbounded();
        pool.execute(move || blocked.recv().unwrap()).unwrap();
        pool.execute(|| {}).unwrap();
        assert!(matches!(pool.execute(|| {}), Err(PoolError::Full)));
        release.send(()).unwrap();
    }

    #[test]
    fn shutdown_drains_the_queue_in_order_and_rejects_later_jobs() {
        let pool = WorkerPool::new("test", 1, 8);
        let (sender, receiver) = unbounded();
        for number in 0..3 {
            let sender = sender.clone();
            pool.execute(move || sender.send(number).unwrap()).unwrap();
        }
        pool.shutdown();
        assert_eq!(receiver.try_iter().collect::<Vec<_>>(), [0, 1, 2]);
        assert!(matches!(pool.execute(|| {}), Err(PoolError::ShutDown)));
    }

    #[test]
    fn a_worker_survives_a_panicking_job() {
        let pool = WorkerPool::new("test", 1, 8);
        let worker = thread_of_next_job(&pool);
        pool.execute(|| panic!("deliberate")).unwrap();
        assert_eq!(thread_of_next_job(&pool), worker);
    }
}
