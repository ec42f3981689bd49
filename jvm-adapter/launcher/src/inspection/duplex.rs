//! One end of a connection, whether that is a socket or a tunnel.

use std::fs::File;
use std::io::{self, Cursor, Read, Write};
use std::os::fd::OwnedFd;
use std::thread;

use rustix::net::{SendFlags, Shutdown};

/// Dropping the writer gives the other end an end of file.
pub(super) struct Duplex {
    reader: Box<dyn Read + Send>,
    writer: Box<dyn Write + Send>,
}

impl Duplex {
    pub(super) fn new(reader: impl Read + Send + 'static, writer: impl Write + Send + 'static) -> Self {
        Self { reader: Box::new(reader), writer: Box::new(writer) }
    }

    pub(super) fn of_socket(socket: OwnedFd) -> io::Result<Self> {
        Ok(Self::new(File::from(socket.try_clone()?), SocketWriter(socket)))
    }

    /// Returns a connection whose other end sends a text and ignores what it receives.
    pub(super) fn of_text(text: String) -> Self {
        Self::new(Cursor::new(text), io::sink())
    }

    /// Sends nothing, and returns all that the other end sends.
    pub(super) fn into_text(self) -> io::Result<String> {
        drop(self.writer);
        io::read_to_string(self.reader)
    }

    /// Copies in both directions until both have ended.
    pub(super) fn splice(self, other: Self) {
        thread::spawn(move || pump(self.reader, other.writer));
        pump(other.reader, self.writer);
    }
}

/// An error ends the connection like an end of file, from which both ends learn of it.
fn pump(mut reader: Box<dyn Read + Send>, mut writer: Box<dyn Write + Send>) {
    let result = io::copy(&mut reader, &mut writer);
    drop(writer);
    if result.is_err() {
        // The sender may be waiting for room.
        let _ = io::copy(&mut reader, &mut io::sink());
    }
}

struct SocketWriter(OwnedFd);

impl Write for SocketWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Ok(rustix::net::send(&self.0, bytes, SendFlags::NOSIGNAL)?)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for SocketWriter {
    fn drop(&mut self) {
        // This fails only if the peer has disconnected already.
        let _ = rustix::net::shutdown(&self.0, Shutdown::Write);
    }
}
