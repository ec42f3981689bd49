//! The fabrics and baselines that can be measured, and how to run each as a client or a server.

use std::process::Command;

use clap::ValueEnum;
use scios::NodeId;
use scios::auth::Secret;
use scios::metrics::Registry;
use scios::verbs::rdma::RdmaFabric;
use scios::verbs::tcp::TcpFabric;
use scios::verbs::{FabricConfig, FabricError};

use super::mode::Mode;
use super::workload::Workload;
use super::{FabricBenchError, rdma_baseline, subject, tcp_baseline};

/// Longer than any gap within a measurement, so a spinning receiver never blocks.
const SPIN_US: u64 = 20_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Transport {
    Tcp,
    TcpEncrypted,
    TcpBaseline,
    Rdma,
    RdmaBaseline,
}

impl Transport {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Tcp => "tcp",
            Self::TcpEncrypted => "tcp-encrypted",
            Self::TcpBaseline => "tcp-baseline",
            Self::Rdma => "rdma",
            Self::RdmaBaseline => "rdma-baseline",
        }
    }

    /// Builds the command for a server, which prints `ready ADDRESS` and exits when stdin closes.
    pub(super) fn server_command(self, mode: Mode) -> std::io::Result<Command> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["serve", self.name(), mode.name()]);
        Ok(command)
    }

    /// Runs the server. Calls `ready` with the listening address and stops when it returns.
    pub(super) fn serve(self, mode: Mode, ready: impl FnOnce(&str)) -> Result<(), FabricBenchError> {
        match self {
            Self::TcpBaseline => tcp_baseline::serve(mode, ready),
            Self::RdmaBaseline => rdma_baseline::serve(mode, ready),
            Self::Rdma => subject::serve(RdmaFabric::new(config(mode, false)?, &Registry::new())?, ready),
            Self::Tcp => subject::serve(TcpFabric::new(config(mode, false)?)?, ready),
            Self::TcpEncrypted => subject::serve(TcpFabric::new(config(mode, true)?)?, ready),
        }
    }

    /// Runs the client. Returns median nanoseconds per round trip, or mean nanoseconds per byte.
    pub(super) fn run_client(
        self,
        address: &str,
        mode: Mode,
        workload: Workload,
        repeats: usize,
    ) -> Result<f64, FabricBenchError> {
        match self {
            Self::TcpBaseline => tcp_baseline::run_client(address, mode, workload, repeats),
            Self::RdmaBaseline => rdma_baseline::run_client(address, mode, workload, repeats),
            Self::Rdma => subject::run_client(
                RdmaFabric::new(config(mode, false)?, &Registry::new())?,
                address,
                workload,
                repeats,
            ),
            Self::Tcp => {
                subject::run_client(TcpFabric::new(config(mode, false)?)?, address, workload, repeats)
            }
            Self::TcpEncrypted => {
                subject::run_client(TcpFabric::new(config(mode, true)?)?, address, workload, repeats)
            }
        }
    }
}

fn config(mode: Mode, encrypted: bool) -> Result<FabricConfig, FabricError> {
    let id = NodeId::random()
        .map_err(|source| FabricError::System { operation: "generating a node id", source })?;
    let mut config = FabricConfig::new(id);
    config.spin_us = match mode {
        Mode::Spinning => SPIN_US,
        Mode::Blocking => 0,
    };
    config.secret = encrypted.then(|| Secret::from_bytes(b"only for this comparison"));
    Ok(config)
}
