//! Measures how long `scifs run` takes to save a job's state, and to resume the job after one of its three
//! nodes has been declared dead. The baseline is writing the same amount of data to tmpfs.

use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;
use scifs_harness::{ChildGuard, try_wait_for};

use crate::comparison::Common;
use crate::error::BenchError;
use crate::measurement::{Measurement, PAGE_BYTES};
use crate::membership::parse_size;
use crate::report::{Report, Row, Unit};
use crate::testbed::{Testbed, TestbedOptions, tmpfs_dir};

pub(crate) const COMMAND: &str = "restart-worker";
const MIB: u64 = 1 << 20;
const RANKS: u64 = 3;

const RESUME: &str = "resume after a node's failure is detected";
const CHECKPOINT: &str = "checkpoint";

#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    common: Common,
    /// The size of the job's state, such as 256M. The benchmark needs five times as much memory.
    #[arg(long, default_value = "1G", value_parser = parse_size)]
    size: u64,
    #[command(flatten)]
    testbed: TestbedOptions,
}

#[derive(Debug, Args)]
pub(crate) struct WorkerOptions {
    mib: u64,
}

pub(crate) fn compare(options: &Options) -> Result<ExitCode, BenchError> {
    let common = &options.common;
    let testbed = Testbed::new(&options.testbed)?;
    let mib = options.size.div_ceil(MIB);
    let title = format!("a job of {RANKS} ranks with {mib} MiB of state");
    let mut report = Report::new(title, common.rounds);
    let mut rows = [
        Row::new(CHECKPOINT.into(), None, Unit::Milliseconds),
        Row::new(RESUME.into(), None, Unit::Milliseconds),
    ];
    if rows.iter().any(|row| common.wants(row.workload())) {
        for _ in common.rounds_with_progress("restarts".into()) {
            let baseline = write_to_tmpfs(mib)?;
            for (row, time) in rows.iter_mut().zip(measure(&testbed, mib)?) {
                row.baseline.push(Measurement { typical: baseline.as_nanos() as f64, p99: None });
                row.subject.push(Measurement { typical: time.as_nanos() as f64, p99: None });
            }
        }
    }
    for row in rows.into_iter().filter(|row| common.wants(row.workload())) {
        report.add(row);
    }
    Ok(common.finish(&report)?)
}

fn write_to_tmpfs(mib: u64) -> io::Result<Duration> {
    let dir = tmpfs_dir()?;
    let start = Instant::now();
    fill(&File::create(dir.path().join("state"))?, 0..mib)?;
    Ok(start.elapsed())
}

/// Returns the times of the checkpoint and of the restart.
fn measure(testbed: &Testbed, mib: u64) -> Result<[Duration; 2], BenchError> {
    let options = format!("memory={}M,failure_timeout_ms=4000", 3 * mib + 256);
    let mut cluster = testbed.cluster(RANKS as usize, &options)?;
    let log = cluster.sandbox().path("output");
    let mut launchers = Vec::new();
    for rank in 0..RANKS as usize {
        let mut command = cluster.sandbox().command(&["run", "--job=bench", "--restarts=1", "--state"]);
        command.arg(cluster.path(rank, "job")).args([format!("--rank={rank}"), format!("--size={RANKS}")]);
        command.arg("--").arg(std::env::current_exe()?).args([COMMAND, &mib.to_string()]);
        let output = File::options().append(true).create(true).open(&log)?;
        launchers.push(ChildGuard(command.stdout(output.try_clone()?).stderr(output).spawn()?));
    }
    // Returns the time by which all ranks have printed a line.
    let wait_for_ranks = |line: &str| -> Result<Instant, BenchError> {
        testbed.interrupts.check()?;
        let text = || fs::read_to_string(&log).unwrap_or_default();
        let has_all =
            || (text().lines().filter(|it| *it == line).count() == RANKS as usize).then(Instant::now);
        Ok(try_wait_for(line, has_all).inspect_err(|_| eprint!("{}", text()))?)
    };
    let filled = wait_for_ranks("filled")?;
    let saved = wait_for_ranks("saved")?;
    // This node has the leader of both the cluster and the job.
    cluster.kill(0);
    let is_detected = || (cluster.status(1)["members"].as_array()?.len() < RANKS as usize).then(Instant::now);
    let detected = try_wait_for("the failure to be detected", is_detected)?;
    let resumed = wait_for_ranks("resumed")?;
    wait_for_ranks("verified")?;
    Ok([saved - filled, resumed - detected])
}

/// Returns a MiB of pages that differ from all others.
fn chunk(number: u64) -> Vec<u8> {
    let mut chunk = vec![0x5a; MIB as usize];
    for (offset, page) in (number * MIB..).step_by(PAGE_BYTES).zip(chunk.chunks_mut(PAGE_BYTES)) {
        page[..size_of::<u64>()].copy_from_slice(&offset.to_le_bytes());
    }
    chunk
}

fn fill(file: &File, mibs: Range<u64>) -> io::Result<()> {
    for number in mibs {
        file.write_all_at(&chunk(number), number * MIB)?;
    }
    Ok(())
}

/// Runs a rank, which saves its share of one file in the first attempt and verifies it in the second.
pub(crate) fn run_worker(options: &WorkerOptions) -> Result<ExitCode, BenchError> {
    let variable = |name| std::env::var(name).map_err(io::Error::other);
    let rank: u64 = variable("SCIFS_RANK")?.parse().map_err(io::Error::other)?;
    let share = options.mib * rank / RANKS..options.mib * (rank + 1) / RANKS;
    let path = Path::new(&variable("SCIFS_STATE")?).join("state");
    let file = File::options().read(true).write(true).create(true).truncate(false).open(path)?;
    if variable("SCIFS_RESTARTS")? == "0" {
        fill(&file, share)?;
        println!("filled");
        scifs_client::checkpoint()?;
        println!("saved");
    } else {
        println!("resumed");
        let mut found = vec![0; MIB as usize];
        for number in share {
            file.read_exact_at(&mut found, number * MIB)?;
            if found != chunk(number) {
                return Err(io::Error::other(format!("MiB {number} of the state is damaged")).into());
            }
        }
        println!("verified");
    }
    loop {
        std::thread::park();
    }
}
