//! Samples on a thread of its own, so that a display keeps responding when the local daemon does not.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::Target;
use super::report::{Activity, Health, Report, Sampler};
use scifs_command::CliError;

pub(crate) const HISTORY_SAMPLES_MAX: usize = 300;

/// A sample that is this late means that the local daemon is not answering.
const OVERDUE: Duration = Duration::from_secs(3);

#[derive(Clone)]
pub(crate) struct Feed {
    pub(crate) interval: Duration,
    pub(crate) report: Arc<Report>,
    /// The totals of the recent samples, the oldest first.
    pub(crate) history: VecDeque<(Instant, Activity)>,
    updated: Instant,
    /// Why the latest sample failed.
    error: Option<String>,
}

impl Feed {
    /// Takes the first sample, and continues until the process exits. Calls `notify` after each attempt.
    pub(crate) fn start(
        target: &Target,
        notify: impl Fn() + Send + 'static,
    ) -> Result<Arc<Mutex<Self>>, CliError> {
        let mut sampler = Sampler::new(&target.mountpoint);
        let interval = target.interval;
        let report = Arc::new(sampler.sample()?);
        let history = VecDeque::new();
        let feed =
            Arc::new(Mutex::new(Self { interval, report, history, updated: Instant::now(), error: None }));
        let shared = Arc::clone(&feed);
        std::thread::spawn(move || {
            loop {
                std::thread::sleep(interval);
                let result = sampler.sample();
                shared.lock().update(result);
                notify();
            }
        });
        Ok(feed)
    }

    fn update(&mut self, result: Result<Report, CliError>) {
        self.error = result.as_ref().err().map(ToString::to_string);
        let Ok(report) = result else { return };
        if self.history.len() == HISTORY_SAMPLES_MAX {
            self.history.pop_front();
        }
        self.updated = Instant::now();
        self.history.push_back((self.updated, report.total));
        self.report = Arc::new(report);
    }

    /// Returns the health and the problems. The health is unknown while the report is out of date.
    pub(crate) fn health(&self) -> (Option<Health>, Vec<String>) {
        let age = self.updated.elapsed();
        let overdue = (age > self.interval + OVERDUE).then_some("the local node does not answer");
        match self.error.as_deref().or(overdue) {
            Some(why) => (None, vec![format!("this view is {} s old: {why}", age.as_secs())]),
            None => (Some(self.report.health), self.report.problems.clone()),
        }
    }
}
