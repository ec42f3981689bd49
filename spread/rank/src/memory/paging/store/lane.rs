//! One connection to the gateway of a node. It never blocks once it is open.

use std::collections::VecDeque;
use std::io::{self, IoSlice, IoSliceMut, Write};
use std::net::TcpStream;
use std::os::fd::{AsRawFd, RawFd};
use std::time::Duration;

use rustix::io::{Errno, Result};
use rustix::net::{self, SendAncillaryBuffer, SendFlags, sockopt};
use scifs_client::gateway::Ticket;
use scifs_gateway::{MAGIC, Opening, Reply, Request, Signer};
use scios_machine::tcp;
use zerocopy::{FromZeros, IntoBytes};

use super::Transfer;
use crate::report::Kept;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// A firewall may forget a connection that is idle while the program needs no far memory.
const IDLE_TIME_MAX: Duration = Duration::from_secs(60);

/// A lane has only reads or only writes, so that no fault waits behind evictions.
#[derive(Debug)]
pub(super) struct Lane {
    socket: Kept,
    signer: Signer,
    is_writing: bool,
    /// The transfers whose requests have not been sent entirely, and how much of the first has.
    unsent: VecDeque<(Request, Transfer)>,
    sent_bytes: usize,
    /// Those that wait for their replies, and how much of the first has arrived.
    unanswered: VecDeque<Transfer>,
    reply: Reply,
    received_bytes: usize,
}

impl Lane {
    pub(super) fn open(ticket: &Ticket, is_writing: bool) -> io::Result<Self> {
        let mut stream = TcpStream::connect_timeout(&ticket.address, CONNECT_TIMEOUT)?;
        stream.set_nodelay(true)?;
        sockopt::set_socket_keepalive(&stream, true)?;
        sockopt::set_tcp_keepidle(&stream, IDLE_TIME_MAX)?;
        tcp::outlast_outages(&stream, tcp::DEFAULT_PATIENCE);
        stream.write_all(Opening { magic: MAGIC, ticket: ticket.id.into() }.as_bytes())?;
        stream.set_nonblocking(true)?;
        Ok(Self {
            socket: Kept::new(&stream)?,
            signer: Signer::new(&ticket.key),
            is_writing,
            unsent: VecDeque::new(),
            sent_bytes: 0,
            unanswered: VecDeque::new(),
            reply: Reply::new_zeroed(),
            received_bytes: 0,
        })
    }

    pub(super) fn push(&mut self, transfer: Transfer) {
        let operation = if self.is_writing { Request::WRITE } else { Request::READ };
        let request = self.signer.request(operation, transfer.record.offset(), transfer.record.bytes as u32);
        self.unsent.push_back((request, transfer));
    }

    pub(super) fn is_idle(&self) -> bool {
        self.unsent.is_empty() && self.unanswered.is_empty()
    }

    /// Returns the socket, and the events of poll(2) that let the transfers continue.
    pub(super) fn interest(&self) -> (RawFd, i16) {
        (
            self.socket.as_raw_fd(),
            if self.unsent.is_empty() { libc::POLLIN } else { libc::POLLIN | libc::POLLOUT },
        )
    }

    /// Sends as much as the kernel takes.
    pub(super) fn send(&mut self) -> Result<()> {
        while !self.unsent.is_empty() {
            let mut parts = Vec::new();
            for (request, transfer) in &mut self.unsent {
                parts.push(IoSlice::new(request.as_bytes()));
                if self.is_writing {
                    parts.push(IoSlice::new(transfer.data()));
                }
            }
            let mut rest = &mut parts[..];
            IoSlice::advance_slices(&mut rest, self.sent_bytes);
            match net::sendmsg(&self.socket, rest, &mut SendAncillaryBuffer::default(), SendFlags::NOSIGNAL) {
                Ok(bytes) => self.sent_bytes += bytes,
                Err(Errno::AGAIN) => break,
                Err(errno) => return Err(errno),
            }
            while let Some((_, transfer)) = self.unsent.front() {
                let bytes = size_of::<Request>() + if self.is_writing { transfer.record.bytes } else { 0 };
                let Some(beyond) = self.sent_bytes.checked_sub(bytes) else { break };
                self.sent_bytes = beyond;
                self.unanswered.extend(self.unsent.pop_front().map(|(_, transfer)| transfer));
            }
        }
        Ok(())
    }

    /// Returns the next transfer with the status of its reply, if all of that has arrived. After a read that
    /// has failed, the lane must be closed.
    pub(super) fn receive(&mut self) -> Result<Option<(Transfer, u32)>> {
        let Some(transfer) = self.unanswered.front_mut() else { return Ok(None) };
        let data = if self.is_writing { &mut [] } else { transfer.data() };
        loop {
            let has_failed = self.received_bytes >= size_of::<Reply>() && self.reply.status != Reply::DONE;
            if has_failed || self.received_bytes == size_of::<Reply>() + data.len() {
                self.received_bytes = 0;
                return Ok(self.unanswered.pop_front().map(|transfer| (transfer, self.reply.status.get())));
            }
            let mut parts = [IoSliceMut::new(self.reply.as_mut_bytes()), IoSliceMut::new(data)];
            let mut rest = &mut parts[..];
            IoSliceMut::advance_slices(&mut rest, self.received_bytes);
            match rustix::io::readv(&self.socket, rest) {
                Ok(0) => return Err(Errno::CONNRESET),
                Ok(bytes) => self.received_bytes += bytes,
                Err(Errno::AGAIN) => return Ok(None),
                Err(errno) => return Err(errno),
            }
        }
    }

    /// Closes the connection, and returns the transfers that it has not completed.
    pub(super) fn close(self) -> impl Iterator<Item = Transfer> {
        self.unanswered.into_iter().chain(self.unsent.into_iter().map(|(_, transfer)| transfer))
    }
}
