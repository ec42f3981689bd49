//! The receive side of an established connection: decodes frames, delivers events and executes one-sided
//! operations. Where possible, payloads are received directly into their destination.

use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;

use rustix::io::Errno;
use rustix::net::RecvFlags;

use super::frame::{Bye, FrameError, Header, Target};
use super::grants::Access;
use super::inbox::{Frame, Inbox};
use super::link::Link;
use super::ops::Expect;
use super::payload::{OnComplete, Payload};
use super::sealed::SealedInbox;
use super::shared::Shared;
use crate::Nanos;
use crate::auth::{Opener, RecordError};
use crate::memory::{RegionSlice, recv_into};
use crate::verbs::{DownReason, Event, Handler, OpError};

/// The cause of closing an established connection.
#[derive(Debug)]
pub(super) enum CloseCause {
    /// The peer sent `Bye`.
    Bye(Bye),
    Lost(String),
    /// The peer committed a protocol or access violation, which is reported to it with this `Bye`.
    Violation(Bye, String),
    Local(DownReason),
}

impl From<FrameError> for CloseCause {
    fn from(error: FrameError) -> Self {
        Self::Violation(Bye::Protocol, error.to_string())
    }
}

impl From<RecordError> for CloseCause {
    fn from(error: RecordError) -> Self {
        Self::Violation(Bye::Protocol, error.to_string())
    }
}

/// The fabric state needed to process frames.
pub(super) struct Context<'a> {
    pub(super) shared: &'a Shared,
    pub(super) handler: &'a dyn Handler,
}

#[derive(Debug)]
pub(super) struct Stream {
    pub(super) link: Arc<Link>,
    /// The stream is owned by a reader thread, and `receive` blocks.
    pub(super) blocking: bool,
    socket: Arc<OwnedFd>,
    inbox: Inbox,
    sealed: Option<SealedInbox>,
    payload: Option<Payload>,
}

impl Stream {
    pub(super) fn new(link: Arc<Link>, socket: Arc<OwnedFd>, opener: Option<Opener>) -> Self {
        let sealed = opener.map(SealedInbox::new);
        Self { link, blocking: false, socket, inbox: Inbox::default(), sealed, payload: None }
    }

    /// Processes data that was received together with the last handshake message.
    pub(super) fn process_early_data(&mut self, bytes: &[u8], cx: &Context<'_>) -> Result<(), CloseCause> {
        let mut rest = bytes;
        while !rest.is_empty() {
            let copied = match &mut self.sealed {
                Some(sealed) => sealed.put(rest),
                None => self.inbox.put(rest),
            };
            rest = rest.get(copied..).unwrap_or_default();
            self.deliver_all(cx)?;
        }
        Ok(())
    }

    pub(super) fn socket(&self) -> &OwnedFd {
        &self.socket
    }

    /// Reads from the socket once and processes all complete frames. Returns false if no data was available.
    #[inline(always)]
    pub(super) fn receive(&mut self, cx: &Context<'_>) -> Result<bool, CloseCause> {
        self.receive_with(self.blocking, cx)
    }

    /// Performs a `receive` that never blocks, even on a reader thread.
    pub(super) fn try_receive(&mut self, cx: &Context<'_>) -> Result<bool, CloseCause> {
        self.receive_with(false, cx)
    }

    #[inline(always)]
    fn receive_with(&mut self, wait: bool, cx: &Context<'_>) -> Result<bool, CloseCause> {
        if let Some(Payload { granted: Some((target, bytes)), .. }) = self.payload {
            // The grant of a partially received write may expire or be revoked while the peer stalls. Wait for
            // more data without consuming it, and revalidate the grant before the data is placed.
            if wait
                && rustix::net::recv(&*self.socket, &mut [0; 1], RecvFlags::PEEK)
                    .is_err_and(|errno| matches!(errno, Errno::AGAIN | Errno::INTR))
            {
                return Ok(false);
            }
            authorize(target, bytes, Access::Write, &self.link, cx)?;
        }
        match self.receive_bytes(wait) {
            Ok(0) => Err(CloseCause::Lost("unexpected EOF".into())),
            Ok(_) => {
                self.link.mark_received();
                if !self.blocking {
                    self.deliver_all(cx)?;
                } else if !self.link.is_closing() {
                    let link = Arc::clone(&self.link);
                    let _delivery = link.delivery();
                    self.deliver_all(cx)?;
                }
                Ok(true)
            }
            Err(Errno::AGAIN | Errno::INTR) => Ok(false),
            Err(error) => Err(CloseCause::Lost(self.link.broken().unwrap_or(error).to_string())),
        }
    }

