//! Benchmarks the FUSE path: runs a load generator on two SciFS mounts. Its rounds alternate with those of the
//! baseline, so that noise affects both equally.

pub(crate) mod load;
mod workload;

use std::path::Path;
use std::process::ExitCode;

use clap::Args;
use scifs_harness::Cluster;

use self::workload::{WORKLOADS, Workload};
use crate::comparison::Common;
use crate::error::BenchError;
use crate::mode::{MODES, Mode};
use crate::report::{Report, Row};
use crate::sweep::Measurement;
use crate::testbed::{self, Testbed, TestbedOptions};
use crate::worker::Worker;

#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    common: Common,
    /// Microseconds that receivers poll before blocking, in spinning mode.
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    spin_us: u64,
    #[command(flatten)]
    testbed: TestbedOptions,
}

pub(crate) fn compare(options: &Options) -> Result<ExitCode, BenchError> {
    let common = &options.common;
    let testbed = Testbed::new(&options.testbed)?;
    let mut report = Report::new(format!("two mounts of scifs, spin_us={}", options.spin_us), common.rounds);
    for mode in MODES {
        let is_wanted = |workload: &Workload| common.wants(&mode.label(workload.name()));
        let wanted: Vec<_> = WORKLOADS.into_iter().filter(is_wanted).collect();
        if wanted.is_empty() {
            continue;
        }
        let cluster = testbed.cluster(2, &testbed::mount_options(mode.spin_us(options.spin_us)))?;
        let bench = Bench { common, testbed: &testbed, mode, cluster };
        for workload in wanted {
            report.add(bench.row(workload)?);
        }
    }
    Ok(common.finish(&report)?)
}

/// State shared by all workloads of one mode.
struct Bench<'a> {
    common: &'a Common,
    testbed: &'a Testbed,
    mode: Mode,
    cluster: Cluster,
}

impl Bench<'_> {
    fn row(&self, workload: Workload) -> Result<Row, BenchError> {
        let baseline = workload.baseline();
        let mut row = Row::new(workload.name().into(), Some(self.mode.name()), workload.unit());
        row.baseline_name = Some(baseline.name());
        for round in self.common.rounds_with_progress(self.mode.label(workload.name())) {
            row.baseline.push(baseline.measure(self.mode, self.common.effort, || self.on_tmpfs(workload))?);
            row.subject.push(self.on_scifs(workload, round)?);
        }
        Ok(row)
    }

    fn on_scifs(&self, workload: Workload, round: u32) -> Result<Measurement, BenchError> {
        let name = format!("{}-{round}", workload.argument());
        self.load(workload, &self.cluster.path(0, &name), &self.cluster.path(1, &name))
    }

    fn on_tmpfs(&self, workload: Workload) -> Result<Measurement, BenchError> {
        let dir = testbed::tmpfs_dir()?;
        let file = dir.path().join("file");
        self.load(workload, &file, &file)
    }

    fn load(&self, workload: Workload, first: &Path, second: &Path) -> Result<Measurement, BenchError> {
        let arguments = [
            load::COMMAND.into(),
            workload.argument(),
            first.display().to_string(),
            second.display().to_string(),
            format!("--effort={}", self.common.effort),
        ];
        Ok(serde_json::from_str(&Worker::run(&arguments, &self.testbed.interrupts)?)?)
    }
}
