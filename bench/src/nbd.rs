//! Compares `scifs nbd` with nbdkit's memory plugin, the same server without SciFS. The client is fio.

use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;

use clap::Args;
use scifs_harness::ChildGuard;
use serde_json::Value;

use crate::comparison::Common;
use crate::error::BenchError;
use crate::measurement::Measurement;
use crate::report::{Report, Row, Unit};
use crate::testbed::{Testbed, TestbedOptions, output_of};

const DISK_BYTES: u64 = 64 << 20;

/// The name, fio's `rw`, the request size and the queue depth.
const WORKLOADS: [(&str, &str, u64, u32); 5] = [
    ("random read of 4 KiB", "randread", 4096, 1),
    ("random read of 4 KiB, 16 in flight", "randread", 4096, 16),
    ("random write of 4 KiB", "randwrite", 4096, 1),
    ("sequential read of 1 MiB", "read", 1 << 20, 1),
    ("sequential write of 1 MiB", "write", 1 << 20, 1),
];

#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    common: Common,
    #[command(flatten)]
    testbed: TestbedOptions,
}

/// An NBD server with an export named `disk`, killed on drop.
struct Server {
    process: ChildGuard,
    socket: PathBuf,
}

impl Server {
    /// Runs a command whose last argument is to be the socket, and makes all of the export's pages resident.
    fn start(command: &mut Command, socket: PathBuf) -> Result<Self, BenchError> {
        command.arg(&socket).stdout(Stdio::null());
        let process = command.spawn().map_err(|source| BenchError::spawn(command, source))?;
        let mut server = Self { process: ChildGuard(process), socket };
        while UnixStream::connect(&server.socket).is_err() {
            if let Some(status) = server.process.0.try_wait()? {
                return Err(BenchError::Failed(format!("{command:?} failed ({status})")));
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        server.fio("--rw=write --bs=1M")?;
        Ok(server)
    }

    /// Runs one job and returns its results.
    fn fio(&self, options: &str) -> Result<Value, BenchError> {
        let report = self.socket.with_extension("json");
        let mut fio = Command::new("fio");
        fio.args(["--name=nbd", "--ioengine=nbd", "--output-format=json", &format!("--size={DISK_BYTES}")]);
        fio.arg(format!("--uri=nbd+unix:///disk?socket={}", self.socket.display()));
        output_of(fio.arg("--output").arg(&report).args(options.split(' ')))?;
        // The NBD engine logs its connections before the report.
        let text = std::fs::read_to_string(report)?;
        Ok(serde_json::from_str::<Value>(&text[text.find('{').unwrap_or(0)..])?["jobs"][0].take())
    }

    /// Returns the mean time per request in nanoseconds.
    fn measure(&self, rw: &str, bytes: u64, depth: u32, milliseconds: u32) -> Result<f64, BenchError> {
        // Each connection has its own mapping, which the ramp time populates.
        let job = self.fio(&format!(
            "--rw={rw} --bs={bytes} --iodepth={depth} --time_based --ramp_time={milliseconds}ms \
             --runtime={milliseconds}ms"
        ))?;
        let iops = job[rw.trim_start_matches("rand")]["iops"].as_f64().filter(|iops| *iops > 0.0);
        iops.map(|iops| 1e9 / iops).ok_or_else(|| BenchError::Failed("fio completed no request".into()))
    }
}

pub(crate) fn compare(options: &Options) -> Result<ExitCode, BenchError> {
    let common = &options.common;
    let testbed = Testbed::new(&options.testbed)?;
    let cluster = testbed.cluster(2, "memory=1G")?;
    let dir = &cluster.sandbox().dir;
    std::fs::File::create(cluster.path(0, "disk"))?.set_len(DISK_BYTES)?;
    let mut nbd = cluster.sandbox().command(&["nbd"]);
    let subject = Server::start(nbd.arg(cluster.mountpoint(0)).arg("--socket"), dir.join("scifs"))?;
    let memory = ["--exit-with-parent", "memory", &DISK_BYTES.to_string(), "--unix"];
    let baseline = Server::start(Command::new("nbdkit").args(memory), dir.join("memory"))?;
    let mut report = Report::new("resident pages against nbdkit's memory plugin".into(), common.rounds);
    for (name, rw, bytes, depth) in WORKLOADS.into_iter().filter(|(name, ..)| common.wants(name)) {
        let mut row = Row::new(name.into(), None, Unit::Latency);
        for _ in common.rounds_with_progress(name.into()) {
            for (series, server) in [(&mut row.baseline, &baseline), (&mut row.subject, &subject)] {
                testbed.interrupts.check()?;
                series.push(Measurement {
                    typical: server.measure(rw, bytes, depth, common.effort * 10)?,
                    p99: None,
                });
            }
        }
        report.add(row);
    }
    Ok(common.finish(&report)?)
}
