//! Compares `scifs nbd` with nbdkit's memory plugin, the same server without SciFS. The client is fio.

use std::io;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::Duration;

use clap::Args;
use serde_json::Value;

use crate::cluster::{self, ClusterError};
use crate::comparison::Common;
use crate::report::{Bound, Report, Row, Unit};
use crate::sweep::Measurement;
use crate::worker::{Interrupts, WorkerError};

const DISK_BYTES: u64 = 64 << 20;

/// The name, fio's `rw`, the request size, the queue depth, and the required factor.
const WORKLOADS: [(&str, &str, u64, u32, Option<f64>); 5] = [
    ("random read of 4 KiB", "randread", 4096, 1, Some(2.0)),
    ("random read of 4 KiB, 16 in flight", "randread", 4096, 16, Some(2.0)),
    ("random write of 4 KiB", "randwrite", 4096, 1, None),
    ("sequential read of 1 MiB", "read", 1 << 20, 1, None),
    ("sequential write of 1 MiB", "write", 1 << 20, 1, None),
];

#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    common: Common,
    /// The scifs binary to benchmark, next to its libscifs_nbd.so [default: the one in this executable's
    /// directory].
    #[arg(long, value_name = "PATH")]
    scifs: Option<PathBuf>,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum NbdBenchError {
    #[error(transparent)]
    Worker(#[from] WorkerError),
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    #[error("I/O failed during the benchmark: {0}; it needs the packages nbdkit and fio")]
    Io(#[from] io::Error),
    #[error("cannot encode or decode JSON: {0}")]
    Json(#[from] serde_json::Error),
    #[error("{0}")]
    Failed(String),
}

/// An NBD server with an export named `disk`, killed on drop.
struct Server {
    process: Child,
    socket: PathBuf,
}

impl Server {
    /// Runs a command whose last argument is to be the socket, and makes all of the export's pages resident.
    fn start(command: &mut Command, socket: PathBuf) -> Result<Self, NbdBenchError> {
        let mut server = Self { process: command.arg(&socket).stdout(Stdio::null()).spawn()?, socket };
        while UnixStream::connect(&server.socket).is_err() {
            if let Some(status) = server.process.try_wait()? {
                return Err(NbdBenchError::Failed(format!("{command:?} failed ({status})")));
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        server.fio("--rw=write --bs=1M")?;
        Ok(server)
    }

    /// Runs one job and returns its results.
    fn fio(&self, options: &str) -> Result<Value, NbdBenchError> {
        let report = self.socket.with_extension("json");
        let mut fio = Command::new("fio");
        fio.args(["--name=nbd", "--ioengine=nbd", "--output-format=json", &format!("--size={DISK_BYTES}")]);
        fio.arg(format!("--uri=nbd+unix:///disk?socket={}", self.socket.display()));
        let output = fio.arg("--output").arg(&report).args(options.split(' ')).output()?;
        if !output.status.success() {
            return Err(NbdBenchError::Failed(format!(
                "fio failed: {}",
                String::from_utf8_lossy(&output.stderr)
            )));
        }
        // The NBD engine logs its connections before the report.
        let text = std::fs::read_to_string(report)?;
        Ok(serde_json::from_str::<Value>(&text[text.find('{').unwrap_or(0)..])?["jobs"][0].take())
    }

    /// Returns the mean time per request in nanoseconds.
    fn measure(&self, rw: &str, bytes: u64, depth: u32, milliseconds: u32) -> Result<f64, NbdBenchError> {
        // Each connection has its own mapping, which the ramp time populates.
        let job = self.fio(&format!(
            "--rw={rw} --bs={bytes} --iodepth={depth} --time_based --ramp_time={milliseconds}ms \
             --runtime={milliseconds}ms"
        ))?;
        let iops = job[rw.trim_start_matches("rand")]["iops"].as_f64().filter(|iops| *iops > 0.0);
        iops.map(|iops| 1e9 / iops).ok_or_else(|| NbdBenchError::Failed("fio completed no request".into()))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // This fails only if the server has already exited.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

pub(crate) fn compare(options: &Options) -> Result<ExitCode, NbdBenchError> {
    let (common, interrupts) = (&options.common, Interrupts::install()?);
    let scifs = cluster::scifs_binary(options.scifs.as_deref())?;
    let dir = tempfile::TempDir::with_prefix("scifs-bench-")?;
    let cluster = cluster::start(&scifs, 2, "memory=1G", &interrupts)?;
    let mount = Path::new(&cluster.mounts[0]);
    std::fs::File::create(mount.join("disk"))?.set_len(DISK_BYTES)?;
    let subject =
        Server::start(Command::new(&scifs).arg("nbd").arg(mount).arg("--socket"), dir.path().join("scifs"))?;
    let memory = ["--exit-with-parent", "memory", &DISK_BYTES.to_string(), "--unix"];
    let baseline = Server::start(Command::new("nbdkit").args(memory), dir.path().join("memory"))?;
    let mut report = Report::new("resident pages against nbdkit's memory plugin".into(), common.rounds);
    for (name, rw, bytes, depth, factor) in WORKLOADS.into_iter().filter(|(name, ..)| common.wants(name)) {
        let mut row = Row::new(name.into(), None, Unit::Latency, factor.map(Bound::Baseline));
        for _ in common.rounds_with_progress(name.into()) {
            for (series, server) in [(&mut row.baseline, &baseline), (&mut row.subject, &subject)] {
                interrupts.check()?;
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
