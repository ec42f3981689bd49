//! Messages on shared data, and the nodes that hold it. `docs/reference/libscifs.md` has the guarantees.
//!
//! Ranges are addresses in any mapping of a SciFS file, such as a [`Segment`](crate::Segment) or a heap.
//!
//! ```no_run
//! use scifs_client::messages::{self, Audience, Event, Subscription};
//! # let board = scifs_client::Segment::map("/dsm/board", scifs_client::Access::ReadWrite)?;
//! let subscription = Subscription::new(board.address(), board.length())?;
//! messages::send(board.address() + 64, 8, b"moved", Audience::All)?;
//! match subscription.receive(None)? {
//!     Event::Message(message) => println!("{:?} at {:#x}", message.payload, message.address),
//!     Event::Gap => println!("read the whole board again"),
//! }
//! # Ok::<(), scifs_client::Error>(())
//! ```

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::atomic::{Ordering, fence};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use scifs_abi::messages::{Destination, Location, Outgoing, Received, Span};
pub use scifs_abi::messages::{Holder, PAYLOAD_BYTES_MAX};
use zerocopy::FromZeros;

use crate::error::Error;
use crate::mapping::control;
use crate::mapping::table::File;
use crate::{process, sys};

/// Which of the subscriptions that overlap its range get a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Audience {
    All,
    /// The subscriptions take turns.
    One,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// The range that the sender has named, in the subscriber's mapping.
    pub address: usize,
    pub length: usize,
    /// The sender's node.
    pub node: u32,
    pub payload: Vec<u8>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    Message(Message),
    /// Messages may be missing here, so read the shared data again.
    Gap,
}

/// A range of a mapped file.
#[derive(Clone, Copy, Debug)]
struct Place {
    file: File,
    span: Span,
}

impl Place {
    fn of(address: usize, length: usize) -> Result<Self, Error> {
        if length == 0 {
            return Err(Error::NoLength);
        }
        let range = process::require_range(address)?;
        if length > range.end - address {
            return Err(Error::NotMapped { address });
        }
        let span = Span { key: range.file.key, offset: range.offset_of(address), bytes: length as u64 };
        Ok(Self { file: range.file, span })
    }

    fn outgoing(&self, payload: &[u8], audience: Audience) -> Result<Outgoing, Error> {
        if payload.len() > PAYLOAD_BYTES_MAX {
            return Err(Error::MessageTooLong { bytes: payload.len() });
        }
        if !self.file.is_writable() {
            return Err(Error::SendReadOnly);
        }
        let mut outgoing = Outgoing::new_zeroed();
        outgoing.destination = Destination { span: self.span, write_secret: self.file.write_secret };
        outgoing.is_for_one = (audience == Audience::One).into();
        outgoing.payload_bytes = payload.len() as u64;
        outgoing.payload[..payload.len()].copy_from_slice(payload);
        Ok(outgoing)
    }
}

/// Receives the messages for a range until it is dropped, even if the file is unmapped. Its descriptor is
/// readable for poll(2) while [`Self::receive`] would not block.
#[derive(Debug)]
pub struct Subscription {
    control: OwnedFd,
    /// The address that the start of the file has, or would have, in the subscriber's mapping.
    base: usize,
}

impl Subscription {
    pub fn new(address: usize, length: usize) -> Result<Self, Error> {
        let Place { file, span } = Place::of(address, length)?;
        let control = control::open(file.device).map_err(Error::node("subscribing"))?;
        sys::ioctl::subscribe(control.as_fd(), &span).map_err(|errno| match errno {
            Errno::NOSPC => Error::TooManySubscriptions,
            errno => Error::ioctl("subscribing")(errno),
        })?;
        Ok(Self { control, base: address.wrapping_sub(span.offset as usize) })
    }

