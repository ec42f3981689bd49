//! A bounded pool of threads for jobs that may block.

use std::cell::OnceCell;
use std::collections::VecDeque;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use thiserror::Error;

use crate::sync::{Condvar, Mutex};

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
pub struct WorkerPool(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    name: String,
    max_threads: usize,
    max_queued: usize,
    is_elastic: bool,
    /// The number of jobs that are queued or running.
    unfinished: AtomicUsize,
    queue: Queue,
    /// `None` after shutdown.
    workers: Mutex<Option<Workers>>,
}

#[derive(Debug, Default)]
struct Workers {
    threads: Vec<JoinHandle<()>>,
    /// The number of threads that have stepped aside.
    aside: usize,
    is_prestarted: bool,
}

thread_local! {
    /// The elastic pool to which this thread belongs.
    static ELASTIC_POOL: OnceCell<Arc<Shared>> = const { OnceCell::new() };
}

/// While this exists, the thread that has created it does not count towards the limit of its pool.
#[derive(Debug)]
#[must_use]
pub struct Aside(Option<Arc<Shared>>);

impl Drop for Aside {
    fn drop(&mut self) {
        if let Some(pool) = &self.0
            && let Some(workers) = pool.workers.lock().as_mut()
        {
            workers.aside -= 1;
        }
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
        self.0.queue.close();
    }
}

impl WorkerPool {
    /// Creates an empty pool. Its threads are called `name`, start on demand and exit when idle.
    pub fn new(name: impl Into<String>, max_threads: usize, max_queued: usize) -> Self {
        Self(Arc::new(Shared::new(name.into(), max_threads, max_queued)))
    }

    /// Creates a pool whose jobs may [step aside](Self::step_aside). In the worst case, it has a thread for
    /// each job that it has accepted.
    pub fn elastic(name: impl Into<String>, max_threads: usize, max_queued: usize) -> Self {
        Self(Arc::new(Shared { is_elastic: true, ..Shared::new(name.into(), max_threads, max_queued) }))
    }

    /// Lets another thread take the caller's place in its elastic pool, if it belongs to one. Call this
    /// before a wait that does not concern the jobs in the queue.
    pub fn step_aside() -> Aside {
        let pool = ELASTIC_POOL.with(|pool| pool.get().cloned());
        if let Some(pool) = &pool
            && let Some(workers) = pool.workers.lock().as_mut()
        {
            workers.aside += 1;
            if let Err(error) = pool.grow(workers, pool.unfinished.load(Ordering::Acquire)) {
                tracing::warn!(pool = pool.name, %error, "cannot replace a waiting thread; raise ulimit -u");
            }
        }
        Aside(pool)
    }

    /// Starts the first thread now, so that [`Self::execute`] cannot fail with [`PoolError::Spawn`]. If
    /// another thread is needed and cannot be started, the job then waits for one that exists.
    pub fn prestart(&self) -> std::io::Result<()> {
        if let Some(workers) = self.0.workers.lock().as_mut()
            && !workers.is_prestarted
        {
            workers.threads.push(self.0.spawn()?);
            workers.is_prestarted = true;
        }
        Ok(())
    }

    /// Submits a job without waiting for it.
    pub fn execute(&self, job: impl FnOnce() + Send + 'static) -> Result<(), PoolError> {
        let pool = &self.0;
        let mut workers = pool.workers.lock();
        let workers = workers.as_mut().ok_or(PoolError::ShutDown)?;
        let unfinished = pool.unfinished.load(Ordering::Acquire);
        if unfinished >= pool.max_threads.saturating_add(pool.max_queued) {
            return Err(PoolError::Full);
        }
        if let Err(error) = pool.grow(workers, unfinished + 1) {
            if !workers.is_prestarted {
                return Err(error.into());
            }
            tracing::warn!(pool = pool.name, %error, "a job must wait for a thread; raise ulimit -u");
        }
        pool.unfinished.fetch_add(1, Ordering::AcqRel);
        pool.queue.push(Box::new(job));
        Ok(())
    }

    /// Rejects new jobs and waits for the accepted ones. A job may call this; it does not wait for itself.
    pub fn shutdown(&self) {
        let Some(Workers { threads, .. }) = self.0.workers.lock().take() else { return };
        self.0.queue.close();
        for worker in threads.into_iter().filter(|worker| worker.thread().id() != thread::current().id()) {
            // Workers catch and log panics themselves.
            let _ = worker.join();
        }
    }
}

impl Shared {
    fn new(name: String, max_threads: usize, max_queued: usize) -> Self {
        Self {
            name,
            max_threads,
            max_queued,
            is_elastic: false,
            unfinished: AtomicUsize::new(0),
            queue: Queue::default(),
            workers: Mutex::new(Some(Workers::default())),
        }
    }

    fn thread_limit(&self, workers: &Workers) -> usize {
        self.max_threads.saturating_add(workers.aside)
    }

    /// Starts a thread if there are fewer than `jobs`, and the limit permits it.
    fn grow(self: &Arc<Self>, workers: &mut Workers, jobs: usize) -> std::io::Result<()> {
        if workers.threads.len() < jobs.min(self.thread_limit(workers)) {
            workers.threads.push(self.spawn()?);
        }
        Ok(())
    }

    fn spawn(self: &Arc<Self>) -> std::io::Result<JoinHandle<()>> {
        let pool = Arc::clone(self);
        crate::sync::spawn(&self.name, move || pool.work())
    }

    fn work(self: &Arc<Self>) {
        if self.is_elastic {
            ELASTIC_POOL.with(|pool| _ = pool.set(Arc::clone(self)));
        }
        loop {
            match self.queue.pop() {
                Next::Job(job) => {
                    if catch_unwind(AssertUnwindSafe(job)).is_err() {
                        tracing::error!(pool = self.name, "job panicked");
                    }
                    self.unfinished.fetch_sub(1, Ordering::AcqRel);
                    if self.is_elastic && self.try_retire(|workers| self.thread_limit(workers)) {
                        return;
                    }
                }
                Next::TimedOut => {
                    if self.try_retire(|_| self.unfinished.load(Ordering::Acquire).max(1)) {
                        return;
                    }
                }
                Next::Closed => return,
            }
        }
    }

    /// Removes the calling thread if there are more than `wanted`. Returns whether it did.
    fn try_retire(&self, wanted: impl FnOnce(&Workers) -> usize) -> bool {
        // The lock keeps `execute` from counting on this thread meanwhile.
        let mut workers = self.workers.lock();
        let Some(workers) = workers.as_mut() else { return false };
        let is_spare = workers.threads.len() > wanted(workers);
        if is_spare {
            let id = thread::current().id();
            workers.threads.retain(|worker| worker.thread().id() != id);
        }
        is_spare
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
        while pool.0.unfinished.load(Ordering::Acquire) > 1 {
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
        let has_one_thread = || pool.0.workers.lock().as_ref().unwrap().threads.len() == 1;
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

    #[test]
    fn jobs_that_step_aside_delay_no_others_and_the_pool_shrinks_afterwards() {
        let pool = WorkerPool::elastic("test", 2, 100);
        let (release, blocked) = unbounded::<()>();
        for _ in 0..50 {
            let blocked = blocked.clone();
            let wait = move || {
                let _aside = WorkerPool::step_aside();
                let _ = blocked.recv();
            };
            pool.execute(wait).unwrap();
        }
        thread_of_next_job(&pool);
        drop(release);
        while pool.0.workers.lock().as_ref().unwrap().threads.len() > 2 {
            thread_of_next_job(&pool);
        }
    }
}
