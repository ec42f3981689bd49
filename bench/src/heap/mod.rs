//! Compares the mutex and the allocator of libscifs with those of glibc, and measures collector pauses.

pub(crate) mod pauses;
pub(crate) mod transactions;

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use clap::Args;

use crate::comparison::Common;
use crate::error::BenchError;
use crate::measurement::Measurement;
use crate::report::{Report, Row, Unit};
use crate::testbed::{Testbed, TestbedOptions, output_of};

/// The name, the workload of `workloads.c`, and its operations per round.
const WORKLOADS: [(&str, &str, u64); 5] = [
    ("uncontended lock and unlock", "lock", 10_000_000),
    ("task of 25 µs from a locked counter", "tasks", 20_000),
    ("the same, counter on another page", "tasks-apart", 20_000),
    ("small allocation and free", "alloc", 10_000_000),
    ("the same, 10,000 objects at a time", "alloc-batch", 10_000_000),
];

#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    pub(crate) common: Common,
    #[command(flatten)]
    pub(crate) testbed: TestbedOptions,
}

pub(crate) fn compare(options: &Options) -> Result<ExitCode, BenchError> {
    let common = &options.common;
    let testbed = Testbed::new(&options.testbed)?;
    let dir = tempfile::TempDir::with_prefix("scifs-bench-")?;
    let program = compile(dir.path(), testbed.libraries(), include_str!("workloads.c"), &[])?;
    let cluster = testbed.cluster(2, "memory=1G")?;
    let paths = [0, 1].map(|node| cluster.path(node, "heap"));
    let mut report = Report::new("two nodes against glibc on one machine".into(), common.rounds);
    for (name, workload, count) in WORKLOADS.into_iter().filter(|(name, ..)| common.wants(name)) {
        let unit = if count > 1_000_000 { Unit::Nanoseconds } else { Unit::Latency };
        let mut row = Row::new(name.into(), None, unit);
        let count = (count * u64::from(common.effort) / 100).to_string();
        for _ in common.rounds_with_progress(name.into()) {
            for (series, library) in [(&mut row.baseline, "glibc"), (&mut row.subject, "scifs")] {
                testbed.interrupts.check()?;
                let output =
                    output_of(Command::new(&program).args([workload, library, &count]).args(&paths))?;
                series.push(Measurement { typical: serde_json::from_str(&output)?, p99: None });
            }
            std::fs::remove_file(&paths[0])?;
        }
        report.add(row);
    }
    pauses::measure(common, &paths, &testbed.interrupts, &mut report)?;
    Ok(common.finish(&report)?)
}

/// Compiles a C program that uses libscifs, with further arguments for the linker.
pub(crate) fn compile(
    dir: &Path,
    libraries: &Path,
    source: &str,
    more: &[&str],
) -> Result<PathBuf, BenchError> {
    std::fs::write(dir.join("workloads.c"), source)?;
    std::fs::write(dir.join("scifs.h"), include_str!("../../../bindings/c/include/scifs.h"))?;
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
    output_of(cc.args(more).arg("-L").arg(libraries).arg(format!("-Wl,-rpath,{}", libraries.display())))?;
    Ok(dir.join("a.out"))
}
