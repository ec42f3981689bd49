//! Compares the mutex and the allocator of libscifs with those of glibc, and measures collector pauses.

pub(crate) mod pauses;

use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use clap::Args;

use crate::cluster::{self, ClusterError};
use crate::comparison::Common;
use crate::report::{Bound, Report, Row, Unit};
use crate::sweep::Measurement;
use crate::worker::{Interrupts, WorkerError};

/// The name, the workload of `workloads.c`, its operations per round, and the required factor.
const WORKLOADS: [(&str, &str, u64, f64); 5] = [
    ("uncontended lock and unlock", "lock", 10_000_000, 5.0),
    ("task of 25 µs from a locked counter", "tasks", 20_000, 6.0),
    ("the same, counter on another page", "tasks-apart", 20_000, 6.0),
    ("small allocation and free", "alloc", 10_000_000, 3.0),
    ("the same, 10,000 objects at a time", "alloc-batch", 10_000_000, 3.0),
];

#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    common: Common,
    /// The scifs binary to benchmark, next to its libscifs.so [default: the one in this executable's
    /// directory].
    #[arg(long, value_name = "PATH")]
    scifs: Option<PathBuf>,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum HeapBenchError {
    #[error(transparent)]
    Worker(#[from] WorkerError),
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    #[error(transparent)]
    Heap(#[from] scifs_heap::Error),
    #[error("I/O failed during the benchmark: {0}")]
    Io(#[from] io::Error),
    #[error("cannot encode or decode JSON: {0}")]
    Json(#[from] serde_json::Error),
    #[error("{0}")]
    Failed(String),
}

pub(crate) fn compare(options: &Options) -> Result<ExitCode, HeapBenchError> {
    let (common, interrupts) = (&options.common, Interrupts::install()?);
    let scifs = std::path::absolute(cluster::scifs_binary(options.scifs.as_deref())?)?;
    let dir = tempfile::TempDir::with_prefix("scifs-bench-")?;
    let program = compile(dir.path(), scifs.parent().unwrap_or(&scifs))?;
    let cluster = cluster::start(&scifs, 2, "memory=1G", &interrupts)?;
    let paths: Vec<_> = cluster.mounts.iter().map(|mount| format!("{mount}/heap")).collect();
    let mut report = Report::new("two nodes against glibc on one machine".into(), common.rounds);
    for (name, workload, count, factor) in WORKLOADS.into_iter().filter(|(name, ..)| common.wants(name)) {
        let unit = if count > 1_000_000 { Unit::Nanoseconds } else { Unit::Latency };
        let mut row = Row::new(name.into(), None, unit, Some(Bound::Baseline(factor)));
        let count = (count * u64::from(common.effort) / 100).to_string();
        for _ in common.rounds_with_progress(name.into()) {
            for (series, library) in [(&mut row.baseline, "glibc"), (&mut row.subject, "scifs")] {
                interrupts.check()?;
                let output =
                    output_of(Command::new(&program).args([workload, library, &count]).args(&paths))?;
                series.push(Measurement { typical: serde_json::from_slice(&output)?, p99: None });
            }
            std::fs::remove_file(&paths[0])?;
        }
        report.add(row);
    }
    pauses::measure(common, &paths, &interrupts, &mut report)?;
    Ok(common.finish(&report)?)
}

fn compile(dir: &Path, libraries: &Path) -> Result<PathBuf, HeapBenchError> {
    std::fs::write(dir.join("workloads.c"), include_str!("workloads.c"))?;
    std::fs::write(dir.join("scifs.h"), include_str!("../../../client/include/scifs.h"))?;
    let mut cc = Command::new("cc");
    cc.current_dir(dir).args([
        "-O2",
        "-Wall",
        "-Wextra",
        "-Werror",
        "-I.",
        "workloads.c",
        "-pthread",
        "-lscifs",
    ]);
    output_of(cc.arg("-L").arg(libraries).arg(format!("-Wl,-rpath,{}", libraries.display())))?;
    Ok(dir.join("a.out"))
}

pub(crate) fn output_of(command: &mut Command) -> Result<Vec<u8>, HeapBenchError> {
    let output = command.output()?;
    if output.status.success() {
        return Ok(output.stdout);
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(HeapBenchError::Failed(format!("{command:?} failed ({}): {}", output.status, stderr.trim())))
}
