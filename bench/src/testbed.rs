//! The system under test: a `scifs` binary, and the local clusters that it runs.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use clap::Args;
use scifs_harness::{Cluster, Sandbox};

use crate::error::BenchError;
use crate::worker::Interrupts;

/// Detects a hang. Checkpoints and the workloads in C take minutes with a high `--effort`.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(3600);

#[derive(Debug, Args)]
pub(crate) struct TestbedOptions {
    /// The scifs binary to benchmark, next to its libraries [default: the one in this executable's
    /// directory].
    #[arg(long, value_name = "PATH")]
    scifs: Option<PathBuf>,
}

pub(crate) struct Testbed {
    scifs: PathBuf,
    pub(crate) interrupts: Interrupts,
}

impl Testbed {
    pub(crate) fn new(options: &TestbedOptions) -> Result<Self, BenchError> {
        let scifs = match &options.scifs {
            Some(path) => std::path::absolute(path)?,
            None => scifs_harness::binary("scifs")?,
        };
        Ok(Self { scifs, interrupts: Interrupts::install()? })
    }

    pub(crate) fn scifs(&self) -> &Path {
        &self.scifs
    }

    /// Returns the directory that contains libscifs.so.
    pub(crate) fn libraries(&self) -> &Path {
        self.scifs.parent().unwrap_or(&self.scifs)
    }

    pub(crate) fn cluster(&self, nodes: usize, options: &str) -> Result<Cluster, BenchError> {
        self.interrupts.check()?;
        Ok(Cluster::start(Sandbox::with_program(&self.scifs, "bench")?, nodes, options)?)
    }
}

/// Creates a directory on tmpfs, for baselines in local shared memory.
pub(crate) fn tmpfs_dir() -> io::Result<tempfile::TempDir> {
    tempfile::TempDir::with_prefix_in("scifs-bench-", "/dev/shm")
}

/// Runs a command that must succeed, and returns its standard output.
pub(crate) fn output_of(command: &mut Command) -> Result<String, BenchError> {
    Ok(scifs_harness::run_within(command, COMMAND_TIMEOUT)?)
}

/// Returns the CPU time of all threads that a process has had, or `None` if it has been reaped. /proc has
/// that only in clock ticks, which are too coarse for a node that works for some tens of milliseconds.
#[allow(unsafe_code)]
pub(crate) fn cpu_time_ns(pid: u32) -> Option<f64> {
    let pid = pid.try_into().ok()?;
    let mut clock = 0;
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: each function only writes to the local variable that it is given.
    let is_read = unsafe {
        libc::clock_getcpuclockid(pid, &raw mut clock) == 0 && libc::clock_gettime(clock, &raw mut time) == 0
    };
    is_read.then_some(time.tv_sec as f64 * 1e9 + time.tv_nsec as f64)
}
