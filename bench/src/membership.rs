//! Measures how long unrelated I/O stalls while an empty node joins and leaves a cluster that holds much
//! data. The baseline is the same I/O for the same time without a membership change. Also measures
//! how long the join itself takes.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use clap::Args;
use indicatif::{ProgressIterator, ProgressStyle};
use scifs_harness::Cluster;

use crate::comparison::Common;
use crate::error::BenchError;
use crate::measurement::Measurement;
use crate::report::{Report, Row, Unit};
use crate::testbed::{Testbed, TestbedOptions, output_of};
use crate::worker::Interrupts;

const JOIN_TIME: &str = "time to join, against the 240 ms of Plurix";
/// The time in which a Plurix node boots and joins its cluster, as published by its authors.
const PLURIX_JOIN: Duration = Duration::from_millis(240);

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
    #[command(flatten)]
    testbed: TestbedOptions,
}

/// Parses a number with an optional binary unit, such as `256M` or `1.5GiB`.
pub(crate) fn parse_size(text: &str) -> Result<u64, &'static str> {
    const HINT: &str = "specify a size in bytes, such as 12G";
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let shift = match unit.to_ascii_uppercase().trim_end_matches(['I', 'B']) {
        "" => 0,
        "K" => 10,
        "M" => 20,
        "G" => 30,
        "T" => 40,
        _ => return Err(HINT),
    };
    match number.trim().parse::<f64>() {
        Ok(number) if number > 0.0 => Ok((number * (1_u64 << shift) as f64) as u64),
        _ => Err(HINT),
    }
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

pub(crate) fn compare(options: &Options) -> Result<ExitCode, BenchError> {
    let Options { common, size, .. } = options;
    let title = format!("longest stall with {} MiB held on n2", size >> 20);
    let mut report = Report::new(title, common.rounds);
    let mut rows = ["join", "leave"]
        .map(|change| PROBES.map(|(_, probe)| Row::new(format!("{change}: {probe}"), None, Unit::Latency)));
    let mut join_time = Row::new(JOIN_TIME.into(), None, Unit::Milliseconds);
    if rows.as_flattened().iter().chain([&join_time]).any(|row| common.wants(row.workload())) {
        measure(options, &mut rows, &mut join_time)?;
    }
    for row in rows.into_iter().flatten().chain([join_time]) {
        if common.wants(row.workload()) {
            report.add(row);
        }
    }
    Ok(common.finish(&report)?)
}

fn measure(
    options: &Options,
    [join, leave]: &mut [[Row; PROBES.len()]; 2],
    join_time: &mut Row,
) -> Result<(), BenchError> {
    let testbed = Testbed::new(&options.testbed)?;
    // The headroom keeps n2 from moving pages to n1.
    let memory_mib = (options.size >> 20) * 9 / 8 + 512;
    check_memory(memory_mib)?;
    let cluster = testbed.cluster(2, &format!("memory={memory_mib}M"))?;
    let sandbox = cluster.sandbox();
    fill(&File::create(cluster.path(1, "held"))?, options.size, &testbed.interrupts)?;

    let address = cluster.nodes()[0].address.as_str();
    let mountpoint = sandbox.mkdir("n3");
    let mount = [address, &mountpoint, "-o", "listen=127.0.0.1:0,memory=256M"];
    let tail = TAIL * options.common.effort / 100;
    for _ in options.common.rounds_with_progress("join and leave".into()) {
        // The probes would compete for the CPUs, so the join is timed without them.
        let start = Instant::now();
        output_of(&mut sandbox.command(&mount))?;
        File::open(format!("{mountpoint}/held"))?.read_exact_at(&mut [0], 0)?;
        for (series, time) in
            [(&mut join_time.subject, start.elapsed()), (&mut join_time.baseline, PLURIX_JOIN)]
        {
            series.push(Measurement { typical: time.as_nanos() as f64, p99: None });
        }
        output_of(&mut sandbox.command(&["umount", &mountpoint]))?;

        for (rows, command) in [(&mut *join, &mount[..]), (&mut *leave, &["umount", &mountpoint])] {
            testbed.interrupts.check()?;
            let (stalls, duration) =
                longest_stalls(&cluster, tail, || output_of(&mut sandbox.command(command)).map(drop))?;
            let (baseline, _) = longest_stalls(&cluster, duration, || Ok(()))?;
            for (row, (stall, baseline)) in rows.iter_mut().zip(stalls.into_iter().zip(baseline)) {
                row.subject.push(stall);
                row.baseline.push(baseline);
            }
        }
    }
    // A short stall means nothing if data was lost.
    output_of(sandbox.command(&["check"]).arg(cluster.mountpoint(0)))?;
    Ok(())
}

fn check_memory(needed: u64) -> Result<(), BenchError> {
    let meminfo = std::fs::read_to_string("/proc/meminfo")?;
    let kib = meminfo.split_whitespace().skip_while(|word| *word != "MemAvailable:").nth(1);
    match kib.and_then(|kib| kib.parse::<u64>().ok()).map(|kib| kib >> 10) {
        Some(available) if available < needed => Err(BenchError::Failed(format!(
            "the benchmark needs {needed} MiB of memory, but {available} MiB are available; lower --size"
        ))),
        _ => Ok(()),
    }
}

fn fill(file: &File, size: u64, interrupts: &Interrupts) -> Result<(), BenchError> {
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
    cluster: &Cluster,
    tail: Duration,
    change: impl FnOnce() -> Result<(), BenchError>,
) -> Result<(Vec<Measurement>, Duration), BenchError> {
    let probers = PROBES.iter().map(|(probe, name)| Prober::new(*probe, name, cluster));
    let probers = probers.collect::<io::Result<Vec<_>>>()?;
    let stop = &AtomicBool::new(false);
    let start = Instant::now();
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
    fn new(probe: Probe, name: &str, cluster: &Cluster) -> io::Result<Self> {
        let open = |node| {
            File::options().read(true).write(true).create(true).truncate(true).open(cluster.path(node, name))
        };
        let prober = Self { probe, files: [open(0)?, open(1)?] };
        prober.files[0].set_len(1 << 40)?;
        for number in 0..PROBE_EXTENTS {
            prober.step(number)?;
        }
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
        let offset = extent * EXTENT_BYTES;
        let mut found = [0; 8];
        self.files[writer].write_all_at(&number.to_ne_bytes(), offset)?;
        self.files[reader].read_exact_at(&mut found, offset)?;
        if found == number.to_ne_bytes() { Ok(()) } else { Err(io::Error::other("a probe read stale data")) }
    }
}
