//! The send side of a connection. Callers send on their own thread, with one system call under the
//! connection's lock. Data that does not fit in the socket buffer is copied to a bounded queue, which the
//! receive thread flushes.

use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, MutexGuard};
use rustix::io::Errno;
use rustix::net::{SendFlags, Shutdown};

use super::bulk::BulkMeter;
use super::frame::{Bye, Header, LEAD_BYTES};
use super::queue::SendQueue;
use super::shared::{Route, Shared};
use crate::auth::Sealer;
use crate::limits::SEND_QUEUE_BYTES_MAX;
use crate::memory::{RegionSlice, coalesce, send_gather};
use crate::verbs::SendError;
use crate::{Lane, NodeId};

/// Maximum size of the frames deferred for piggybacking.
const DEFERRED_BYTES_MAX: usize = 1024;

/// An urgent frame carries deferred frames only once they reach this size, because they add to its latency.
const URGENT_PIGGYBACK_BYTES_MIN: usize = DEFERRED_BYTES_MAX / 2;

/// Frames up to this size that have no memory slices are copied into one buffer instead of being gathered.
const SHORT_FRAME_BYTES: usize = 256;

/// The contents of a frame, excluding its header.
#[derive(Clone, Copy, Debug)]
pub(super) struct Parts<'a> {
    pub(super) head: &'a [u8],
    pub(super) body: &'a [RegionSlice],
}

impl Parts<'_> {
    pub(super) const NONE: Self = Self { head: &[], body: &[] };

    fn bytes(&self) -> usize {
        self.head.len() + body_bytes(self.body)
    }
}

/// The gather list of one send. `heads` and `body` form one or more frames; `tail` holds further complete
/// frames.
#[derive(Clone, Copy, Debug)]
pub(super) struct Frames<'a> {
    pub(super) heads: [&'a [u8]; 2],
    pub(super) body: &'a [RegionSlice],
    pub(super) tail: &'a [u8],
}

impl Frames<'_> {
    pub(super) fn bytes(&self) -> usize {
        let [first, second] = self.heads;
        first.len() + second.len() + body_bytes(self.body) + self.tail.len()
    }

    /// Fills `into` with the bytes from `offset` on.
    pub(super) fn read_at(&self, mut offset: usize, mut into: &mut [u8]) {
        // Given the length of the next part, returns the offset in it to copy from, and the destination.
        let mut advance = |bytes: usize| {
            let skipped = offset.min(bytes);
            offset -= skipped;
            (skipped, into.split_off_mut(..into.len().min(bytes - skipped)).unwrap_or_default())
        };
        let copy =
            |part: &[u8], (from, to): (usize, &mut [u8])| to.copy_from_slice(&part[from..][..to.len()]);
        for head in self.heads.iter() {
            copy(head, advance(head.len()));
        }
        for slice in self.body {
            let (from, to) = advance(slice.bytes());
            // Cannot fail: the range is within the slice.
            let _ = slice.part(from, to.len()).and_then(|part| part.read_to(to));
        }
        copy(self.tail, advance(self.tail.len()));
    }
}

/// The position of a new frame relative to the deferred frames.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Order {
    /// Send the deferred frames first.
    Fifo,
    /// Send the new frame first. The deferred frames follow only if they have reached
    /// `URGENT_PIGGYBACK_BYTES_MIN`.
    Urgent,
}

pub(super) fn body_bytes(body: &[RegionSlice]) -> usize {
    body.iter().fold(0, |sum, slice| sum.saturating_add(slice.bytes()))
}

#[derive(Debug)]
pub(super) struct Link {
    pub(super) peer: NodeId,
    pub(super) lane: Lane,
    pub(super) token: u64,
    pub(super) bulk: BulkMeter,
    socket: Arc<OwnedFd>,
    shared: Arc<Shared>,
    outbox: Mutex<Outbox>,
    /// Whether data was sent or received since the last liveness check.
    sent: AtomicBool,
    received: AtomicBool,
    /// Whether data was sent since the last receive. Used to disable receive coalescing.
    sent_since_receive: AtomicBool,
    /// Whether there are deferred frames. Can be read without locking `outbox`.
    has_deferred: AtomicBool,
    /// The connection is being closed locally, so incoming data is discarded.
    closing: AtomicBool,
    /// Serializes handler calls for this peer between its reader thread and the receive thread.
    delivery: Mutex<()>,
}

