//! Byte streams from the coordinator of rank 0 to that of another rank, through that rank's file in the
//! rendezvous. Only the job's user can access the file.
//!
//! An [`XattrSlot`] is an extended attribute that the sender creates and the receiver removes. A tunnel has one
//! for each direction, in which an empty message is the end of file. Both sides poll, which is fast enough
//! for a person at a debugger, and still works when the shared heap or a JVM does not.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use rustix::fs::XattrFlags;
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use super::Service;
use super::duplex::Duplex;

const MESSAGE_BYTES_MAX: usize = 8 << 10;
const POLL_INTERVAL_MIN: Duration = Duration::from_micros(500);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(250);

/// The message that opens a tunnel.
#[derive(Debug, Serialize, Deserialize)]
struct Request {
    number: u64,
    service: Service,
}

/// The tunnels to one rank.
#[derive(Clone, Debug)]
pub(super) struct Tunnels {
    file: Arc<File>,
}

impl Tunnels {
    pub(super) fn new(file: File) -> Self {
        Self { file: Arc::new(file) }
    }

    /// Opens a tunnel from rank 0.
    pub(super) fn connect(&self, service: Service) -> io::Result<Duplex> {
        static NEXT_NUMBER: AtomicU64 = AtomicU64::new(0);
        let number = NEXT_NUMBER.fetch_add(1, Ordering::Relaxed);
        self.slot("requests").send(&serde_json::to_vec(&Request { number, service })?)?;
        Ok(self.end(number, "up", "down"))
    }

    /// Waits until rank 0 opens a tunnel.
    pub(super) fn accept(&self) -> io::Result<(Service, Duplex)> {
        let request: Request = serde_json::from_slice(&self.slot("requests").receive()?)?;
        Ok((request.service, self.end(request.number, "down", "up")))
    }

    fn end(&self, number: u64, incoming: &str, outgoing: &str) -> Duplex {
        let slot = self.slot(&format!("{number}.{incoming}"));
        let reader = Reader { slot, unread: VecDeque::new(), has_ended: false };
        Duplex::new(reader, Writer(self.slot(&format!("{number}.{outgoing}"))))
    }

    fn slot(&self, name: &str) -> XattrSlot {
        XattrSlot { file: Arc::clone(&self.file), attribute: format!("user.tunnel.{name}") }
    }
}

/// Holds one message.
struct XattrSlot {
    file: Arc<File>,
    attribute: String,
}

impl XattrSlot {
    fn send(&self, message: &[u8]) -> io::Result<()> {
        let create = || rustix::fs::fsetxattr(&self.file, &self.attribute, message, XattrFlags::CREATE);
        poll_while(Errno::EXIST, create)
    }

    fn receive(&self) -> io::Result<Vec<u8>> {
        let mut message = [0; MESSAGE_BYTES_MAX];
        let read = || rustix::fs::fgetxattr(&self.file, &self.attribute, &mut message);
        let length = poll_while(Errno::NODATA, read)?;
        rustix::fs::fremovexattr(&self.file, &self.attribute)?;
        Ok(message[..length].to_vec())
    }
}

/// Repeats an operation while it fails with the given error, less often the longer that lasts.
fn poll_while<T>(pending: Errno, mut operation: impl FnMut() -> Result<T, Errno>) -> io::Result<T> {
    let mut interval = POLL_INTERVAL_MIN;
    loop {
        match operation() {
            Err(errno) if errno == pending || errno == Errno::INTR => thread::sleep(interval),
            result => return Ok(result?),
        }
        interval = (interval + interval / 4).min(POLL_INTERVAL_MAX);
    }
}

struct Reader {
    slot: XattrSlot,
    unread: VecDeque<u8>,
    has_ended: bool,
}

impl Read for Reader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.unread.is_empty() && !self.has_ended {
            self.unread = self.slot.receive()?.into();
            self.has_ended = self.unread.is_empty();
        }
        self.unread.read(buffer)
    }
}

struct Writer(XattrSlot);

impl Write for Writer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let length = bytes.len().min(MESSAGE_BYTES_MAX);
        if length > 0 {
            self.0.send(&bytes[..length])?;
        }
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        // An error means that the mount is lost, which ends the job.
        let _ = self.0.send(&[]);
    }
}
