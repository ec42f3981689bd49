//! Holds the faults that wait for another node's sweep (`file/rival.rs`).

use std::collections::BTreeMap;

use scios::sync::Mutex;

pub(super) type Job = Box<dyn FnOnce() + Send>;

/// Every job belongs to a blocked thread, which bounds their number.
#[derive(Default)]
pub(super) struct Postponed(Mutex<State>);

#[derive(Default)]
struct State {
    jobs: BTreeMap<u64, Job>,
    last_id: u64,
    is_closed: bool,
}

impl Postponed {
    /// Returns the job's ID, or the job itself after [`Self::close`].
    pub(super) fn insert(&self, job: Job) -> Result<u64, Job> {
        let mut state = self.0.lock();
        if state.is_closed {
            return Err(job);
        }
        state.last_id += 1;
        let id = state.last_id;
        state.jobs.insert(id, job);
        Ok(id)
    }

    pub(super) fn run(&self, id: u64) {
        let job = self.0.lock().jobs.remove(&id);
        if let Some(job) = job {
            job();
        }
    }

    /// Runs all jobs now, and accepts no more.
    pub(super) fn close(&self) {
        let mut state = self.0.lock();
        state.is_closed = true;
        let jobs = std::mem::take(&mut state.jobs);
        drop(state);
        for job in jobs.into_values() {
            job();
        }
    }
}