    #[inline(always)]
    fn receive_bytes(&mut self, wait: bool) -> Result<usize, Errno> {
        let flags = if wait { RecvFlags::empty() } else { RecvFlags::DONTWAIT };
        if let Some(sealed) = &mut self.sealed {
            let received = rustix::net::recv(&*self.socket, sealed.spare(), flags)?.0;
            sealed.filled(received);
            return Ok(received);
        }
        // Scatter read: the rest of the payload goes to its destination, and any further data to the buffer.
        if let Some(target) = self.direct_target() {
            let left = target.bytes();
            let received = recv_into(self.socket.as_fd(), &target, self.inbox.spare(), wait)
                .map_err(|error| Errno::from_io_error(&error).unwrap_or(Errno::IO))?;
            let placed = received.min(left);
            self.inbox.payload_received(placed);
            self.inbox.filled(received - placed);
            if let Some(payload) = &mut self.payload {
                payload.placed(placed);
            }
            return Ok(received);
        }
        let received = rustix::net::recv(&*self.socket, self.inbox.spare(), flags)?.0;
        self.inbox.filled(received);
        Ok(received)
    }

    /// Discards input until EOF after a local close, so that the peer receives the `Bye` rather than a reset.
    pub(super) fn discard(&mut self) {
        loop {
            match rustix::net::recv(&*self.socket, self.inbox.spare(), RecvFlags::empty()) {
                Ok((received, _)) if received > 0 => {}
                Err(Errno::INTR) => {}
                _ => return,
            }
        }
    }

    fn direct_target(&self) -> Option<RegionSlice> {
        if !self.inbox.is_empty() {
            return None;
        }
        self.payload.as_ref()?.rest()
    }

    fn deliver_all(&mut self, cx: &Context<'_>) -> Result<(), CloseCause> {
        loop {
            let opened = match &mut self.sealed {
                Some(sealed) => sealed.open_into(&mut self.inbox)?,
                None => false,
            };
            self.deliver(cx)?;
            if !opened {
                return Ok(());
            }
        }
    }

    fn deliver(&mut self, cx: &Context<'_>) -> Result<(), CloseCause> {
        let Self { link, inbox, payload, .. } = self;
        let peer = link.peer;
        finish_if_full(payload, link, cx)?;
        while let Some(frame) = inbox.next_frame()? {
            match frame {
                Frame::Message(bytes) => cx.handler.on_event(Event::Message { peer, bytes }),
                Frame::Begin { header, head, .. } => {
                    *payload = Some(begin_payload(&header, head, link, cx)?);
                    finish_if_full(payload, link, cx)?;
                }
                Frame::Payload(bytes) => {
                    if let Some(payload) = payload {
                        payload.write(bytes);
                    }
                    finish_if_full(payload, link, cx)?;
                }
                Frame::Control(header) => handle_control(&header, link, cx)?,
            }
        }
        Ok(())
    }
}

/// Validates the header of a frame with a payload and determines the payload's destination.
fn begin_payload(header: &Header, head: &[u8], link: &Link, cx: &Context<'_>) -> Result<Payload, CloseCause> {
    let (target, bytes, on_complete) = match *header {
        Header::Write { tag, target, bytes } => (target, bytes, OnComplete::Acknowledge { tag, imm: None }),
        Header::WriteImm { tag, target, bytes, imm } => {
            (target, bytes, OnComplete::Acknowledge { tag, imm: Some(imm) })
        }
        Header::Place { target, bytes, .. } => (target, bytes, OnComplete::Message(head.into())),
        Header::Data { tag, bytes } => {
            let into = link.ops().data_target(tag, bytes as usize).ok_or_else(unsolicited_response)?;
            return Ok(Payload::new(into, None, OnComplete::Done { tag }));
        }
        _ => return Err(CloseCause::Violation(Bye::Protocol, "frame has an unexpected payload".into())),
    };
    let bytes = bytes as usize;
    let tag = if let OnComplete::Acknowledge { tag, .. } = on_complete { Some(tag) } else { None };
    let slice = authorize(target, bytes, Access::Write, link, cx).inspect_err(|_| {
        if let Some(tag) = tag {
            link.respond(&Header::Done { tag, denied: true, value: 0 }, &[]);
        }
    })?;
    Ok(Payload::new(slice, Some((target, bytes)), on_complete))
}

fn unsolicited_response() -> CloseCause {
    CloseCause::Violation(Bye::Protocol, "unsolicited response".into())
}

fn authorize(
    target: Target,
    bytes: usize,
    access: Access,
    link: &Link,
    cx: &Context<'_>,
) -> Result<RegionSlice, CloseCause> {
    let now = Nanos::monotonic();
    cx.shared.grants.lock().authorize(link.peer, target, bytes, access, now).ok_or_else(|| {
        let what = format!("{access:?} access to {bytes} bytes that were not granted");
        CloseCause::Violation(Bye::Denied, what)
    })
}

