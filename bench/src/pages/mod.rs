//! Measures what it costs to move pages between two nodes, one by one and in bulk.
//!
//! A [`workload`] is a script of [`job`]s, which a load [`generator`] on each node runs. The access paths differ
//! only in how that process maps the file. Rounds alternate with those of the baseline, so that noise affects
//! both equally.

pub(crate) mod generator;
mod job;
mod mapping;
mod stream;
mod workload;

use std::fs::{self, File};
use std::path::Path;
use std::process::{Command, ExitCode};

use clap::{Args, ValueEnum};
use scifs_harness::Cluster;

pub(crate) use self::generator::Mismatch;
use self::stream::Protection;
use self::workload::{Baseline, Step, Workload};
use crate::comparison::Common;
use crate::counters::Counters;
use crate::error::{BenchError, io_error};
use crate::fabric::mode::Mode;
use crate::fabric::{self, FabricName};
use crate::heap;
use crate::measurement::{Measurement, PAGE_BYTES};
use crate::report::{Report, Row, Unit};
use crate::testbed::{self, Testbed, TestbedOptions, output_of};
use crate::worker::Worker;

#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    common: Common,
    /// How the processes map the file.
    #[arg(long, value_delimiter = ',', default_value = "mmap,exec,libscifs")]
    path: Vec<AccessPath>,
    /// Whether the receivers of SciFS and of the raw round trip poll before they sleep.
    #[arg(long, default_value = "spinning")]
    mode: Mode,
    /// Fabric between the nodes. With rdma, only the read miss is measured, against a raw RDMA READ.
    #[arg(long, default_value = "tcp")]
    fabric: FabricName,
    /// Mount with encrypt=off, and compare bulk transfers with plain TCP.
    #[arg(long)]
    unencrypted: bool,
    /// Additional mount options, such as lanes=4.
    #[arg(short = 'o', value_name = "OPTIONS")]
    mount_options: Vec<String>,
    #[command(flatten)]
    testbed: TestbedOptions,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum AccessPath {
    /// mmap, on the FUSE path
    Mmap,
    /// mmap under `scifs exec`, on the fast path
    Exec,
    /// The client library, on the fast path
    Libscifs,
}

impl AccessPath {
    fn name(self) -> &'static str {
        match self {
            Self::Mmap => "mmap",
            Self::Exec => "exec",
            Self::Libscifs => "libscifs",
        }
    }
}

/// One row of the report.
struct Case<'a> {
    name: String,
    workload: &'a Workload,
    path: AccessPath,
}

impl Options {
    fn cases<'a>(&self, workloads: &'a [Workload]) -> Vec<Case<'a>> {
        let mut cases = Vec::new();
        for workload in workloads {
            if self.fabric == FabricName::Rdma && workload.name != workload::READ_MISS {
                continue;
            }
            if workload.script.ignores_mapping() {
                cases.push(Case { name: workload.name.into(), workload, path: AccessPath::Mmap });
                continue;
            }
            for &path in &self.path {
                cases.push(Case { name: format!("{} ({})", workload.name, path.name()), workload, path });
            }
        }
        cases.retain(|case| self.common.wants(&case.name));
        cases
    }

    fn bulk_mebibytes(&self) -> usize {
        (workload::bulk_pages(self.common.effort) * PAGE_BYTES) >> 20
    }

    fn all_mount_options(&self) -> String {
        let mut options = vec![match self.fabric {
            // Each node holds the file, and may not have freed all of the previous one yet.
            FabricName::Tcp => format!("memory={}M", 2 * self.bulk_mebibytes() + 512),
            // The emulated guest has little memory, and its stalls must not trigger the failure detector.
            FabricName::Rdma => "fabric=verbs,memory=64M,failure_timeout_ms=30000".into(),
        }];
        options.push(match self.mode {
            Mode::Spinning => "spin_us=200".into(),
            Mode::Blocking => "spin_us=0".into(),
        });
        if self.unencrypted {
            options.push("encrypt=off".into());
        }
        options.extend_from_slice(&self.mount_options);
        options.join(",")
    }

    fn protection(&self) -> Protection {
        if self.unencrypted { Protection::Plain } else { Protection::Encrypted }
    }
}

pub(crate) fn compare(options: &Options) -> Result<ExitCode, BenchError> {
    let mount_options = options.all_mount_options();
    let title = format!("two nodes with {mount_options}, rates over {} MiB", options.bulk_mebibytes());
    let mut report = Report::new(title, options.common.rounds);
    let workloads = workload::all(options.common.effort);
    let cases = options.cases(&workloads);
    if !cases.is_empty() {
        let testbed = Testbed::new(&options.testbed)?;
        let bench = Bench { options, cluster: testbed.cluster(2, &mount_options)?, testbed };
        for case in cases {
            report.add(bench.row(case)?);
        }
    }
    Ok(options.common.finish(&report)?)
}

struct Bench<'a> {
    options: &'a Options,
    cluster: Cluster,
    testbed: Testbed,
}

