//! Measures what paging costs the job, and tells the user if that is most of its time.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize};

use serde::Serialize;

use crate::clocks::{self, SECOND, seconds};
use crate::job;

/// A process is thrashing if it waits for this part of such a time.
const THRASHING_SHARE: f64 = 0.9;
const THRASHING_NANOS: i64 = 3 * SECOND;

/// This is a part of the job's table, and is valid when zeroed.
#[repr(C)]
pub(crate) struct Costs {
    far_peak_bytes: AtomicUsize,
    fetched_bytes: AtomicUsize,
    written_bytes: AtomicUsize,
    waited_nanos: AtomicI64,
    has_noted_thrashing: AtomicBool,
}

fn costs() -> &'static Costs {
    &job::table().paging_costs
}

pub(crate) fn note_far(bytes: usize) {
    costs().far_peak_bytes.fetch_max(bytes, SeqCst);
}

pub(crate) fn note_fetch(bytes: usize) {
    costs().fetched_bytes.fetch_add(bytes, SeqCst);
}

pub(crate) fn note_write(bytes: usize) {
    costs().written_bytes.fetch_add(bytes, SeqCst);
}

/// Measures the time that a process's threads spend in the pager, and tells the user if that is most of it.
#[derive(Debug)]
pub(crate) struct Stall {
    /// The threads that are in the pager, and the most that have been at once in this period.
    threads: i64,
    threads_max: i64,
    period_start: i64,
    waited_nanos: i64,
    /// What the job had fetched and written when the period began.
    traffic: (usize, usize),
    last_end: Option<i64>,
}

impl Stall {
    pub(crate) const fn new() -> Self {
        Self { threads: 0, threads_max: 0, period_start: 0, waited_nanos: 0, traffic: (0, 0), last_end: None }
    }

    pub(crate) fn begin(&mut self) {
        self.threads += 1;
        self.threads_max = self.threads_max.max(self.threads);
    }

    pub(crate) fn end(&mut self, started: i64, is_paging: bool) {
        self.threads -= 1;
        if !is_paging {
            return;
        }
        let now = clocks::now();
        let costs = costs();
        costs.waited_nanos.fetch_add(now - started, SeqCst);
        self.waited_nanos += now - started;
        self.last_end = Some(now);
        let elapsed = now - self.period_start;
        if elapsed < THRASHING_NANOS {
            return;
        }
        let traffic = (costs.fetched_bytes.load(SeqCst), costs.written_bytes.load(SeqCst));
        // A program that only fills its memory has not shown yet how it uses that.
        let is_fetching = traffic.0 - self.traffic.0 > (traffic.1 - self.traffic.1) / 2;
        let share = self.waited_nanos as f64 / (elapsed * self.threads_max.max(1)) as f64;
        if is_fetching && share > THRASHING_SHARE && !costs.has_noted_thrashing.swap(true, SeqCst) {
            job::say(&format!(
                "the program is thrashing: it spends {:.0} % of its time waiting for memory on other nodes; give this \
                 host more memory, or let the program work on less data at a time",
                100.0 * share.min(1.0)
            ));
        }
        *self = Self { threads_max: self.threads, period_start: now, waited_nanos: 0, traffic, ..*self };
    }

    pub(crate) fn nanos_since_last(&self) -> i64 {
        self.last_end.map_or(i64::MAX, |time| clocks::now() - time)
    }
}

/// What paging has cost the job so far. The field names are part of `--profile-json`.
#[derive(Debug, Serialize)]
pub(crate) struct Summary {
    /// The most memory that has been only on other nodes.
    pub(crate) peak_bytes: usize,
    pub(crate) written_bytes: usize,
    pub(crate) fetched_bytes: usize,
    /// The sum for all threads.
    pub(crate) waited_seconds: f64,
}

impl Summary {
    pub(crate) fn so_far() -> Self {
        let costs = costs();
        Self {
            peak_bytes: costs.far_peak_bytes.load(SeqCst),
            written_bytes: costs.written_bytes.load(SeqCst),
            fetched_bytes: costs.fetched_bytes.load(SeqCst),
            waited_seconds: seconds(costs.waited_nanos.load(SeqCst)),
        }
    }
}

/// Formats a size for the user.
pub(crate) fn size(bytes: usize) -> String {
    if bytes >= 10 << 30 {
        format!("{:.1} GiB", bytes as f64 / f64::from(1 << 30))
    } else {
        format!("{} MiB", bytes.div_ceil(1 << 20))
    }
}
