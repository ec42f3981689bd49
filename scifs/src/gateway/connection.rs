//! Serves the requests of one connection, on its own thread.
//!
//! The pager completes an access to local pages before it returns, so most requests involve no other thread.
//! While one waits for another node or the disk, the thread starts those that have arrived behind it.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Weak};

use crossbeam_channel::{Receiver, bounded};
use scifs_gateway::{DATA_BYTES_MAX, Reply, Request, Signer};
use scios::limits::PAGE_BYTES;
use scios::priority;
use thiserror::Error;
use zerocopy::{FromZeros, IntoBytes};

use super::limits::{PENDING_BYTES_MAX, PENDING_REQUESTS_MAX};
use super::metrics::Metrics;
use super::socket::Socket;
use crate::pager::{File, PageIo, PagerError, WriteRoom};
use crate::services::{Incarnations, Services};

/// What a ticket permits. It keeps neither the file's data nor the incarnation alive.
pub(super) struct Grant {
    /// The pager follows the size and layout of a file for as long as anything refers to it.
    pub(super) file: Arc<File>,
    pub(super) key: [u8; 32],
    pub(super) incarnations: Weak<Incarnations>,
    /// The incarnation that has issued the ticket.
    pub(super) services: Weak<Services>,
}

impl Grant {
    /// Returns the pager's entry point, unless the incarnation has ended or the file is gone.
    fn io(&self) -> Option<Arc<PageIo>> {
        let current = self.incarnations.upgrade()?.current().ok()?;
        let is_valid = Arc::as_ptr(&current) == self.services.as_ptr() && !self.file.is_deleted();
        is_valid.then(|| Arc::clone(current.pager.io()))
    }
}

