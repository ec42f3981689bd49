//! Measures programs that use only `open` and `mmap`, and do not run under `scifs exec`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use clap::Args;
use scifs_harness::Cluster;

use crate::comparison::Common;
use crate::error::BenchError;
use crate::report::{Report, Row, Unit};
use crate::sweep::{Measurement, PAGE_BYTES};
use crate::testbed::{self, Testbed, TestbedOptions, output_of};

const FILE_PAGES: usize = (256 << 20) / PAGE_BYTES;
const MODEL_BYTES: usize = 1 << 20;
const HOGWILD_MILLISECONDS: u32 = 3000;

#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    common: Common,
    #[command(flatten)]
    testbed: TestbedOptions,
}

/// One round of a workload.
struct Round {
    baseline: Measurement,
    subject: Measurement,
}

struct Workload {
    name: &'static str,
    baseline: &'static str,
    unit: Unit,
    run: fn(&Bench) -> Result<Round, BenchError>,
}

const WORKLOADS: [Workload; 3] = [
    Workload { name: "fill a new file", baseline: "tmpfs", unit: Unit::Rate, run: Bench::fill },
    Workload {
        name: "cold read, writable mapping",
        baseline: "scifs exec",
        unit: Unit::Rate,
        run: Bench::cold_read,
    },
    Workload {
        name: "dense Hogwild, the slower node",
        baseline: "the faster node",
        unit: Unit::Frequency,
        run: Bench::hogwild,
    },
];

struct Bench {
    cluster: Cluster,
    program: PathBuf,
    bytes: usize,
    milliseconds: u32,
}

pub(crate) fn compare(options: &Options) -> Result<ExitCode, BenchError> {
    let common = &options.common;
    let testbed = Testbed::new(&options.testbed)?;
    let build = tempfile::TempDir::with_prefix("scifs-bench-")?;
    fs::write(build.path().join("workloads.c"), include_str!("workloads.c"))?;
    let mut cc = Command::new("cc");
    output_of(cc.current_dir(&build).args(["-O2", "-Wall", "-Wextra", "-Werror", "workloads.c"]))?;
    let bench = Bench {
        cluster: testbed.cluster(2, "memory=1G")?,
        program: build.path().join("a.out"),
        // The file must fit into the memory of one node.
        bytes: FILE_PAGES * common.effort.min(200) as usize / 100 * PAGE_BYTES,
        milliseconds: HOGWILD_MILLISECONDS * common.effort / 100,
    };

    let mut report = Report::new(format!("plain mappings of {} MiB", bench.bytes >> 20), common.rounds);
    for workload in WORKLOADS.iter().filter(|workload| common.wants(workload.name)) {
        let mut row = Row::new(workload.name.into(), None, workload.unit);
        row.baseline_name = Some(workload.baseline);
        for _ in common.rounds_with_progress(workload.name.into()) {
            testbed.interrupts.check()?;
            let round = (workload.run)(&bench)?;
            row.baseline.push(round.baseline);
            row.subject.push(round.subject);
        }
        report.add(row);
    }
    Ok(common.finish(&report)?)
}

impl Bench {
    fn fill(&self) -> Result<Round, BenchError> {
        let tmpfs = testbed::tmpfs_dir()?;
        let baseline = self.sweep(self.plain(), "fill", &tmpfs.path().join("file"))?;
        drop(tmpfs);
        let path = self.cluster.path(0, "file");
        let subject = self.sweep(self.plain(), "fill", &path)?;
        self.sweep(self.fast(), "read", &self.cluster.path(1, "file"))?;
        fs::remove_file(path)?;
        Ok(Round { baseline, subject })
    }

    fn cold_read(&self) -> Result<Round, BenchError> {
        let read = |reader: Command| {
            let path = self.cluster.path(0, "file");
            self.sweep(self.fast(), "fill", &path)?;
            let measured = self.sweep(reader, "read", &self.cluster.path(1, "file"));
            fs::remove_file(path)?;
            measured
        };
        Ok(Round { baseline: read(self.fast())?, subject: read(self.plain())? })
    }

    fn hogwild(&self) -> Result<Round, BenchError> {
        let path = self.cluster.path(0, "model");
        fs::write(&path, vec![0; MODEL_BYTES])?;
        let train = |node: usize| {
            let mut command = self.plain();
            command.arg("hogwild").arg(self.cluster.path(node, "model"));
            measure(command.args([MODEL_BYTES.to_string(), self.milliseconds.to_string()]))
        };
        let mut steps = std::thread::scope(|scope| {
            let other = scope.spawn(|| train(1));
            Ok::<_, BenchError>([train(0)?, other.join().expect("measuring does not panic")?])
        })?;
        fs::remove_file(path)?;
        steps.sort_by(|a, b| a.typical.total_cmp(&b.typical));
        Ok(Round { baseline: steps[0], subject: steps[1] })
    }

    fn plain(&self) -> Command {
        Command::new(&self.program)
    }

    fn fast(&self) -> Command {
        let mut command = self.cluster.sandbox().command(&["exec", "--"]);
        command.arg(&self.program);
        command
    }

    fn sweep(&self, mut command: Command, operation: &str, path: &Path) -> Result<Measurement, BenchError> {
        measure(command.arg(operation).arg(path).arg(self.bytes.to_string()))
    }
}

fn measure(command: &mut Command) -> Result<Measurement, BenchError> {
    Ok(Measurement { typical: serde_json::from_str(&output_of(command)?)?, p99: None })
}
