//! A thread of the coordinator that can be asked to stop.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use super::Result;
use super::abort::Abort;

pub(super) struct Task {
    should_stop: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

impl Task {
    /// Runs `work`, which gets a test for the request to stop. Its error fails the run.
    pub(super) fn spawn(
        abort: &Abort,
        work: impl FnOnce(&dyn Fn() -> bool) -> Result + Send + 'static,
    ) -> Self {
        let should_stop = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&should_stop);
        let abort = abort.clone();
        let thread = std::thread::spawn(move || {
            if let Err(error) = work(&|| flag.load(Ordering::SeqCst)) {
                abort.fail(error.to_string());
            }
        });
        Self { should_stop, thread }
    }

    /// Stops some tasks, and waits until they have ended.
    pub(super) fn stop_all(tasks: Vec<Self>, abort: &Abort) -> Result {
        for task in &tasks {
            task.should_stop.store(true, Ordering::SeqCst);
        }
        let have_ended = || tasks.iter().all(|task| task.thread.is_finished());
        abort.retry(|| have_ended().then_some(()).ok_or("an application has not exited".into()))?;
        abort.check()
    }
}
