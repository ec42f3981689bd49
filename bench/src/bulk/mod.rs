//! Benchmarks bulk transfers: a cold read of one large file through the fast path, against a bare TCP stream.
//! It also shows how well lanes spread that work over threads, and what they cost a single page fault.

pub(crate) mod stream;
mod threads;

use std::process::ExitCode;

use clap::Args;
use scifs_harness::Cluster;

use self::stream::Protection;
use self::threads::CpuTimes;
use crate::comparison::Common;
use crate::error::BenchError;
use crate::report::{Report, Row, Unit};
use crate::sweep::{Measurement, PAGE_BYTES, Samples};
use crate::testbed::{Testbed, TestbedOptions};
use crate::vm::generator;
use crate::vm::job::{Job, JobResult, Operation};
use crate::worker::Worker;

/// The misses are spread over many extents, and so over all lanes.
const MISS_PAGES: usize = 8192;

const MISS: &str = "4 KiB miss, lanes=4";
const BUSIEST_THREAD: &str = "busiest thread, lanes=4";

/// A cold read and its baseline.
struct ColdRead {
    name: &'static str,
    options: &'static str,
    protection: Protection,
}

const COLD_READS: [ColdRead; 2] = [
    ColdRead { name: "cold read", options: "encrypt=on", protection: Protection::Encrypted },
    ColdRead { name: "cold read, encrypt=off", options: "encrypt=off", protection: Protection::Plain },
];

const FOUR_LANES: ColdRead =
    ColdRead { name: "cold read, lanes=4", options: "lanes=4", protection: Protection::Encrypted };

#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    common: Common,
    /// Size of the file in MiB. The machine needs four times as much free memory.
    #[arg(long, default_value_t = 1024, value_parser = clap::value_parser!(u32).range(1..=1 << 20))]
    mib: u32,
    /// Additional mount options, such as spin_us=0.
    #[arg(short, value_name = "OPTIONS")]
    options: Option<String>,
    #[command(flatten)]
    testbed: TestbedOptions,
}

pub(crate) fn compare(options: &Options) -> Result<ExitCode, BenchError> {
    let common = &options.common;
    let mebibytes = (options.mib as usize * common.effort as usize).div_ceil(100);
    let bench = Bench { options, testbed: Testbed::new(&options.testbed)?, bytes: mebibytes << 20 };
    let mut report =
        Report::new(format!("{mebibytes} MiB between two nodes through libscifs"), common.rounds);
    for read in &COLD_READS {
        if common.wants(read.name) {
            report.add(bench.cold_read(read)?.rate);
        }
    }
    if common.wants(FOUR_LANES.name) || common.wants(BUSIEST_THREAD) {
        let rows = bench.cold_read(&FOUR_LANES)?;
        report.add(rows.rate);
        report.add(rows.busiest_thread);
    }
    if common.wants(MISS) {
        report.add(bench.miss()?);
    }
    Ok(common.finish(&report)?)
}

struct Bench<'a> {
    options: &'a Options,
    testbed: Testbed,
    bytes: usize,
}

struct ColdReadRows {
    rate: Row,
    /// Its share of the CPU time of the receiving daemon.
    busiest_thread: Row,
}

impl Bench<'_> {
    fn cluster(&self, options: &str) -> Result<Cluster, BenchError> {
        // Each node holds the file, and may not have freed all of the previous one yet.
        let mut options = format!("memory={}M,{options}", (self.bytes >> 20) * 2 + 128);
        if let Some(more) = &self.options.options {
            options = format!("{more},{options}");
        }
        self.testbed.cluster(2, &options)
    }

    fn cold_read(&self, read: &ColdRead) -> Result<ColdReadRows, BenchError> {
        let mut rate = Row::new(read.name.into(), None, Unit::Rate);
        rate.baseline_name = Some(read.protection.baseline_name());
        let mut busiest_thread = Row::new(BUSIEST_THREAD.into(), None, Unit::Percent);
        let per_byte = |nanos: f64| Measurement { typical: nanos / self.bytes as f64, p99: None };
        let cluster = self.cluster(read.options)?;
        let receiver = cluster.nodes()[1].pid();
        for round in self.options.common.rounds_with_progress(read.name.into()) {
            rate.baseline.push(per_byte(stream::transfer(self.bytes, read.protection)?.as_nanos() as f64));

            let mut file = self.create_file(&cluster, round, self.bytes / PAGE_BYTES, &[])?;
            stream::warm_free_memory(self.bytes)?;
            let before = CpuTimes::of(receiver)?;
            let elapsed_ns = file.read(Operation::Fetch)?.elapsed_ns;
            let share = CpuTimes::of(receiver)?.busiest_share_since(&before);
            file.remove()?;
            rate.subject.push(per_byte(elapsed_ns));
            busiest_thread.subject.push(Measurement { typical: share, p99: None });
        }
        Ok(ColdReadRows { rate, busiest_thread })
    }

    fn miss(&self) -> Result<Row, BenchError> {
        let mut row = Row::new(MISS.into(), None, Unit::Latency);
        row.baseline_name = Some("lanes=1");
        let one_lane = self.cluster("lanes=1")?;
        let four_lanes = self.cluster("lanes=4")?;
        let pages = MISS_PAGES.min(self.bytes / PAGE_BYTES);
        for round in self.options.common.rounds_with_progress(MISS.into()) {
            for (cluster, series) in [(&one_lane, &mut row.baseline), (&four_lanes, &mut row.subject)] {
                let mut file = self.create_file(cluster, round, pages, &["--sparse"])?;
                let samples = Samples { nanos: file.read(Operation::Load)?.nanos };
                series.push(samples.measured());
                file.remove()?;
            }
        }
        Ok(row)
    }

    /// Fills a new file on the first node, and maps it on the second.
    fn create_file(
        &self,
        cluster: &Cluster,
        round: u32,
        pages: usize,
        layout: &[&str],
    ) -> Result<SharedFile, BenchError> {
        let start = |node, flags: &[&str]| {
            let path = cluster.path(node, &format!("round-{round}")).display().to_string();
            let mut arguments = vec![generator::COMMAND.into(), format!("--pages={pages}"), path];
            arguments.extend(flags.iter().chain(layout).map(ToString::to_string));
            Worker::start(&arguments, &self.testbed.interrupts)
        };
        let mut writer = start(0, &["--make"])?;
        run(&mut writer, &Job::new(Operation::Fill, 0, 0..pages))?;
        Ok(SharedFile { reader: start(1, &[])?, writer, pages })
    }
}

/// A file that a process on each node has mapped.
struct SharedFile {
    reader: Worker,
    writer: Worker,
    pages: usize,
}

impl SharedFile {
    /// Reads and checks a word of every page on the second node.
    fn read(&mut self, operation: Operation) -> Result<JobResult, BenchError> {
        run(&mut self.reader, &Job::new(operation, 0, 0..self.pages))
    }

    fn remove(self) -> Result<(), BenchError> {
        self.reader.finish()?;
        Ok(self.writer.finish()?)
    }
}

fn run(worker: &mut Worker, job: &Job) -> Result<JobResult, BenchError> {
    worker.send(&serde_json::to_string(job)?)?;
    Ok(serde_json::from_str(&worker.line()?)?)
}