#[derive(Debug, Default)]
struct Outbox {
    queue: SendQueue,
    /// Encoded frames waiting to be piggybacked on the next frame or flushed.
    deferred: Vec<u8>,
    sealer: Option<Sealer>,
    /// The buffer in which a send is encrypted.
    sealed: Vec<u8>,
    /// Receives bypass epoll. The socket is then registered only while the send queue is non-empty.
    epoll_bypassed: bool,
    /// New sends are rejected.
    closed: bool,
    /// Call `shutdown(SHUT_WR)` once the queue is empty.
    shutdown_pending: bool,
    broken: Option<Errno>,
    /// A sender got `Full` and is waiting for `Writable`.
    wants_writable: bool,
}

impl Link {
    pub(super) fn new(
        route: Route,
        token: u64,
        socket: Arc<OwnedFd>,
        shared: Arc<Shared>,
        sealer: Option<Sealer>,
    ) -> Self {
        let outbox = Mutex::new(Outbox { sealer, ..Outbox::default() });
        Self {
            peer: route.peer,
            lane: route.lane,
            token,
            bulk: BulkMeter::default(),
            socket,
            shared,
            outbox,
            sent: AtomicBool::new(true),
            received: AtomicBool::new(true),
            sent_since_receive: AtomicBool::new(false),
            has_deferred: AtomicBool::new(false),
            closing: AtomicBool::new(false),
            delivery: Mutex::default(),
        }
    }

    pub(super) fn route(&self) -> Route {
        Route { peer: self.peer, lane: self.lane }
    }

    pub(super) fn send(&self, header: &Header, parts: Parts<'_>, order: Order) -> Result<(), SendError> {
        let bytes = parts.bytes();
        let mut outbox = self.admit(bytes)?;
        self.bulk.on_message(bytes);
        self.transmit_ordered(&mut outbox, header, parts, order);
        Ok(())
    }