    /// Returns the next event, or fails with [`Error::TimedOut`] or [`Error::Interrupted`].
    pub fn receive(&self, timeout: Option<Duration>) -> Result<Event, Error> {
        let received = match timeout.and_then(|timeout| Instant::now().checked_add(timeout)) {
            Some(deadline) => self.receive_until(deadline),
            None => sys::ioctl::receive(self.as_fd()).map(|reply| reply.data),
        };
        fence(Ordering::SeqCst);
        let received = received.map_err(|errno| match errno {
            Errno::IO => Error::SubscriptionEnded,
            errno => Error::ioctl("receiving a message")(errno),
        })?;
        if received.is_gap != 0 {
            return Ok(Event::Gap);
        }
        Ok(Event::Message(Message {
            address: self.base.wrapping_add(received.offset as usize),
            length: received.bytes as usize,
            node: received.node,
            payload: received.payload.get(..received.payload_bytes as usize).ok_or(Error::Version)?.to_vec(),
        }))
    }

    fn receive_until(&self, deadline: Instant) -> Result<Received, Errno> {
        loop {
            match sys::ioctl::try_receive(self.as_fd()) {
                Err(Errno::AGAIN) => {}
                result => return result.map(|reply| reply.data),
            }
            let left = deadline.saturating_duration_since(Instant::now());
            let timeout = Timespec::try_from(left).ok();
            if left.is_zero() || poll(&mut [PollFd::new(self, PollFlags::IN)], timeout.as_ref())? == 0 {
                return Err(Errno::TIMEDOUT);
            }
        }
    }
}

impl AsFd for Subscription {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.control.as_fd()
    }
}

/// Sends a message to the subscriptions that overlap a range, after this node's earlier stores. Returns the
/// number of those that now have it, or a gap in its place. The mapping must be writable.
pub fn send(address: usize, length: usize, payload: &[u8], audience: Audience) -> Result<u32, Error> {
    let place = Place::of(address, length)?;
    let outgoing = place.outgoing(payload, audience)?;
    fence(Ordering::SeqCst);
    let sent = control::call(place.file.device, |control| sys::ioctl::send(control, &outgoing));
    sent.map_err(Error::ioctl("sending a message"))
}

/// A message that is to be sent after some change of shared data. If the process dies while this exists, the
/// subscribers get a gap, so they cannot miss the change. Dropping it withdraws the message.
#[derive(Debug)]
pub struct Promise {
    device: u64,
    outgoing: Box<Outgoing>,
}

impl Promise {
    pub fn new(address: usize, length: usize, payload: &[u8], audience: Audience) -> Result<Self, Error> {
        let place = Place::of(address, length)?;
        let mut outgoing = Box::new(place.outgoing(payload, audience)?);
        let device = place.file.device;
        let promised =
            control::promising(device, |control| sys::ioctl::promise(control, &outgoing.destination));
        outgoing.promise = promised.map_err(|errno| match errno {
            Errno::TOOBIG => Error::TooManyPromises,
            errno => Error::ioctl("announcing a message")(errno),
        })?;
        Ok(Self { device, outgoing })
    }

    /// Works like [`send`]. After a failure, the subscribers get a gap.
    pub fn send(mut self) -> Result<u32, Error> {
        fence(Ordering::SeqCst);
        let sent = control::promising(self.device, |control| sys::ioctl::send(control, &self.outgoing));
        self.outgoing.promise = 0;
        sent.map_err(Error::ioctl("sending a message"))
    }
}

impl Drop for Promise {
    fn drop(&mut self) {
        let number = self.outgoing.promise;
        if number != 0 {
            // A promise that stays open only causes a gap.
            let _ = control::promising(self.device, |control| sys::ioctl::withdraw(control, &number));
        }
    }
}

/// Returns the nodes that hold pages of a range, starting with the one that has the most. Among equals, the
/// caller's node is first. No page moves.
pub fn holders(address: usize, length: usize) -> Result<Vec<Holder>, Error> {
    let Place { file, span } = Place::of(address, length)?;
    let request = Location { span, ..Location::new_zeroed() };
    let location = control::call(file.device, |control| sys::ioctl::locate(control, request))
        .map_err(Error::ioctl("locating pages"))?;
    Ok(location.holders.get(..location.count as usize).ok_or(Error::Version)?.to_vec())
}

/// Returns the ID of the node through which an address is mapped.
pub fn local_node(address: usize) -> Result<u32, Error> {
    let device = process::require_range(address)?.file.device;
    let info = control::call(device, sys::ioctl::info).map_err(Error::ioctl("reading the node's ID"))?;
    Ok(info.data.node)
}
