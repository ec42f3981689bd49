//! Runs the TCP baseline (`tcp_baseline.c`), which the build script compiles.

use std::process::{Command, Stdio};

use super::FabricBenchError;
use super::workload::{WARM_UP, Workload};
use crate::mode::Mode;

/// Builds the command for a server that behaves like `scifs-bench serve`.
pub(super) fn server_command(mode: Mode) -> Command {
    command("serve", mode)
}

pub(super) fn run_client(
    address: &str,
    mode: Mode,
    workload: Workload,
    repeats: usize,
) -> Result<f64, FabricBenchError> {
    let (what, bytes) = match workload {
        Workload::RoundTrip { reply_bytes } => ("round-trip", reply_bytes),
        Workload::Stream { message_bytes } => ("stream", message_bytes),
    };
    let mut command = command("drive", mode);
    command.args([address, what]).args([bytes, repeats, WARM_UP].map(|number| number.to_string()));
    let output = command.stderr(Stdio::inherit()).output().map_err(FabricBenchError::Spawn)?;
    let output = String::from_utf8_lossy(&output.stdout).trim().to_owned();
    output.parse().map_err(|_| FabricBenchError::Child(output))
}

fn command(what: &str, mode: Mode) -> Command {
    let mut command = Command::new(env!("TCP_BASELINE"));
    command.args([what, mode.name()]);
    command
}
