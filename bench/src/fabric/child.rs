//! The server process of a fabric benchmark. It exits with its parent.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use super::FabricBenchError;
use super::mode::Mode;
use super::transport::Transport;

pub(super) struct Child {
    process: std::process::Child,
    pub(super) address: String,
}

impl Child {
    pub(super) fn start(transport: Transport, mode: Mode) -> Result<Self, FabricBenchError> {
        let mut command = transport.server_command(mode).map_err(FabricBenchError::Spawn)?;
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child =
            Self { process: command.spawn().map_err(FabricBenchError::Spawn)?, address: String::new() };
        let mut output = String::new();
        if let Some(out) = child.process.stdout.take() {
            BufReader::new(out).read_line(&mut output).map_err(FabricBenchError::Spawn)?;
        }
        let address = output.strip_prefix("ready ").map(|address| address.trim().to_owned());
        child.address = address.ok_or(FabricBenchError::Child(output))?;
        Ok(child)
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        // The server may have exited already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
