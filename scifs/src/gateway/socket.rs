//! The blocking socket of one connection.

use std::io::{self, IoSlice};
use std::net::TcpStream;
use std::time::Duration;

use rustix::io::{Errno, retry_on_intr};
use rustix::net::{RecvFlags, SendAncillaryBuffer, SendFlags, recv, sendmsg, sockopt};
use scios::verbs::SpinBackoff;
use scios::{Nanos, priority};

use super::limits::{KEEPALIVE_INTERVAL, KEEPALIVE_PROBES};

pub(super) struct Socket {
    stream: TcpStream,
    spin: Duration,
    backoff: SpinBackoff,
}

impl Socket {
    pub(super) fn new(stream: TcpStream, spin: Duration) -> io::Result<Self> {
        stream.set_nonblocking(false)?;
        stream.set_nodelay(true)?;
        sockopt::set_socket_keepalive(&stream, true)?;
        sockopt::set_tcp_keepidle(&stream, KEEPALIVE_INTERVAL)?;
        sockopt::set_tcp_keepintvl(&stream, KEEPALIVE_INTERVAL)?;
        scios_machine::tcp::outlast_outages(&stream, KEEPALIVE_INTERVAL * (1 + KEEPALIVE_PROBES));
        Ok(Self { stream, spin, backoff: SpinBackoff::default() })
    }

    /// Returns whether data, an error or the end of the stream has arrived.
    pub(super) fn is_readable(&self) -> bool {
        recv(&self.stream, &mut [0], RecvFlags::PEEK | RecvFlags::DONTWAIT).err() != Some(Errno::AGAIN)
    }

    /// Prepares for a request on which a program will be waiting, in the way of a receive thread: polls for a
    /// while, and then takes the priority with which it will wake up at once.
    pub(super) fn expect_urgent_request(&mut self) {
        let deadline = Nanos::monotonic() + self.spin;
        while Nanos::monotonic() < deadline && !self.backoff.is_paused() {
            if self.is_readable() {
                return self.backoff.on_work();
            }
            self.backoff.yield_cpu();
        }
        priority::raise();
    }

    pub(super) fn receive(&self, mut buffer: &mut [u8]) -> io::Result<()> {
        while !buffer.is_empty() {
            match retry_on_intr(|| recv(&self.stream, &mut *buffer, RecvFlags::WAITALL))? {
                (0, _) => return Err(io::ErrorKind::UnexpectedEof.into()),
                (received, _) => buffer = &mut buffer[received..],
            }
        }
        Ok(())
    }

    pub(super) fn send(&self, head: &[u8], body: &[u8]) -> io::Result<()> {
        let mut parts = &mut [IoSlice::new(head), IoSlice::new(body)][..];
        let mut control = SendAncillaryBuffer::default();
        while !parts.is_empty() {
            let sent = retry_on_intr(|| sendmsg(&self.stream, parts, &mut control, SendFlags::NOSIGNAL))?;
            IoSlice::advance_slices(&mut parts, sent);
        }
        Ok(())
    }
}
