//! Measures what replicas and checkpoints cost, on nodes that each hold an equal part of the data.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use clap::Args;
use rustix::fs::XattrFlags;
use scifs_client::{Access, Segment};
use scifs_harness::Cluster;

use crate::comparison::Common;
use crate::error::BenchError;
use crate::measurement::{Measurement, PAGE_BYTES};
use crate::report::{Report, Row, Series, Unit};
use crate::testbed::{Testbed, TestbedOptions, output_of};

const MIB: usize = 1 << 20;
const REPLICATED_MIB: usize = 1024;
const CHECKPOINT_MIB: usize = 4096;
/// One page in this many changes between two checkpoints.
const CHANGE_INTERVAL: usize = 100;

/// What each of three nodes holds in the experiment of Plurix.
const SMALL_CHECKPOINT_MIB: [usize; 3] = [20, 40, 60];

const REPLICAS: &str = "write and fsync, 2 replicas against 1";
const FULL: &str = "full checkpoint against dd";
const INCREMENTAL: &str = "checkpoint of 1 % against a full one";
const PAUSE: &str = "longest pause of a writer in a checkpoint";

#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    common: Common,
    /// A directory on the disk to measure.
    #[arg(long, default_value = "/var/tmp")]
    dir: PathBuf,
    #[command(flatten)]
    testbed: TestbedOptions,
}

struct Benchmark<'a> {
    options: &'a Options,
    testbed: Testbed,
}

pub(crate) fn compare(options: &Options) -> Result<ExitCode, BenchError> {
    let common = &options.common;
    let benchmark = Benchmark { options, testbed: Testbed::new(&options.testbed)? };
    let replicated = REPLICATED_MIB * common.effort as usize / 100;
    let half = CHECKPOINT_MIB / 2 * common.effort as usize / 100;
    let title = format!("two nodes, {replicated} MiB replicated, checkpoints of {} MiB", 2 * half);
    let mut report = Report::new(title, common.rounds);
    if common.wants(REPLICAS) {
        report.add(benchmark.replicas(replicated)?);
    }
    if [FULL, INCREMENTAL, PAUSE].iter().any(|name| common.wants(name)) {
        for row in benchmark.checkpoints(half)? {
            if common.wants(row.workload()) {
                report.add(row);
            }
        }
    }
    for mib in SMALL_CHECKPOINT_MIB {
        let name = format!("checkpoint of three nodes with {mib} MiB each");
        if common.wants(&name) {
            report.add(benchmark.small_checkpoint(name, mib)?);
        }
    }
    Ok(common.finish(&report)?)
}

