//! A background job that runs periodically or on request.

use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use crate::sync::{Condvar, Mutex};

/// Runs a job that may block, on a thread of its own. Runs never overlap, and all requests that arrive during one
/// share the next.
///
/// A task is created idle, so that it can be a field of the object that its job uses. Dropping it stops it.
#[derive(Debug, Default)]
pub struct Task {
    shared: Arc<Shared>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    is_requested: bool,
    is_running: bool,
    is_stopped: bool,
}

impl Task {
    /// Starts a thread called `name`. It runs `job` after each request, even an earlier one, and also when
    /// `interval` has passed since the previous run ended. May be called only once.
    pub fn start(
        &self,
        name: &str,
        interval: Option<Duration>,
        mut job: impl FnMut() + Send + 'static,
    ) -> io::Result<()> {
        let shared = Arc::clone(&self.shared);
        let run = move || {
            while shared.wait_until_due(interval) {
                job();
            }
        };
        *self.thread.lock() = Some(crate::sync::spawn(name, run)?);
        Ok(())
    }

    /// Requests a run that begins after this call. Does not block.
    pub fn request(&self) {
        self.shared.state.lock().is_requested = true;
        self.shared.changed.notify_one();
    }

    /// Returns whether the job is running, or has been requested and will run.
    pub fn is_busy(&self) -> bool {
        let state = self.shared.state.lock();
        state.is_running || (state.is_requested && !state.is_stopped)
    }

    /// Prevents further runs. Does not wait for the current one.
    pub fn stop(&self) {
        self.shared.state.lock().is_stopped = true;
        self.shared.changed.notify_one();
    }

    /// Prevents further runs and waits for the current one. The job itself must not call this.
    pub fn stop_and_wait(&self) {
        self.stop();
        let Some(thread) = self.thread.lock().take() else { return };
        if thread.join().is_err() {
            tracing::error!("a background task panicked");
        }
    }
}

impl Shared {
    /// Ends a run and blocks until the next one is due. Returns false once the task is stopped.
    fn wait_until_due(&self, interval: Option<Duration>) -> bool {
        let mut state = self.state.lock();
        state.is_running = false;
        let is_idle = |state: &mut State| !state.is_requested && !state.is_stopped;
        match interval {
            Some(interval) => self.changed.wait_while_for(&mut state, is_idle, interval),
            None => self.changed.wait_while(&mut state, is_idle),
        }
        state.is_requested = false;
        state.is_running = !state.is_stopped;
        state.is_running
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.stop();
    }
}

#[cfg(test)]
mod tests {
    use crossbeam_channel::{bounded, unbounded};

    use super::*;

    #[test]
    fn requests_during_a_run_share_the_next_one() {
        let (started, runs) = unbounded();
        let (release, released) = bounded(0);
        let task = Task::default();
        task.request();
        let job = move || {
            started.send(()).unwrap();
            released.recv().unwrap();
        };
        task.start("test", None, job).unwrap();
        runs.recv().unwrap();
        task.request();
        task.request();
        release.send(()).unwrap();
        runs.recv().unwrap();
        assert!(task.is_busy());
        release.send(()).unwrap();
        while task.is_busy() {
            std::thread::yield_now();
        }
        task.stop_and_wait();
        assert!(runs.recv().is_err());
    }

    #[test]
    fn a_periodic_task_runs_until_it_is_dropped() {
        let (started, runs) = unbounded();
        let task = Task::default();
        task.start("test", Some(Duration::from_millis(1)), move || started.send(()).unwrap()).unwrap();
        assert_eq!(runs.iter().take(3).count(), 3);
        drop(task);
        // The channel closes when the thread exits.
        while runs.recv().is_ok() {}
    }

    #[test]
    fn a_stopped_task_ignores_requests() {
        let task = Task::default();
        task.stop();
        task.request();
        assert!(!task.is_busy());
        let (started, runs) = unbounded();
        task.start("test", None, move || started.send(()).unwrap()).unwrap();
        assert!(runs.recv().is_err());
    }
}
