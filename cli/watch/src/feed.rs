//! Samples on a thread of its own, so that a display keeps responding when the local daemon does not.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::Subject;
use super::report::{Activity, Condition, Report, Sampler};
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
    has_ended: bool,
}

impl Feed {
    /// Takes the first sample, and continues until the process exits or the job ends. Calls `notify` after
    /// each attempt.
    pub(crate) fn start(
        subject: Subject,
        interval: Duration,
        notify: impl Fn() + Send + 'static,
    ) -> Result<Arc<Mutex<Self>>, CliError> {
        let mut sampler = Sampler::new(subject.clone());
        let report = Arc::new(sampler.sample()?);
        let history = VecDeque::new();
        let feed = Self { interval, report, history, updated: Instant::now(), error: None, has_ended: false };
        let feed = Arc::new(Mutex::new(feed));
        let shared = Arc::clone(&feed);
        std::thread::spawn(move || {
            loop {
                std::thread::sleep(interval);
                let result = sampler.sample();
                if result.is_err() && subject.has_ended() {
                    shared.lock().has_ended = true;
                    return notify();
                }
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
        self.history.push_back((self.updated, report.plotted()));
        self.report = Arc::new(report);
    }

    /// Returns the condition and the problems.
    pub(crate) fn condition(&self) -> (Condition, Vec<String>) {
        if self.has_ended {
            return (
                Condition::Ended,
                vec!["the job has ended on this host; this is its last sample".into()],
            );
        }
        let age = self.updated.elapsed();
        let overdue = (age > self.interval + OVERDUE).then_some("the local node does not answer");
        match self.error.as_deref().or(overdue) {
            Some(why) => (Condition::Unknown, vec![format!("this view is {} s old: {why}", age.as_secs())]),
            None => self.report.condition(),
        }
    }
}