impl Bench<'_> {
    fn row(&self, Case { name, workload, path }: Case<'_>) -> Result<Row, BenchError> {
        let mut row = Row::new(name.clone(), None, workload.unit);
        let before = Counters::read(self.cluster.nodes())?;
        for _ in self.options.common.rounds_with_progress(name.clone()) {
            let times = self.run(workload, path, [0, 1].map(|node| self.cluster.mountpoint(node)))?;
            let (baseline_name, baseline) = self.baseline(workload, &times)?;
            row.baseline_name = Some(baseline_name);
            row.baseline.push(baseline);
            row.subject.push(Measurement::of(times));
        }
        if path != AccessPath::Mmap
            && Counters::read(self.cluster.nodes())?.since(before).fast_path_faults == 0
        {
            return Err(BenchError::Failed(format!(
                "{name} did not use the fast path; `scifs exec --verbose` shows why"
            )));
        }
        Ok(row)
    }

    /// Names and measures the baseline of a round that took `times` on SciFS.
    fn baseline(
        &self,
        workload: &Workload,
        times: &[f64],
    ) -> Result<(&'static str, Measurement), BenchError> {
        let Options { mode, common: Common { effort, .. }, .. } = *self.options;
        Ok(match workload.baseline {
            Baseline::RoundTrip => match self.options.fabric {
                FabricName::Tcp => ("a raw round trip", fabric::raw_page_round_trip(mode, effort)?),
                FabricName::Rdma => ("a raw RDMA READ", fabric::raw_page_read(mode, effort)?),
            },
            Baseline::MinimalFetch => ("a minimal fetch", self.minimal_fetch(times.len())?),
            Baseline::Stream => {
                let bytes = workload.script.file_bytes();
                let protection = self.options.protection();
                let typical = stream::transfer(bytes, protection)?.as_nanos() as f64 / bytes as f64;
                (protection.baseline_name(), Measurement { typical, p99: None })
            }
            Baseline::Tmpfs => {
                let dir = testbed::tmpfs_dir()?;
                ("tmpfs", Measurement::of(self.run(workload, AccessPath::Mmap, [dir.path(); 2])?))
            }
            Baseline::FasterNode => {
                let typical = times.iter().copied().fold(f64::INFINITY, f64::min);
                ("the faster node", Measurement { typical, p99: None })
            }
        })
    }

    fn minimal_fetch(&self, pages: usize) -> Result<Measurement, BenchError> {
        let dir = tempfile::TempDir::with_prefix("scifs-bench-")?;
        let program = heap::compile(dir.path(), self.testbed.libraries(), include_str!("fetch.c"), &[])?;
        let output = output_of(Command::new(program).args([&pages.to_string(), self.options.mode.name()]))?;
        Ok(Measurement { typical: serde_json::from_str(&output)?, p99: None })
    }

    /// Runs a workload on a new file, and returns the times of its timed steps. `dirs` has each process's path
    /// to the same directory.
    fn run(&self, workload: &Workload, path: AccessPath, dirs: [&Path; 2]) -> Result<Vec<f64>, BenchError> {
        let script = &workload.script;
        let files = dirs.map(|dir| dir.join("file"));
        File::create_new(&files[0])
            .and_then(|file| file.set_len(script.file_bytes() as u64))
            .map_err(io_error("create the file"))?;
        let start = |process: usize| self.start_generator(path, &files[process], script.writes(process));
        let mut generators = [start(0)?, start(1)?];
        let mut times = Vec::new();
        for step in script.steps() {
            if step.is_timed && workload.unit == Unit::Rate {
                stream::warm_free_memory(script.file_bytes())?;
            }
            let step_times = run_step(step, &mut generators)?;
            if step.is_timed {
                times.extend(step_times);
            }
        }
        for generator in generators {
            generator.finish()?;
        }
        fs::remove_file(&files[0]).map_err(io_error("remove the file"))?;
        Ok(times)
    }

    fn start_generator(&self, path: AccessPath, file: &Path, writes: bool) -> Result<Worker, BenchError> {
        let program = std::env::current_exe()?;
        let mut command;
        if path == AccessPath::Exec {
            command = self.cluster.sandbox().command(&["exec", "--"]);
            command.arg(program);
        } else {
            command = Command::new(program);
        }
        command.arg(generator::COMMAND).arg(file);
        if path == AccessPath::Libscifs {
            command.arg("--libscifs");
        }
        if !writes {
            command.arg("--read-only");
        }
        Ok(Worker::start(&mut command, &self.testbed.interrupts)?)
    }
}

fn run_step(step: &Step, generators: &mut [Worker; 2]) -> Result<Vec<f64>, BenchError> {
    let mut busy = Vec::new();
    for (generator, job) in generators.iter_mut().zip(step.jobs) {
        if let Some(job) = job {
            generator.send(&serde_json::to_string(&job)?)?;
            busy.push(generator);
        }
    }
    let mut times = Vec::new();
    for generator in busy {
        times.extend(serde_json::from_str::<Vec<f64>>(&generator.line()?)?);
    }
    Ok(times)
}
