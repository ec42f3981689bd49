//! Measures how a process's CPU time is divided among its threads.

use std::collections::HashMap;
use std::ffi::OsString;
use std::fs;

use crate::error::{BenchError, io_error};
use crate::testbed;

/// Cumulative CPU times in nanoseconds.
pub(super) struct CpuTimes {
    by_thread: HashMap<OsString, f64>,
    /// Includes the threads that have exited, but has the resolution of a clock tick.
    process: f64,
}

impl CpuTimes {
    pub(super) fn of(pid: u32) -> Result<Self, BenchError> {
        let mut by_thread = HashMap::new();
        for task in
            fs::read_dir(format!("/proc/{pid}/task")).map_err(io_error("list the daemon's threads"))?
        {
            let task = task?;
            // The thread may have exited since.
            if let Ok(schedstat) = fs::read_to_string(task.path().join("schedstat"))
                && let Some(Ok(nanos)) = schedstat.split_whitespace().next().map(str::parse)
            {
                by_thread.insert(task.file_name(), nanos);
            }
        }
        match testbed::cpu_time_ns(pid) {
            Some(process) if !by_thread.is_empty() => Ok(Self { by_thread, process }),
            _ => {
                Err(BenchError::Failed(format!("cannot read the CPU times in /proc/{pid}/task/*/schedstat")))
            }
        }
    }

    /// Returns the share of the busiest thread, from 0 to 1. The threads that have exited count as one.
    pub(super) fn busiest_share_since(&self, before: &Self) -> f64 {
        let increase =
            |(thread, nanos): (&OsString, &f64)| nanos - before.by_thread.get(thread).unwrap_or(&0.0);
        let mut times: Vec<f64> = self.by_thread.iter().map(increase).collect();
        let exited = self.process - before.process - times.iter().sum::<f64>();
        times.push(exited.max(0.0));
        times.iter().copied().fold(0.0, f64::max) / times.iter().sum::<f64>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_share_counts_new_and_exited_threads() {
        let times = |threads: &[(&str, f64)], process| CpuTimes {
            by_thread: threads.iter().map(|(thread, nanos)| (thread.into(), *nanos)).collect(),
            process,
        };
        let before = times(&[("old", 100.0)], 100.0);
        assert_eq!(times(&[("old", 110.0), ("new", 30.0)], 140.0).busiest_share_since(&before), 0.75);
        assert_eq!(times(&[("old", 110.0), ("new", 10.0)], 200.0).busiest_share_since(&before), 0.8);
    }
}
