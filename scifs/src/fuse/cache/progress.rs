//! Finds out whether a thread has applied the reply to its request, which FUSE does not report.
//!
//! The reply wakes the thread, which applies it within microseconds of CPU time and without an interruptible
//! sleep. It has therefore done so if it is seen in such a sleep, has stopped or exited, or has run for long.

use std::collections::BTreeMap;
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};

use super::engine::Request;
use crate::fuse::processes::state_of;

/// Far more CPU time than applying a reply takes.
const RUN_TIME_MIN: Duration = Duration::from_millis(2);

/// The CPU time of each running thread when it was first examined.
#[derive(Default)]
pub(super) struct Progress(BTreeMap<Request, Duration>);

impl Progress {
    /// Returns whether the reply to a request is known to be applied. It must have been sent before this
    /// call.
    pub(super) fn is_applied(&mut self, request: Request) -> bool {
        let Some(thread) = Pid::from_raw(request.thread.cast_signed()) else { return false };
        match state_of(thread) {
            Some(b'S' | b'T' | b't' | b'Z' | b'X') => true,
            Some(_) => run_time(thread)
                .is_some_and(|time| time >= *self.0.entry(request).or_insert(time) + RUN_TIME_MIN),
            // With `hidepid`, the threads of other users are missing too.
            None => test_kill_process(thread) == Err(Errno::SRCH),
        }
    }
}

fn run_time(thread: Pid) -> Option<Duration> {
    let statistics = std::fs::read_to_string(format!("/proc/{thread}/schedstat")).ok()?;
    statistics.split(' ').next()?.parse().ok().map(Duration::from_nanos)
}
