//! Measures how long unrelated I/O stalls while an empty node joins and leaves a cluster that holds much
//! data. The baseline is the same I/O for the same time without a membership change.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use clap::Args;
use indicatif::{ProgressIterator, ProgressStyle};
use scifs::options::{Amount, Size};

use crate::cluster::{self, ClusterError};
use crate::comparison::Common;
use crate::report::{Bound, Report, Row, Unit};
use crate::sweep::Measurement;
use crate::worker::{Interrupts, MountDir, WorkerError};

const REQUIRED_MS: f64 = 250.0;
const GOAL_MS: f64 = 20.0;

const EXTENT_BYTES: u64 = 2 << 20;
/// The probes cycle through this many extents, so that they visit nearly all shards and registrars.
const PROBE_EXTENTS: u64 = 128;
const PROBE_INTERVAL: Duration = Duration::from_millis(1);
/// How long probing continues after a command returns, because recovery may still be in progress.
const TAIL: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    common: Common,
    /// The amount of data that n2 holds, such as 256M or 12G.
    #[arg(long, default_value = "12G", value_parser = parse_size)]
    size: u64,
    /// The scifs binary to benchmark [default: the one in this executable's directory].
    #[arg(long, value_name = "PATH")]
    scifs: Option<PathBuf>,
}