/// Why a connection has ended.
#[derive(Debug, Error)]
pub(super) enum End {
    #[error(transparent)]
    Socket(#[from] io::Error),
    #[error("a request has {0}")]
    InvalidRequest(&'static str),
    #[error("the file was deleted, or this node's membership has ended")]
    Revoked,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Operation {
    Read,
    Write,
}

/// A request that has been started and not answered.
struct Pending {
    operation: Operation,
    range: Range<u64>,
    io: Arc<PageIo>,
    completion: Receiver<Completion>,
}

struct Completion {
    result: Result<(), PagerError>,
    buffer: Vec<u8>,
}

pub(super) struct Connection {
    socket: Socket,
    grant: Grant,
    signer: Signer,
    pending: VecDeque<Pending>,
    metrics: Arc<Metrics>,
}

impl Connection {
    pub(super) fn new(socket: Socket, grant: Grant, metrics: Arc<Metrics>) -> Self {
        Self { socket, signer: Signer::new(&grant.key), grant, pending: VecDeque::new(), metrics }
    }

    /// Serves requests until the connection ends.
    pub(super) fn run(mut self) -> End {
        let Err(end) = self.serve();
        if matches!(end, End::InvalidRequest(_)) {
            self.metrics.rejected.increment();
        }
        // Once the socket is closed, the process may repeat its writes at another node. Those that are pending
        // here must not take effect after that.
        while !self.pending.is_empty() {
            // The socket may be broken already.
            let _ = self.answer_oldest();
        }
        end
    }

    fn serve(&mut self) -> Result<Infallible, End> {
        loop {
            let (operation, range) = self.receive_request()?;
            self.start(operation, range)?;
            while self.should_answer() {
                self.answer_oldest()?;
            }
            // A program waits for its reads, whereas its writes can compete with other work.
            match operation {
                Operation::Read if self.pending.is_empty() => self.socket.expect_urgent_request(),
                Operation::Read => {}
                Operation::Write => priority::lower(),
            }
            priority::check_budget();
        }
    }

    fn receive_request(&mut self) -> Result<(Operation, Range<u64>), End> {
        let mut request = Request::new_zeroed();
        self.socket.receive(request.as_mut_bytes())?;
        if !self.signer.accepts(&request) {
            return Err(End::InvalidRequest("a wrong signature"));
        }
        let operation = match request.operation.get() {
            Request::READ => Operation::Read,
            Request::WRITE => Operation::Write,
            _ => return Err(End::InvalidRequest("an unknown operation")),
        };
        let offset = request.offset.get();
        let bytes = u64::from(request.bytes.get());
        let is_aligned = offset.is_multiple_of(PAGE_BYTES as u64) && bytes.is_multiple_of(PAGE_BYTES as u64);
        if !is_aligned || !(1..=DATA_BYTES_MAX as u64).contains(&bytes) {
            return Err(End::InvalidRequest("an invalid offset or length"));
        }
        match offset.checked_add(bytes) {
            Some(end) if end <= self.grant.file.size() => Ok((operation, offset..end)),
            _ => Err(End::InvalidRequest("a range beyond the end of the file")),
        }
    }

    fn start(&mut self, operation: Operation, range: Range<u64>) -> Result<(), End> {
        // The pager does not order concurrent accesses to a page.
        while self.pending.iter().any(|other| other.range.start < range.end && range.start < other.range.end)
        {
            self.answer_oldest()?;
        }
        let io = self.grant.io().ok_or(End::Revoked)?;
        let bytes = (range.end - range.start) as usize;
        let (sender, completion) = bounded(1);
        // The receiver exists until it has got the completion.
        let done = move |result, buffer| drop(sender.send(Completion { result, buffer }));
        match operation {
            Operation::Read => io.read_exactly(&self.grant.file, range.start, bytes, done),
            Operation::Write => {
                let mut data = io.take_buffer(bytes);
                self.socket.receive(&mut data)?;
                if self.find_room(&io, range.start, bytes)? == WriteRoom::None {
                    done(Err(PagerError::Full), data);
                } else {
                    io.write_returning_buffer(&self.grant.file, range.start, data, done);
                }
            }
        }
        self.pending.push_back(Pending { operation, range, io, completion });
        Ok(())
    }

    /// Returns the room for a write. If it may have to wait for reclaim, the earlier requests are completed
    /// first. The pager does not count the pages that wait for memory, and fails them if there are too many.
    fn find_room(&mut self, io: &PageIo, offset: u64, bytes: usize) -> io::Result<WriteRoom> {
        loop {
            match io.room_for(&self.grant.file, offset, bytes) {
                WriteRoom::Spill if !self.pending.is_empty() => self.answer_oldest()?,
                room => return Ok(room),
            }
        }
    }

    /// Returns whether the oldest request should be answered, if necessary after a wait, before another one is
    /// received.
    fn should_answer(&self) -> bool {
        let Some(oldest) = self.pending.front() else { return false };
        let bytes: u64 = self.pending.iter().map(|pending| pending.range.end - pending.range.start).sum();
        !oldest.completion.is_empty()
            || self.pending.len() >= PENDING_REQUESTS_MAX
            || bytes >= PENDING_BYTES_MAX
            || !self.socket.is_readable()
    }

    /// Waits for the oldest request, and sends its reply.
    fn answer_oldest(&mut self) -> io::Result<()> {
        let Some(Pending { operation, io, completion, .. }) = self.pending.pop_front() else { return Ok(()) };
        // The pager drops the work that is still queued when its threads stop.
        let dropped = Completion { result: Err(PagerError::MembershipEnded), buffer: Vec::new() };
        let Completion { result, buffer } = completion.recv().unwrap_or(dropped);
        let reply = Reply { status: status_of(operation, result).into() };
        self.count(operation, reply, buffer.len() as u64);
        let data = if operation == Operation::Read && result.is_ok() { buffer.as_slice() } else { &[] };
        self.socket.send(reply.as_bytes(), data)?;
        io.recycle_buffer(buffer);
        Ok(())
    }

    fn count(&self, operation: Operation, reply: Reply, bytes: u64) {
        match (reply.status.get(), operation) {
            (Reply::DONE, Operation::Read) => self.metrics.bytes_read.add(bytes),
            (Reply::DONE, Operation::Write) => self.metrics.bytes_written.add(bytes),
            (Reply::FULL, _) => self.metrics.full.increment(),
            (Reply::LOST, _) => self.metrics.lost.increment(),
            _ => self.metrics.unavailable.increment(),
        }
    }
}

fn status_of(operation: Operation, result: Result<(), PagerError>) -> u32 {
    match (result, operation) {
        (Ok(()), _) => Reply::DONE,
        (Err(PagerError::Full), Operation::Write) => Reply::FULL,
        (Err(PagerError::Lost | PagerError::BadFrame | PagerError::Deleted), Operation::Read) => Reply::LOST,
        // The process still has the data of a write, and another node may have the memory for a read.
        (Err(_), _) => Reply::UNAVAILABLE,
    }
}