impl Benchmark<'_> {
    /// Starts two nodes that each have room for `mib` of data, and for a copy of it during a checkpoint.
    fn cluster(&self, mib: usize) -> Result<Cluster, BenchError> {
        self.testbed.cluster(2, &format!("memory={}M", 2 * mib + mib / 4 + 256))
    }

    fn replicas(&self, mib: usize) -> Result<Row, BenchError> {
        let mut row = Row::new(REPLICAS.into(), None, Unit::Milliseconds);
        for _ in self.options.common.rounds_with_progress(REPLICAS.into()) {
            for (series, replicas) in [(&mut row.baseline, b"1"), (&mut row.subject, b"2")] {
                let cluster = self.cluster(mib)?;
                let file = File::create(cluster.path(0, "data"))?;
                rustix::fs::fsetxattr(&file, "user.scifs.replicas", replicas, XattrFlags::empty())
                    .map_err(io::Error::from)?;
                record(series, timed(|| self.fill(&file, 0, mib))?, 1);
            }
        }
        Ok(row)
    }

    fn checkpoints(&self, mib_per_node: usize) -> Result<[Row; 3], BenchError> {
        let mut full = Row::new(FULL.into(), None, Unit::Rate);
        let mut incremental = Row::new(INCREMENTAL.into(), None, Unit::Milliseconds);
        let mut pause = Row::new(PAUSE.into(), None, Unit::Milliseconds);
        let cluster = self.cluster(mib_per_node)?;
        let dir = tempfile::TempDir::with_prefix_in("scifs-bench-", &self.options.dir)?;
        let paths = [0, 1].map(|node| cluster.path(node, &format!("data{node}")));
        let files = [File::create(&paths[0])?, File::create(&paths[1])?];
        for (node, file) in files.iter().enumerate() {
            self.fill(file, node * mib_per_node, mib_per_node)?;
        }
        let image = dir.path().join("image");
        let bytes = 2 * mib_per_node * MIB;
        let checkpoint = || self.checkpoint(&cluster, &image);
        for round in self.options.common.rounds_with_progress("checkpoints".into()) {
            record(&mut full.baseline, timed(|| dd(&image, bytes / MIB))?, bytes);
            remove(&image)?;
            let time = checkpoint()?;
            record(&mut full.subject, time, bytes);
            record(&mut incremental.baseline, time, 1);
            for file in &files {
                for page in (0..mib_per_node * MIB / PAGE_BYTES).step_by(CHANGE_INTERVAL) {
                    file.write_all_at(&round.to_le_bytes(), (page * PAGE_BYTES + 16) as u64)?;
                }
            }
            record(&mut incremental.subject, checkpoint()?, 1);
            remove(&image)?;

            let segment = Segment::map(&paths[1], Access::ReadWrite)?;
            if let Some(why) = segment.by_kernel() {
                return Err(BenchError::NotFastPath(why));
            }
            for offset in (0..segment.length()).step_by(PAGE_BYTES) {
                store(&segment, offset)?;
            }
            let (longest, time) = longest_store(&segment, checkpoint)?;
            record(&mut pause.subject, longest, 1);
            let (longest, _) = longest_store(&segment, || {
                timed(|| {
                    std::thread::sleep(time);
                    Ok(())
                })
            })?;
            record(&mut pause.baseline, longest, 1);
            remove(&image)?;
        }
        Ok([full, incremental, pause])
    }

    fn small_checkpoint(&self, name: String, mib_per_node: usize) -> Result<Row, BenchError> {
        const NODES: usize = 3;
        let mut row = Row::new(name.clone(), None, Unit::Milliseconds);
        row.baseline_name = Some("dd");
        let cluster = self.testbed.cluster(NODES, "memory=512M")?;
        for node in 0..NODES {
            let file = File::create(cluster.path(node, &format!("data{node}")))?;
            self.fill(&file, node * mib_per_node, mib_per_node)?;
        }
        let dir = tempfile::TempDir::with_prefix_in("scifs-bench-", &self.options.dir)?;
        let image = dir.path().join("image");
        for _ in self.options.common.rounds_with_progress(name) {
            record(&mut row.baseline, timed(|| dd(&image, NODES * mib_per_node))?, 1);
            remove(&image)?;
            record(&mut row.subject, self.checkpoint(&cluster, &image)?, 1);
            remove(&image)?;
        }
        Ok(row)
    }

    fn checkpoint(&self, cluster: &Cluster, image: &Path) -> Result<Duration, BenchError> {
        self.testbed.interrupts.check()?;
        let mut command = cluster.sandbox().command(&["checkpoint"]);
        command.arg(cluster.mountpoint(0)).arg(image);
        timed(|| output_of(&mut command).map(drop))
    }

    /// Writes and syncs pages that are all different, numbered from the MiB `first`.
    fn fill(&self, mut file: &File, first: usize, mib: usize) -> Result<(), BenchError> {
        let mut chunk = vec![0x5a; MIB];
        for number in first..first + mib {
            self.testbed.interrupts.check()?;
            for (offset, page) in (number * MIB..).step_by(PAGE_BYTES).zip(chunk.chunks_mut(PAGE_BYTES)) {
                page[..size_of::<usize>()].copy_from_slice(&offset.to_le_bytes());
            }
            file.write_all(&chunk)?;
        }
        Ok(file.sync_all()?)
    }
}

fn timed(work: impl FnOnce() -> Result<(), BenchError>) -> Result<Duration, BenchError> {
    let start = Instant::now();
    work().map(|()| start.elapsed())
}

fn record(series: &mut Series, time: Duration, units: usize) {
    series.push(Measurement { typical: time.as_nanos() as f64 / units as f64, p99: None });
}

fn dd(path: &Path, mib: usize) -> Result<(), BenchError> {
    let mut command = Command::new("dd");
    command.args(["if=/dev/zero", "bs=1M", "conv=fsync", "status=none"]);
    output_of(command.args([format!("of={}", path.display()), format!("count={mib}")]))?;
    Ok(())
}

/// Removes a file, and waits for the disk so that freeing its blocks does not delay the next measurement.
fn remove(path: &Path) -> io::Result<()> {
    std::fs::remove_file(path)?;
    Ok(rustix::fs::syncfs(File::open(path.with_file_name("."))?)?)
}

fn store(segment: &Segment, page_offset: usize) -> Result<(), scifs_client::Error> {
    segment.long_word(page_offset + 8)?.fetch_add(1, Ordering::Relaxed);
    Ok(())
}

/// Stores to each page in turn while `task` runs. Returns the longest time between two stores, and the
/// result.
fn longest_store(
    segment: &Segment,
    task: impl FnOnce() -> Result<Duration, BenchError> + Send,
) -> Result<(Duration, Duration), BenchError> {
    std::thread::scope(|scope| {
        let task = scope.spawn(task);
        let mut last = Instant::now();
        let mut longest = Duration::ZERO;
        for offset in (0..segment.length()).step_by(PAGE_BYTES).cycle().take_while(|_| !task.is_finished()) {
            store(segment, offset)?;
            let previous = std::mem::replace(&mut last, Instant::now());
            longest = longest.max(last - previous);
        }
        Ok((longest, task.join().expect("the task panicked")?))
    })
}