fn parse_size(text: &str) -> Result<u64, String> {
    match Size::parse(text).map_err(|error| error.to_string())?.amount() {
        Amount::Bytes(bytes) => Ok(bytes),
        Amount::Millionths(_) => Err("specify a size in bytes, such as 12G".into()),
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum MembershipError {
    #[error(transparent)]
    Worker(#[from] WorkerError),
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    #[error("I/O failed during the benchmark: {0}")]
    Io(#[from] io::Error),
    #[error("cannot encode or decode JSON: {0}")]
    Json(#[from] serde_json::Error),
    #[error("the benchmark needs {needed} MiB of memory, but {available} MiB are available; lower --size")]
    Memory { needed: u64, available: u64 },
}

#[derive(Clone, Copy)]
enum Probe {
    /// n2 writes and reads pages that it owns.
    Local,
    /// One node writes a page and the other reads it.
    Remote,
    /// One node writes to an untouched extent, which needs a home, and the other reads it.
    NewExtent,
}

const PROBES: [(Probe, &str); 3] =
    [(Probe::Local, "local pages"), (Probe::Remote, "remote faults"), (Probe::NewExtent, "new extents")];

pub(crate) fn compare(options: &Options) -> Result<ExitCode, MembershipError> {
    let Options { common, size, .. } = options;
    let title = format!(
        "longest stall with {} MiB held on n2 (required: {REQUIRED_MS} ms, goal: {GOAL_MS} ms)",
        size >> 20
    );
    let mut report = Report::new(title, common.rounds);
    let names = ["join", "leave"].map(|change| PROBES.map(|(_, probe)| format!("{change}: {probe}")));
    if names.as_flattened().iter().any(|name| common.wants(name)) {
        let bound = Some(Bound::Microseconds(REQUIRED_MS * 1000.0));
        let mut rows =
            names.clone().map(|names| names.map(|name| Row::new(name, None, Unit::Latency, bound)));
        measure(options, &mut rows)?;
        let rows = names.as_flattened().iter().zip(rows.into_iter().flatten());
        rows.filter(|(name, _)| common.wants(name)).for_each(|(_, row)| report.add(row));
    }
    Ok(common.finish(&report)?)
}

fn measure(options: &Options, [join, leave]: &mut [[Row; PROBES.len()]; 2]) -> Result<(), MembershipError> {
    let (scifs, interrupts) = (cluster::scifs_binary(options.scifs.as_deref())?, Interrupts::install()?);
    // The headroom keeps n2 from moving pages to n1.
    let memory_mib = (options.size >> 20) * 9 / 8 + 512;
    check_memory(memory_mib)?;
    let cluster = cluster::start(&scifs, 2, &format!("memory={memory_mib}M"), &interrupts)?;
    let [n1, n2] = cluster.mounts.as_slice() else { return Err(ClusterError::Mounts.into()) };
    fill(&File::create(format!("{n2}/held"))?, options.size, &interrupts)?;

    let status: serde_json::Value =
        serde_json::from_slice(&cluster::run(&scifs, &["status", n1, "--json"])?)?;
    let address = status["address"].as_str().unwrap_or_default();
    let visitor = Visitor { scifs: &scifs, dir: MountDir::new("n3")? };
    let mountpoint = visitor.dir.path().to_string_lossy();
    let mount = [address, &mountpoint, "-o", "listen=127.0.0.1:0,memory=256M"];
    let tail = TAIL * options.common.effort / 100;
    for _ in options.common.rounds_with_progress("join and leave".into()) {
        for (rows, command) in [(&mut *join, &mount[..]), (&mut *leave, &["umount", &mountpoint])] {
            interrupts.check()?;
            let (stalls, duration) =
                longest_stalls([n1, n2], tail, || cluster::run(&scifs, command).map(drop))?;
            let (baseline, _) = longest_stalls([n1, n2], duration, || Ok(()))?;
            for (row, (stall, baseline)) in rows.iter_mut().zip(stalls.into_iter().zip(baseline)) {
                row.subject.push(stall);
                row.baseline.push(baseline);
            }
        }
    }
    // A short stall means nothing if data was lost.
    cluster::run(&scifs, &["check", n1])?;
    Ok(())
}

/// The mountpoint of the node that joins and leaves. Dropping it stops the node.
struct Visitor<'a> {
    scifs: &'a Path,
    dir: MountDir,
}

impl Drop for Visitor<'_> {
    fn drop(&mut self) {
        // Nothing is mounted unless the benchmark ended in the middle of a round.
        let _ = cluster::run(self.scifs, &["umount", "--force", &self.dir.path().to_string_lossy()]);
    }
}

fn check_memory(needed: u64) -> Result<(), MembershipError> {
    let meminfo = std::fs::read_to_string("/proc/meminfo")?;
    let kib = meminfo.split_whitespace().skip_while(|word| *word != "MemAvailable:").nth(1);
    match kib.and_then(|kib| kib.parse::<u64>().ok()).map(|kib| kib >> 10) {
        Some(available) if available < needed => Err(MembershipError::Memory { needed, available }),
        _ => Ok(()),
    }
}

fn fill(file: &File, size: u64, interrupts: &Interrupts) -> Result<(), MembershipError> {
    let style = ProgressStyle::with_template("{msg:46} {bar:20} {pos}/{len} MiB").expect("valid template");
    let chunk = vec![1; 1 << 20];
    file.set_len(size)?;
    for mib in (0..(size >> 20) as usize).progress_with_style(style).with_message("writing on n2") {
        interrupts.check()?;
        file.write_all_at(&chunk, (mib as u64) << 20)?;
    }
    Ok(())
}

/// Runs all probes during `change` and for `tail` afterwards. Returns their longest steps and the total time.
fn longest_stalls(
    mounts: [&String; 2],
    tail: Duration,
    change: impl FnOnce() -> Result<(), ClusterError>,
) -> Result<(Vec<Measurement>, Duration), MembershipError> {
    let probers = PROBES.iter().map(|(probe, name)| Prober::new(*probe, name, mounts));
    let probers = probers.collect::<io::Result<Vec<_>>>()?;
    let (stop, start) = (&AtomicBool::new(false), Instant::now());
    std::thread::scope(|scope| {
        let threads: Vec<_> = probers.iter().map(|prober| scope.spawn(move || prober.run(stop))).collect();
        let changed = change();
        std::thread::sleep(tail);
        stop.store(true, Ordering::Relaxed);
        changed?;
        let stalls = threads.into_iter().map(|thread| thread.join().expect("probes do not panic"));
        Ok((stalls.collect::<io::Result<_>>()?, start.elapsed()))
    })
}

/// A probe and its file, opened on n1 and n2.
struct Prober {
    probe: Probe,
    files: [File; 2],
}

impl Prober {
    fn new(probe: Probe, name: &str, [n1, n2]: [&String; 2]) -> io::Result<Self> {
        let open = |dir| {
            File::options().read(true).write(true).create(true).truncate(true).open(format!("{dir}/{name}"))
        };
        let prober = Self { probe, files: [open(n1)?, open(n2)?] };
        prober.files[0].set_len(1 << 40)?;
        (0..PROBE_EXTENTS).try_for_each(|number| prober.step(number))?;
        Ok(prober)
    }

    fn run(&self, stop: &AtomicBool) -> io::Result<Measurement> {
        let mut longest = Duration::ZERO;
        for number in (PROBE_EXTENTS..).take_while(|_| !stop.load(Ordering::Relaxed)) {
            let start = Instant::now();
            self.step(number)?;
            longest = longest.max(start.elapsed());
            std::thread::sleep(PROBE_INTERVAL);
        }
        Ok(Measurement { typical: longest.as_nanos() as f64, p99: None })
    }

    /// Writes a word and reads it back.
    fn step(&self, number: u64) -> io::Result<()> {
        let node = (number % 2) as usize;
        let (writer, reader, extent) = match self.probe {
            Probe::Local => (1, 1, number % PROBE_EXTENTS),
            Probe::Remote => (node, 1 - node, number % PROBE_EXTENTS),
            Probe::NewExtent => (node, 1 - node, number),
        };
        let (offset, mut found) = (extent * EXTENT_BYTES, [0; 8]);
        self.files[writer].write_all_at(&number.to_ne_bytes(), offset)?;
        self.files[reader].read_exact_at(&mut found, offset)?;
        if found == number.to_ne_bytes() { Ok(()) } else { Err(io::Error::other("a probe read stale data")) }
    }
}
