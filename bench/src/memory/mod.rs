//! Measures a program whose working set is three times the memory of its node.

use std::path::PathBuf;
use std::process::{Command, ExitCode};

use clap::Args;

use crate::cluster;
use crate::comparison::Common;
use crate::heap::{HeapBenchError, output_of};
use crate::report::{Bound, Report, Row, Unit};
use crate::sweep::Measurement;
use crate::worker::Interrupts;

const NODES: usize = 4;
const NODE_MIB: u64 = 256;
const ACCESSES: u64 = 600_000;
const PAGE_BYTES: f64 = 4096.0;

/// The figures that `workloads.c` prints, in order.
const ROWS: [(&str, Unit, Bound); 5] = [
    ("fill", Unit::Rate, Bound::Baseline(0.25)),
    ("hot set, loads: mean", Unit::Latency, Bound::Microseconds(20.0)),
    ("hot set, loads: worst", Unit::Latency, Bound::Microseconds(50_000.0)),
    ("hot set, increments: mean", Unit::Latency, Bound::Microseconds(20.0)),
    ("hot set, increments: worst", Unit::Latency, Bound::Microseconds(50_000.0)),
];

#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    common: Common,
    /// The scifs binary to benchmark, next to its libraries [default: the one in this executable's
    /// directory].
    #[arg(long, value_name = "PATH")]
    scifs: Option<PathBuf>,
}

pub(crate) fn compare(options: &Options) -> Result<ExitCode, HeapBenchError> {
    let (common, interrupts) = (&options.common, Interrupts::install()?);
    let scifs = std::path::absolute(cluster::scifs_binary(options.scifs.as_deref())?)?;
    let dir = tempfile::TempDir::with_prefix_in("scifs-bench-", "/dev/shm")?;
    let build = tempfile::TempDir::with_prefix("scifs-bench-")?;
    std::fs::write(build.path().join("workloads.c"), include_str!("workloads.c"))?;
    output_of(Command::new("cc").current_dir(&build).args([
        "-O2",
        "-Wall",
        "-Wextra",
        "-Werror",
        "workloads.c",
    ]))?;
    let program = build.path().join("a.out");
    let sizes = [3 * NODE_MIB, NODE_MIB / 4, (ACCESSES * u64::from(common.effort) / 100).max(1)]
        .map(|n| n.to_string());
    let run = |command: &mut Command| -> Result<[f64; ROWS.len()], HeapBenchError> {
        let mut nanos: [f64; ROWS.len()] = serde_json::from_slice(&output_of(command.args(&sizes))?)?;
        nanos[0] /= PAGE_BYTES;
        Ok(nanos)
    };
    let mut rows = ROWS.map(|(name, unit, bound)| Row::new(name.into(), None, unit, Some(bound)));
    for _ in common.rounds_with_progress("a working set beyond one node".into()) {
        interrupts.check()?;
        let baseline = run(Command::new(&program).arg(dir.path().join("file")))?;
        // The members announce freed memory only after some seconds.
        let cluster = cluster::start(&scifs, NODES, &format!("memory={NODE_MIB}M"), &interrupts)?;
        let file = format!("{}/file", cluster.mounts[0]);
        let subject = run(Command::new(&scifs).args(["exec", "--"]).arg(&program).arg(file))?;
        for (row, (baseline, subject)) in rows.iter_mut().zip(baseline.into_iter().zip(subject)) {
            row.baseline.push(Measurement { typical: baseline, p99: None });
            row.subject.push(Measurement { typical: subject, p99: None });
        }
    }
    let title =
        format!("one mapping of {} MiB on {NODES} nodes of {NODE_MIB} MiB, against tmpfs", 3 * NODE_MIB);
    let mut report = Report::new(title, common.rounds);
    rows.into_iter()
        .zip(ROWS)
        .filter(|(_, (name, ..))| common.wants(name))
        .for_each(|(row, _)| report.add(row));
    Ok(common.finish(&report)?)
}
