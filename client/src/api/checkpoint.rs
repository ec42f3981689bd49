//! Asks the launcher of a restartable job for a checkpoint.

use std::io::{self, Read, Write};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixStream};

use rustix::io::retry_on_intr;
use rustix::net::{SendFlags, send};

use crate::error::Error;

/// Has the form `SOCKET:TICKET`. A rank sends the ticket as a line to that abstract socket, and its launcher
/// replies with one byte once the checkpoint is complete.
pub const JOB_VARIABLE: &str = "SCIFS_JOB_TICKET";

/// Saves the state directory of a job that `scifs run` has started. After a failure, all ranks start again
/// with the files as they are now.
///
/// Every rank must call this equally often. It flushes the standard output, waits for the other ranks, and
/// returns once the checkpoint would survive the loss of any one node. The job's other threads and processes
/// are paused meanwhile. If the checkpoint cannot be taken, the job restarts from the previous one instead.
pub fn checkpoint() -> Result<(), Error> {
    let variable = std::env::var(JOB_VARIABLE).map_err(|_| Error::NoJob)?;
    let (socket, ticket) = variable.split_once(':').ok_or(Error::NoJob)?;
    // The program learns of a closed standard output from its own writes.
    let _ = io::stdout().flush();
    request(socket, ticket).map_err(|_| Error::JobEnded)
}

fn request(socket: &str, ticket: &str) -> io::Result<()> {
    let mut stream = UnixStream::connect_addr(&SocketAddr::from_abstract_name(socket)?)?;
    let line = format!("{ticket}\n");
    // The line fits into an empty socket. A C program does not expect SIGPIPE.
    retry_on_intr(|| send(&stream, line.as_bytes(), SendFlags::NOSIGNAL))?;
    stream.read_exact(&mut [0])
}
