//! The resources that an idle daemon holds, and how far they may exceed those after the warm-up.

use std::fs;

use scifs_harness::Daemon;
use serde::Serialize;

use crate::chaos::Result;

/// The allocator keeps freed memory for each thread, and tables keep the capacity of their busiest moment.
const ANONYMOUS_SLACK_KIB: u64 = 16 << 10;
/// The request for the status, which is part of the measurement, briefly occupies the daemon.
const THREADS_SLACK: u64 = 2;
/// See [`THREADS_SLACK`].
const DESCRIPTORS_SLACK: u64 = 2;

#[derive(Clone, Copy, Debug, Serialize)]
pub struct Footprint {
    /// The resident part of the heap and the stacks.
    pub anonymous_kib: u64,
    /// The pages of files. The resident set would omit those that the daemon has not mapped.
    pub frames_kib: u64,
    pub threads: u64,
    pub descriptors: u64,
}

impl Footprint {
    pub(super) fn of(daemon: &Daemon) -> Result<Self> {
        let frames = daemon.try_status()?["memory"]["segments_bytes"].as_u64();
        let status = fs::read_to_string(format!("/proc/{}/status", daemon.pid()))?;
        Ok(Self {
            anonymous_kib: field(&status, "RssAnon:")?,
            frames_kib: frames.ok_or("scifs status lacks memory.segments_bytes")? >> 10,
            threads: field(&status, "Threads:")?,
            descriptors: fs::read_dir(format!("/proc/{}/fd", daemon.pid()))?.count() as u64,
        })
    }

    /// Describes each resource that has not returned to its level in `warm`.
    pub(super) fn excess_over(&self, warm: &Self) -> Vec<String> {
        let mut excess = Vec::new();
        for (resource, found, limit) in [
            ("KiB of anonymous memory", self.anonymous_kib, warm.anonymous_kib + ANONYMOUS_SLACK_KIB),
            // No file exists during a measurement.
            ("KiB of frames", self.frames_kib, 0),
            ("threads", self.threads, warm.threads + THREADS_SLACK),
            ("descriptors", self.descriptors, warm.descriptors + DESCRIPTORS_SLACK),
        ] {
            if found > limit {
                excess.push(format!("{found} {resource}, but the limit is {limit}"));
            }
        }
        excess
    }
}

/// Returns a number from the text of `/proc/PID/status`.
fn field(status: &str, key: &str) -> Result<u64> {
    let value = status.lines().find_map(|line| line.strip_prefix(key)?.split_whitespace().next());
    Ok(value.ok_or_else(|| format!("a daemon's status in /proc lacks {key}"))?.parse()?)
}
