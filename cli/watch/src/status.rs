//! What `scifs status` prints about jobs.

use scifs_command::{CliError, print};
use scifs_jobs::watch::RunningJob;
use serde_json::json;

use crate::report::Sampler;
use crate::{INTERVAL_DEFAULT, Subject, top};

/// Measures the jobs, and prints those that still run afterwards. Fails if a node does not answer.
pub fn print_jobs(jobs: &[RunningJob], as_json: bool) -> Result<(), CliError> {
    let measure = |job: &RunningJob| Sampler::new(Subject::from(job.clone())).measure(INTERVAL_DEFAULT);
    let results: Vec<_> = std::thread::scope(|scope| {
        let threads: Vec<_> = jobs.iter().map(|job| scope.spawn(move || measure(job))).collect();
        threads.into_iter().map(|thread| thread.join().expect("measuring does not panic")).collect()
    });
    let mut reports = Vec::new();
    let mut failure = None;
    for (job, result) in jobs.iter().zip(results) {
        match result {
            Ok(report) => reports.push(report),
            Err(_) if jobs.len() > 1 && job.has_ended() => {}
            Err(error) => failure = failure.or(Some(error)),
        }
    }
    if as_json {
        let jobs: Vec<_> = reports.iter().map(|report| &report.job).collect();
        print(&top::json(&json!({ "jobs": jobs })));
    } else if !reports.is_empty() {
        print(&reports.iter().map(top::text).collect::<Vec<_>>().join("\n"));
    }
    failure.map_or(Ok(()), Err)
}
