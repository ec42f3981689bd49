//! Compares transactions with the locks of libscifs, and a durable commit with msync.

use std::process::{Command, ExitCode};

use super::{Options, compile};
use crate::error::BenchError;
use crate::measurement::Measurement;
use crate::report::{Report, Row, Unit};
use crate::testbed::{Testbed, output_of};

struct Workload {
    name: &'static str,
    /// The name in `transactions.c`.
    argument: &'static str,
    baseline: &'static str,
    nodes: usize,
    replicas: u32,
    unit: Unit,
}

const WORKLOADS: [Workload; 3] = [
    Workload {
        name: "uncontended transfer",
        argument: "transfer",
        baseline: "scifs_mutex_t",
        nodes: 1,
        replicas: 1,
        unit: Unit::Nanoseconds,
    },
    Workload {
        name: "tree on four nodes, 99 % lookups",
        argument: "tree",
        baseline: "scifs_rwlock_t",
        nodes: 4,
        replicas: 1,
        unit: Unit::Nanoseconds,
    },
    Workload {
        name: "durable commit",
        argument: "durable",
        baseline: "store and msync",
        nodes: 2,
        replicas: 2,
        unit: Unit::Latency,
    },
];

/// The duration of a measurement at the default effort. The workloads differ too much for a fixed count.
const MILLISECONDS: u32 = 1000;

pub(crate) fn compare(options: &Options) -> Result<ExitCode, BenchError> {
    let common = &options.common;
    let testbed = Testbed::new(&options.testbed)?;
    let dir = tempfile::TempDir::with_prefix("scifs-bench-")?;
    let program = compile(dir.path(), testbed.libraries(), include_str!("transactions.c"), &[])?;
    let milliseconds = (MILLISECONDS * common.effort / 100).to_string();
    let mut report = Report::new("transactions against locks and msync".into(), common.rounds);
    for workload in WORKLOADS.iter().filter(|workload| common.wants(workload.name)) {
        let cluster =
            testbed.cluster(workload.nodes, &format!("memory=256M,replicas={}", workload.replicas))?;
        let paths: Vec<_> = (0..workload.nodes).map(|node| cluster.path(node, "heap")).collect();
        let mut row = Row::new(workload.name.into(), None, workload.unit);
        row.baseline_name = Some(workload.baseline);
        for _ in common.rounds_with_progress(workload.name.into()) {
            for (series, mode) in [(&mut row.baseline, "baseline"), (&mut row.subject, "transactions")] {
                testbed.interrupts.check()?;
                let arguments = [workload.argument, mode, &milliseconds];
                let output = output_of(Command::new(&program).args(arguments).args(&paths))?;
                series.push(Measurement { typical: serde_json::from_str(&output)?, p99: None });
                std::fs::remove_file(&paths[0])?;
            }
        }
        report.add(row);
    }
    Ok(common.finish(&report)?)
}