fn finish_if_full(payload: &mut Option<Payload>, link: &Link, cx: &Context<'_>) -> Result<(), CloseCause> {
    let Some(full) = payload.take_if(|payload| payload.is_full()) else { return Ok(()) };
    let (peer, bytes) = (link.peer, full.bytes());
    match full.on_complete {
        OnComplete::Message(head) => cx.handler.on_event(Event::Message { peer, bytes: &head }),
        OnComplete::Acknowledge { tag, imm } => {
            // Acknowledge before running the handler, because the requester is waiting.
            respond(link, &Header::Done { tag, denied: false, value: 0 }, &[])?;
            if let Some(imm) = imm {
                cx.handler.on_event(Event::Written { peer, imm, bytes });
            }
        }
        OnComplete::Done { tag } => complete_operation(tag, Response::Data, link, cx)?,
    }
    Ok(())
}

/// Handles a frame without a payload.
fn handle_control(header: &Header, link: &Link, cx: &Context<'_>) -> Result<(), CloseCause> {
    match *header {
        Header::Ping => Ok(()),
        Header::Bye(reason) => Err(CloseCause::Bye(reason)),
        Header::Read { tag, target, bytes } => {
            let slice = authorize_request(tag, target, bytes as usize, Access::Read, link, cx)?;
            respond(link, &Header::Data { tag, bytes }, &[slice])
        }
        Header::CompareAndSwap { tag, target, expected, new } => {
            use std::sync::atomic::Ordering::SeqCst;
            let slice = authorize_request(tag, target, 8, Access::Atomic, link, cx)?;
            let word = slice.atomic().map_err(|_| deny(tag, link, "misaligned atomic".into()))?;
            let (Ok(value) | Err(value)) = word.compare_exchange(expected, new, SeqCst, SeqCst);
            respond(link, &Header::Done { tag, denied: false, value }, &[])
        }
        Header::FetchAdd { tag, target, add } => {
            let slice = authorize_request(tag, target, 8, Access::Atomic, link, cx)?;
            let word = slice.atomic().map_err(|_| deny(tag, link, "misaligned atomic".into()))?;
            let value = word.fetch_add(add, std::sync::atomic::Ordering::SeqCst);
            respond(link, &Header::Done { tag, denied: false, value }, &[])
        }
        Header::Done { tag, denied, value } => {
            let response = if denied { Response::Denied } else { Response::Value(value) };
            complete_operation(tag, response, link, cx)
        }
        _ => Err(CloseCause::Violation(Bye::Protocol, "frame is missing its payload".into())),
    }
}

/// Returns a request's target memory, or sends a denial for `tag` if it has no valid grant.
fn authorize_request(
    tag: u32,
    target: Target,
    bytes: usize,
    access: Access,
    link: &Link,
    cx: &Context<'_>,
) -> Result<RegionSlice, CloseCause> {
    authorize(target, bytes, access, link, cx).inspect_err(|_| {
        link.respond(&Header::Done { tag, denied: true, value: 0 }, &[]);
    })
}

fn deny(tag: u32, link: &Link, what: String) -> CloseCause {
    link.respond(&Header::Done { tag, denied: true, value: 0 }, &[]);
    CloseCause::Violation(Bye::Denied, what)
}

fn respond(link: &Link, header: &Header, body: &[RegionSlice]) -> Result<(), CloseCause> {
    if link.respond(header, body) {
        return Ok(());
    }
    Err(CloseCause::Violation(Bye::Protocol, "too many unread responses".into()))
}

/// The peer's response to a one-sided operation.
#[derive(Clone, Copy, Debug)]
enum Response {
    Data,
    Value(u64),
    Denied,
}

fn complete_operation(tag: u32, response: Response, link: &Link, cx: &Context<'_>) -> Result<(), CloseCause> {
    let ((op, expect), writable) = {
        let mut ops = link.ops();
        (ops.complete(tag).ok_or_else(unsolicited_response)?, ops.take_writable())
    };
    let peer = link.peer;
    let result = match (response, expect) {
        (Response::Denied, _) => Err(OpError::Denied),
        (Response::Data, _) => Ok(0),
        (Response::Value(value), Expect::Done) => Ok(value),
        (Response::Value(_), Expect::Data(_)) => {
            cx.handler.on_event(Event::Done { peer, op, result: Err(OpError::PeerLost) });
            return Err(unsolicited_response());
        }
    };
    cx.handler.on_event(Event::Done { peer, op, result });
    if writable {
        cx.handler.on_event(Event::Writable { peer });
    }
    Ok(())
}

/// Delivers `Done` for the `Place` operations that have been sent.
pub(super) fn report_placed(link: &Link, cx: &Context<'_>) {
    let peer = link.peer;
    let (placed, writable) = {
        let mut ops = link.ops();
        (ops.take_placed(), ops.take_writable())
    };
    for op in placed {
        cx.handler.on_event(Event::Done { peer, op, result: Ok(0) });
    }
    if writable {
        cx.handler.on_event(Event::Writable { peer });
    }
}
