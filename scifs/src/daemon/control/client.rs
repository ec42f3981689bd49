//! The client side of the control socket.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, poll};
use serde_json::Value;

use super::{ControlError, EXCHANGE_TIMEOUT_S, RESPONSE_BYTES_MAX, WATCH_EXIT, socket_path};

/// Sends a request to a local node, given by name or socket path, and returns the response.
pub fn request(name: &str, request: &str) -> Result<Value, ControlError> {
    let text = exchange(connect(name)?, request)
        .map_err(|error| ControlError::Request { request: request.into(), reason: error.to_string() })?;
    serde_json::from_str(&text)
        .map_err(|error| ControlError::Request { request: request.into(), reason: error.to_string() })
}

fn connect(name: &str) -> Result<UnixStream, ControlError> {
    let path = socket_path(name);
    UnixStream::connect(&path).map_err(|source| ControlError::NoNode { name: name.into(), path, source })
}

/// Receives the outcome that a node reports when it exits. Polling could miss it.
#[derive(Debug)]
pub struct ExitWatch(UnixStream);

impl ExitWatch {
    /// Subscribes to the outcome. The subscription is in effect once a later request has been answered.
    pub fn start(name: &str) -> Result<Self, ControlError> {
        let mut stream = connect(name)?;
        writeln!(stream, "{WATCH_EXIT}").map_err(|error| ControlError::Request {
            request: WATCH_EXIT.into(),
            reason: error.to_string(),
        })?;
        Ok(Self(stream))
    }

    /// Returns the outcome, which is null if the node died, or `None` on timeout.
    pub fn wait(&self, timeout: Duration) -> Option<Value> {
        let ready = poll(&mut [PollFd::new(&self.0, PollFlags::IN)], Some(&timeout.try_into().ok()?)).ok()?;
        (ready > 0).then(|| serde_json::from_reader((&self.0).take(RESPONSE_BYTES_MAX)).unwrap_or_default())
    }
}

/// Returns the PID listening on a control socket. Uses `SO_PEERCRED`, so it works even if the node is hung.
pub fn pid_of(socket: &Path) -> Option<u32> {
    let stream = UnixStream::connect(socket).ok()?;
    let peer = rustix::net::sockopt::socket_peercred(&stream).ok()?;
    u32::try_from(peer.pid.as_raw_nonzero().get()).ok()
}

fn exchange(mut stream: UnixStream, request: &str) -> std::io::Result<String> {
    let timeout = Some(Duration::from_secs(EXCHANGE_TIMEOUT_S));
    stream.set_read_timeout(timeout)?;
    stream.set_write_timeout(timeout)?;
    stream.write_all(format!("{request}\n").as_bytes())?;
    let mut text = String::new();
    stream.take(RESPONSE_BYTES_MAX).read_to_string(&mut text)?;
    Ok(text)
}