    /// Defers a frame until the next send or the next tick, whichever comes first.
    pub(super) fn defer(&self, header: &Header, head: &[u8]) -> Result<(), SendError> {
        let mut outbox = self.admit(head.len())?;
        if outbox.deferred.len() + head.len() > DEFERRED_BYTES_MAX {
            self.transmit(&mut outbox, header, Parts { head, body: &[] });
        } else {
            outbox.deferred.extend_from_slice(header.encode().bytes());
            outbox.deferred.extend_from_slice(head);
            self.has_deferred.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    pub(super) fn has_deferred(&self) -> bool {
        self.has_deferred.load(Ordering::Relaxed)
    }

    /// Sends any deferred frames.
    pub(super) fn flush_deferred(&self) {
        if !self.has_deferred() {
            return;
        }
        let mut outbox = self.outbox.lock();
        if !outbox.deferred.is_empty() && !outbox.closed {
            self.transmit_bytes(&mut outbox, [&[], &[]], &[], Order::Fifo);
        }
    }

    /// Sends a heartbeat, unless data is already queued.
    pub(super) fn ping(&self) {
        let mut outbox = self.outbox.lock();
        if outbox.queue.is_empty() {
            // The connection is idle, so free its cached chunks.
            outbox.queue.shrink();
            self.transmit(&mut outbox, &Header::Ping, Parts::NONE);
        }
    }

    fn admit(&self, bytes: usize) -> Result<MutexGuard<'_, Outbox>, SendError> {
        let mut outbox = self.outbox.lock();
        if outbox.closed || outbox.broken.is_some() {
            return Err(SendError::NotConnected(self.peer));
        }
        if !outbox.queue.is_empty() && outbox.queue.bytes() + bytes > SEND_QUEUE_BYTES_MAX {
            outbox.wants_writable = true;
            return Err(SendError::Full);
        }
        Ok(outbox)
    }

    fn transmit(&self, outbox: &mut Outbox, frame: &Header, parts: Parts<'_>) {
        self.transmit_ordered(outbox, frame, parts, Order::Fifo);
    }

    fn transmit_ordered(&self, outbox: &mut Outbox, frame: &Header, parts: Parts<'_>, order: Order) {
        let mut header = frame.encode();
        let lead_bytes = header.bytes().len() + parts.head.len();
        if !parts.body.is_empty() && lead_bytes < LEAD_BYTES {
            header = frame.encode_padded(LEAD_BYTES - lead_bytes);
        }
        self.transmit_bytes(outbox, [header.bytes(), parts.head], parts.body, order);
    }

    /// Sends the given data, piggybacking deferred frames according to `order`.
    fn transmit_bytes(&self, outbox: &mut Outbox, heads: [&[u8]; 2], body: &[RegionSlice], order: Order) {
        let keep_deferred = order == Order::Urgent && outbox.deferred.len() < URGENT_PIGGYBACK_BYTES_MIN;
        if outbox.deferred.is_empty() || keep_deferred {
            self.transmit_frames(outbox, Frames { heads, body, tail: &[] });
        } else {
            let mut deferred = std::mem::take(&mut outbox.deferred);
            self.has_deferred.store(false, Ordering::Relaxed);
            let [header, head] = heads;
            let frames = match order {
                Order::Urgent => Frames { heads, body, tail: &deferred },
                Order::Fifo => {
                    deferred.extend_from_slice(header);
                    Frames { heads: [&deferred, head], body, tail: &[] }
                }
            };
            self.transmit_frames(outbox, frames);
            deferred.clear();
            outbox.deferred = deferred;
        }
        set_flag(&self.sent);
        set_flag(&self.sent_since_receive);
    }

    fn transmit_frames(&self, outbox: &mut Outbox, frames: Frames<'_>) {
        let Some(sealer) = &mut outbox.sealer else { return self.transmit_plain(outbox, frames) };
        let mut buffer = std::mem::take(&mut outbox.sealed);
        match sealer.seal_from(frames.bytes(), |offset, into| frames.read_at(offset, into), &mut buffer) {
            Ok(records) => {
                self.transmit_plain(outbox, Frames { heads: [records, &[]], body: &[], tail: &[] })
            }
            Err(error) => {
                tracing::error!(peer = %self.peer, %error, "cannot encrypt; closing the connection");
                self.fail(outbox, Errno::IO);
            }
        }
        outbox.sealed = buffer;
    }

    fn transmit_plain(&self, outbox: &mut Outbox, frames: Frames<'_>) {
        if !outbox.queue.is_empty() {
            outbox.queue.push_frames(frames, 0);
            return;
        }
        match self.try_send(outbox, frames) {
            Some(written) if written < frames.bytes() => {
                outbox.queue.push_frames(frames, written);
                self.watch_writable(outbox, true);
            }
            _ => {}
        }
    }

    /// Writes to the socket without blocking. Returns the bytes written, or `None` if the connection has
    /// failed.
    fn try_send(&self, outbox: &mut Outbox, frames: Frames<'_>) -> Option<usize> {
        if outbox.broken.is_some() {
            return None;
        }
        loop {
            match self.send_once(frames) {
                Ok(written) => return Some(written),
                Err(Errno::AGAIN) => return Some(0),
                Err(Errno::INTR) => {}
                Err(error) => {
                    self.fail(outbox, error);
                    return None;
                }
            }
        }
    }

    /// Performs a single `send` or `sendmsg`.
    fn send_once(&self, frames: Frames<'_>) -> Result<usize, Errno> {
        let Frames { heads: [first, second], body, tail } = frames;
        let mut short = [0u8; SHORT_FRAME_BYTES];
        if body.is_empty()
            && let Some(whole) = coalesce(&[first, second, tail], &mut short)
        {
            return rustix::net::send(&*self.socket, whole, SendFlags::NOSIGNAL | SendFlags::DONTWAIT);
        }
        send_gather(self.socket.as_fd(), [first, second], body, tail)
            .map_err(|error| Errno::from_io_error(&error).unwrap_or(Errno::IO))
    }

    /// Records a send error and shuts the socket down. The receive side then sees EOF and tears the
    /// connection down.
    fn fail(&self, outbox: &mut Outbox, error: Errno) {
        outbox.broken = Some(error);
        outbox.queue.clear();
        // Fails only if the socket is already disconnected.
        let _ = rustix::net::shutdown(&*self.socket, Shutdown::Both);
    }

    /// Enables or disables EPOLLOUT, on which the receive thread flushes the queue.
    fn watch_writable(&self, outbox: &Outbox, writable: bool) {
        let poller = &self.shared.poller;
        let outcome = match (outbox.epoll_bypassed, writable) {
            (false, writable) => poller.watch_writable(&*self.socket, self.token, writable),
            (true, true) => poller.add_writable_only(&*self.socket, self.token),
            (true, false) => poller.remove(&*self.socket),
        };
        if let Err(error) = outcome {
            tracing::error!(peer = %self.peer, %error, "epoll_ctl failed");
        }
    }

    /// Switches between blocking reads on a reader thread and non-blocking reads through epoll. Called by the
    /// receive thread.
    pub(super) fn set_blocking(&self, reader: bool) -> Result<(), Errno> {
        rustix::io::ioctl_fionbio(&*self.socket, !reader)?;
        self.set_epoll_bypassed(reader)
    }

    /// Removes the socket's EPOLLIN registration or restores it. Called by the receive thread.
    pub(super) fn set_epoll_bypassed(&self, epoll_bypassed: bool) -> Result<(), Errno> {
        let mut outbox = self.outbox.lock();
        if outbox.epoll_bypassed == epoll_bypassed {
            return Ok(());
        }
        let waiting = !outbox.queue.is_empty();
        let poller = &self.shared.poller;
        if epoll_bypassed || waiting {
            poller.remove(&*self.socket)?;
        }
        match (epoll_bypassed, waiting) {
            (true, true) => poller.add_writable_only(&*self.socket, self.token)?,
            (true, false) => {}
            (false, waiting) => poller.add(&*self.socket, self.token, waiting)?,
        }
        outbox.epoll_bypassed = epoll_bypassed;
        Ok(())
    }

    /// Flushes the queue; called by the receive thread on EPOLLOUT. Returns true as soon as `Writable` is
    /// due. Any data left at that point triggers another EPOLLOUT.
    pub(super) fn flush(&self) -> bool {
        let mut outbox = self.outbox.lock();
        while let Some(chunk) = outbox.queue.take_front() {
            // Send without the lock. The chunk still counts as queued, so concurrent senders append behind
            // it.
            drop(outbox);
            let flags = SendFlags::NOSIGNAL | SendFlags::DONTWAIT;
            let sent = rustix::net::send(&*self.socket, chunk.rest(), flags);
            outbox = self.outbox.lock();
            match sent {
                Ok(written) => {
                    let all = written == chunk.rest().len();
                    outbox.queue.put_back(chunk, written);
                    if take_writable(&mut outbox) {
                        return true;
                    }
                    if !all {
                        return false;
                    }
                }
                Err(Errno::INTR) => outbox.queue.put_back(chunk, 0),
                Err(Errno::AGAIN) => {
                    outbox.queue.put_back(chunk, 0);
                    return take_writable(&mut outbox);
                }
                Err(error) => {
                    self.fail(&mut outbox, error);
                }
            }
        }
        self.watch_writable(&outbox, false);
        if outbox.shutdown_pending {
            let _ = rustix::net::shutdown(&*self.socket, Shutdown::Write);
        }
        take_writable(&mut outbox)
    }

    /// Closes the send side, after sending `bye` if given.
    pub(super) fn close(&self, bye: Option<Bye>) {
        let mut outbox = self.outbox.lock();
        if let Some(bye) = bye
            && !outbox.closed
        {
            self.transmit(&mut outbox, &Header::Bye(bye), Parts::NONE);
            outbox.shutdown_pending = true;
            if outbox.queue.is_empty() {
                let _ = rustix::net::shutdown(&*self.socket, Shutdown::Write);
            }
        }
        outbox.closed = true;
    }

    /// Returns true if data was sent since the previous call.
    pub(super) fn take_sent(&self) -> bool {
        take_flag(&self.sent)
    }

    /// Returns true if data was sent since the last `take_expects_reply`, in which case a reply may be in
    /// flight.
    pub(super) fn expects_reply(&self) -> bool {
        self.sent_since_receive.load(Ordering::Relaxed)
    }

    /// Returns and clears `expects_reply`. Called after each receive.
    pub(super) fn take_expects_reply(&self) -> bool {
        take_flag(&self.sent_since_receive)
    }

    /// Counts a message that has been received.
    pub(super) fn on_message(&self, bytes: usize) {
        self.bulk.on_message(bytes);
        self.shared.activity.on_message(self.lane);
    }

    pub(super) fn mark_received(&self) {
        set_flag(&self.received);
    }

    /// Returns true if data was received since the previous call.
    pub(super) fn take_received(&self) -> bool {
        take_flag(&self.received)
    }

    /// Makes the reader thread discard all further input.
    pub(super) fn set_closing(&self) {
        self.closing.store(true, Ordering::Release);
    }

    pub(super) fn is_closing(&self) -> bool {
        self.closing.load(Ordering::Acquire)
    }

    /// Shuts the socket down in both directions, which wakes a reader thread blocked in `recv`.
    pub(super) fn abort(&self) {
        self.set_closing();
        // Fails only if the socket is already disconnected, in which case no reader is blocked.
        let _ = rustix::net::shutdown(&*self.socket, Shutdown::Both);
    }

    /// Takes the lock that serializes handler calls for this peer.
    pub(super) fn delivery(&self) -> MutexGuard<'_, ()> {
        self.delivery.lock()
    }

    pub(super) fn broken(&self) -> Option<Errno> {
        self.outbox.lock().broken
    }
}

/// Sets a flag, skipping the store if it is already set to avoid cache-line bouncing.
fn set_flag(flag: &AtomicBool) {
    if !flag.load(Ordering::Relaxed) {
        flag.store(true, Ordering::Relaxed);
    }
}

fn take_flag(flag: &AtomicBool) -> bool {
    flag.load(Ordering::Relaxed) && flag.swap(false, Ordering::Relaxed)
}

fn take_writable(outbox: &mut Outbox) -> bool {
    let writable = outbox.wants_writable && outbox.queue.bytes() <= SEND_QUEUE_BYTES_MAX / 2;
    if writable {
        outbox.wants_writable = false;
    }
    writable
}
