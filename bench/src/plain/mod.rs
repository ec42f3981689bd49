//! Measures programs that use only `open` and `mmap`, on their own and under `scifs exec`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use clap::Args;
use scifs_harness::Cluster;

use crate::bulk::stream::warm_free_memory;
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

const WORKLOADS: [Workload; 7] = [
    Workload {
        name: "exec: first-touch fill",
        baseline: "tmpfs",
        unit: Unit::Rate,
        run: |bench| bench.fill(bench.fast()),
    },
    Workload {
        name: "exec: table in random order",
        baseline: "in sequence",
        unit: Unit::Rate,
        run: Bench::lookup,
    },
    Workload {
        name: "exec: scattered update",
        baseline: "plain mapping",
        unit: Unit::Latency,
        run: Bench::update,
    },
    Workload {
        name: "exec: spinning hand-over",
        baseline: "plain mapping",
        unit: Unit::Latency,
        run: Bench::hand_over,
    },
    Workload {
        name: "fill a new file",
        baseline: "tmpfs",
        unit: Unit::Rate,
        run: |bench| bench.fill(bench.plain()),
    },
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
    fn fill(&self, writer: Command) -> Result<Round, BenchError> {
        let tmpfs = testbed::tmpfs_dir()?;
        let baseline = self.sweep(self.plain(), "fill", &tmpfs.path().join("file"))?;
        drop(tmpfs);
        let path = self.cluster.path(0, "file");
        let subject = self.sweep(writer, "fill", &path)?;
        self.sweep(self.fast(), "read", &self.cluster.path(1, "file"))?;
        fs::remove_file(path)?;
        Ok(Round { baseline, subject })
    }

    /// Times an operation on a file that another node has filled.
    fn remote(&self, command: Command, operation: &str) -> Result<Measurement, BenchError> {
        let path = self.cluster.path(0, "file");
        self.sweep(self.fast(), "fill", &path)?;
        let measured = self.sweep(command, operation, &self.cluster.path(1, "file"));
        fs::remove_file(path)?;
        measured
    }

    fn cold_read(&self) -> Result<Round, BenchError> {
        Ok(Round { baseline: self.remote(self.fast(), "read")?, subject: self.remote(self.plain(), "read")? })
    }

    fn lookup(&self) -> Result<Round, BenchError> {
        Ok(Round {
            baseline: self.remote(self.fast(), "read")?,
            subject: self.remote(self.fast(), "lookup")?,
        })
    }

    fn update(&self) -> Result<Round, BenchError> {
        Ok(Round {
            baseline: self.remote(self.plain(), "update")?,
            subject: self.remote(self.fast(), "update")?,
        })
    }

    fn hand_over(&self) -> Result<Round, BenchError> {
        let [baseline, _] = self.on_both_nodes(Self::plain, "turns", PAGE_BYTES, [0, 1])?;
        let [subject, _] = self.on_both_nodes(Self::fast, "turns", PAGE_BYTES, [0, 1])?;
        Ok(Round { baseline, subject })
    }

    fn hogwild(&self) -> Result<Round, BenchError> {
        let mut steps = self.on_both_nodes(Self::plain, "hogwild", MODEL_BYTES, [self.milliseconds; 2])?;
        steps.sort_by(|a, b| a.typical.total_cmp(&b.typical));
        Ok(Round { baseline: steps[0], subject: steps[1] })
    }

    /// Runs an operation on a file of zeros, on both nodes at once. Each has its own last argument.
    fn on_both_nodes(
        &self,
        program: fn(&Self) -> Command,
        operation: &str,
        bytes: usize,
        arguments: [u32; 2],
    ) -> Result<[Measurement; 2], BenchError> {
        let path = self.cluster.path(0, "shared");
        fs::write(&path, vec![0; bytes])?;
        let run = |node: usize| {
            let mut command = program(self);
            command.arg(operation).arg(self.cluster.path(node, "shared"));
            measure(command.args([bytes.to_string(), arguments[node].to_string()]))
        };
        let measured = std::thread::scope(|scope| {
            let other = scope.spawn(|| run(1));
            Ok([run(0)?, other.join().expect("measuring does not panic")?])
        });
        fs::remove_file(path)?;
        measured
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
        warm_free_memory(self.bytes)?;
        measure(command.arg(operation).arg(path).arg(self.bytes.to_string()))
    }
}

fn measure(command: &mut Command) -> Result<Measurement, BenchError> {
    Ok(Measurement { typical: serde_json::from_str(&output_of(command)?)?, p99: None })
}
