//! Measures a program whose working set is three times the memory of its node.

use std::process::{Command, ExitCode};

use clap::Args;

use crate::comparison::Common;
use crate::error::BenchError;
use crate::measurement::{Measurement, PAGE_BYTES};
use crate::report::{Report, Row, Unit};
use crate::testbed::{self, Testbed, TestbedOptions, output_of};

const NODES: usize = 4;
const NODE_MIB: u64 = 256;
const FILE_MIB: u64 = 3 * NODE_MIB;
const HOT_MIB: u64 = NODE_MIB / 4;
const ACCESSES: u64 = 600_000;

/// The figures that `workloads.c` prints, in order.
const ROWS: [(&str, Unit); 5] = [
    ("fill", Unit::Rate),
    ("hot set, loads: mean", Unit::Latency),
    ("hot set, loads: worst", Unit::Latency),
    ("hot set, increments: mean", Unit::Latency),
    ("hot set, increments: worst", Unit::Latency),
];

#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    common: Common,
    #[command(flatten)]
    testbed: TestbedOptions,
}

pub(crate) fn compare(options: &Options) -> Result<ExitCode, BenchError> {
    let common = &options.common;
    let testbed = Testbed::new(&options.testbed)?;
    let tmpfs = testbed::tmpfs_dir()?;
    let build = tempfile::TempDir::with_prefix("scifs-bench-")?;
    std::fs::write(build.path().join("workloads.c"), include_str!("workloads.c"))?;
    let mut cc = Command::new("cc");
    output_of(cc.current_dir(&build).args(["-O2", "-Wall", "-Wextra", "-Werror", "workloads.c"]))?;
    let program = build.path().join("a.out");

    let accesses = (ACCESSES * u64::from(common.effort) / 100).max(1);
    let mut rows = ROWS.map(|(name, unit)| Row::new(name.into(), None, unit));
    for _ in common.rounds_with_progress("a working set beyond one node".into()) {
        testbed.interrupts.check()?;
        let baseline = measure(Command::new(&program).arg(tmpfs.path().join("file")), accesses)?;
        // Each round needs a new cluster, because members announce freed memory only after some seconds.
        let cluster = testbed.cluster(NODES, &format!("memory={NODE_MIB}M"))?;
        let mut exec = cluster.sandbox().command(&["exec", "--"]);
        let subject = measure(exec.arg(&program).arg(cluster.path(0, "file")), accesses)?;
        for (index, row) in rows.iter_mut().enumerate() {
            row.baseline.push(baseline[index]);
            row.subject.push(subject[index]);
        }
    }

    let title = format!("one mapping of {FILE_MIB} MiB on {NODES} nodes of {NODE_MIB} MiB, against tmpfs");
    let mut report = Report::new(title, common.rounds);
    for row in rows {
        if common.wants(row.workload()) {
            report.add(row);
        }
    }
    Ok(common.finish(&report)?)
}

/// Runs `workloads.c`, given a command that ends with its file.
fn measure(command: &mut Command, accesses: u64) -> Result<[Measurement; ROWS.len()], BenchError> {
    command.args([FILE_MIB, HOT_MIB, accesses].map(|number| number.to_string()));
    let mut nanos: [f64; ROWS.len()] = serde_json::from_str(&output_of(command)?)?;
    // The program reports the fill per page, but a rate needs the time per byte.
    nanos[0] /= PAGE_BYTES as f64;
    Ok(nanos.map(|typical| Measurement { typical, p99: None }))
}
