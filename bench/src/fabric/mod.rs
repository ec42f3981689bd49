//! Benchmarks a fabric against a baseline, a minimal program that does the same work on raw sockets or raw
//! verbs. Client and server are separate processes. Rounds alternate so that noise affects both equally.

mod affinity;
mod child;
pub(crate) mod mode;
mod rdma_baseline;
mod subject;
mod tcp_baseline;
mod transport;
mod workload;

use std::process::ExitCode;

use clap::{Args, ValueEnum};

use self::affinity::Affinity;
use self::child::Child;
use self::mode::{MODES, Mode};
use self::transport::Transport;
use self::workload::{WORKLOADS, Workload};
use crate::comparison::Common;
use crate::measurement::{Measurement, PAGE_BYTES};
use crate::report::{Report, Row, Unit};

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Fabric to benchmark.
    #[arg(long, value_enum, default_value = "tcp")]
    fabric: FabricName,
    #[command(flatten)]
    common: Common,
    /// Encrypt traffic, as secret=FILE does. The baseline stays unencrypted.
    #[arg(long)]
    encrypted: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ServeOptions {
    transport: Transport,
    mode: Mode,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum FabricName {
    Tcp,
    Rdma,
}

impl FabricName {
    fn transports(self, encrypted: bool) -> (Transport, Transport) {
        match self {
            Self::Tcp if encrypted => (Transport::TcpBaseline, Transport::TcpEncrypted),
            Self::Tcp => (Transport::TcpBaseline, Transport::Tcp),
            // RDMA traffic is never encrypted.
            Self::Rdma => (Transport::RdmaBaseline, Transport::Rdma),
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum FabricBenchError {
    #[error("cannot start a benchmark process: {0}")]
    Spawn(std::io::Error),
    #[error("a benchmark process exited early or printed unexpected output: {0:?}")]
    Child(String),
    #[error("{what}: {source}")]
    Socket { what: &'static str, source: std::io::Error },
    #[error(transparent)]
    Fabric(#[from] scios::verbs::FabricError),
    #[error(transparent)]
    Memory(#[from] scios::memory::MemoryError),
    #[error("cannot set the CPU affinity: {0}")]
    Affinity(std::io::Error),
    #[error("unexpected fabric event: {0}")]
    Event(String),
    #[error("timed out after {0} s")]
    Timeout(u64),
    #[error("cannot write the report: {0}")]
    Report(#[from] serde_json::Error),
}

pub(crate) fn compare(options: &Options) -> Result<ExitCode, FabricBenchError> {
    let (baseline, subject) = options.fabric.transports(options.encrypted);
    let affinity = Affinity::halves()?;
    let Common { rounds, effort, .. } = options.common;
    let mut report = Report::new(format!("{} beside {}", subject.name(), baseline.name()), rounds);
    for mode in MODES {
        for workload in WORKLOADS {
            let name = mode.label(&workload.name());
            if !options.common.wants(&name) {
                continue;
            }
            let unit = match workload {
                Workload::RoundTrip { .. } => Unit::Latency,
                Workload::Stream { .. } => Unit::Rate,
            };
            let mut row = Row::new(workload.name(), Some(mode.name()), unit);
            for _ in options.common.rounds_with_progress(name) {
                row.baseline.push(measure(&affinity, baseline, mode, workload, effort)?);
                row.subject.push(measure(&affinity, subject, mode, workload, effort)?);
            }
            report.add(row);
        }
    }
    Ok(options.common.finish(&report)?)
}

/// Runs one round against a new server. Returns median nanoseconds per round trip, or mean per byte.
fn measure(
    affinity: &Affinity,
    transport: Transport,
    mode: Mode,
    workload: Workload,
    effort: u32,
) -> Result<Measurement, FabricBenchError> {
    affinity.pin_server()?;
    let child = Child::start(transport, mode)?;
    affinity.pin_client()?;
    let typical = transport.run_client(&child.address, mode, workload, workload.repeats(effort))?;
    Ok(Measurement { typical, p99: None })
}

/// Measures a raw TCP round trip with a 64-byte request and a one-page reply. Like the mounts that it is
/// compared with, it pins no CPUs. This matters because a blocked receiver wakes faster on the sender's CPU.
pub(crate) fn raw_page_round_trip(mode: Mode, effort: u32) -> Result<Measurement, FabricBenchError> {
    let child = Child::start(Transport::TcpBaseline, mode)?;
    let workload = Workload::RoundTrip { reply_bytes: PAGE_BYTES };
    let typical = tcp_baseline::run_client(&child.address, mode, workload, workload.repeats(effort))?;
    Ok(Measurement { typical, p99: None })
}

/// Measures a one-sided RDMA READ of one page over raw verbs.
pub(crate) fn raw_page_read(mode: Mode, effort: u32) -> Result<Measurement, FabricBenchError> {
    let child = Child::start(Transport::RdmaBaseline, mode)?;
    let repeats = Workload::RoundTrip { reply_bytes: PAGE_BYTES }.repeats(effort);
    Ok(Measurement { typical: rdma_baseline::read_pages(&child.address, mode, repeats)?, p99: None })
}

pub(crate) fn serve(options: &ServeOptions) -> Result<ExitCode, FabricBenchError> {
    options.transport.serve(options.mode, |address| {
        println!("ready {address}");
        // Block until the parent closes stdin or exits.
        let _ = std::io::stdin().read_line(&mut String::new());
    })?;
    Ok(ExitCode::SUCCESS)
}
