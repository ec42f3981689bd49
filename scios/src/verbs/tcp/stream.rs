//! The receive side of an established connection: decodes frames and delivers messages.

use std::fmt;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use rustix::io::Errno;
use rustix::net::RecvFlags;

use super::frame::{Bye, FrameError};
use super::inbox::{Frame, Inbox};
use super::link::Link;
use crate::auth::{Opener, RecordError};
use crate::verbs::{DownReason, Event, Handler};

/// The cause of closing an established connection.
#[derive(Debug)]
pub(super) enum CloseCause {
    /// The peer sent `Bye`.
    Bye(Bye),
    Lost(String),
    /// The peer violated the protocol.
    Violation(String),
    Local(DownReason),
}

impl From<FrameError> for CloseCause {
    fn from(error: FrameError) -> Self {
        Self::Violation(error.to_string())
    }
}

impl From<RecordError> for CloseCause {
    fn from(error: RecordError) -> Self {
        Self::Violation(error.to_string())
    }
}

pub(super) struct Stream {
    pub(super) link: Arc<Link>,
    /// The stream is owned by a reader thread, and `receive` blocks.
    pub(super) blocking: bool,
    socket: Arc<OwnedFd>,
    inbox: Inbox,
    handler: Arc<dyn Handler>,
}

impl Stream {
    pub(super) fn new(
        link: Arc<Link>,
        socket: Arc<OwnedFd>,
        opener: Option<Opener>,
        handler: Arc<dyn Handler>,
    ) -> Self {
        Self { link, blocking: false, socket, inbox: Inbox::new(opener), handler }
    }

    /// Processes data that was received together with the last handshake message.
    pub(super) fn process_early_data(&mut self, bytes: &[u8]) -> Result<(), CloseCause> {
        let mut rest = bytes;
        while !rest.is_empty() {
            rest = rest.get(self.inbox.put(rest)..).unwrap_or_default();
            self.deliver_all()?;
        }
        Ok(())
    }

    pub(super) fn socket(&self) -> &OwnedFd {
        &self.socket
    }

    /// Reads from the socket once and processes all complete frames. Returns false if no data was available.
    #[inline(always)]
    pub(super) fn receive(&mut self) -> Result<bool, CloseCause> {
        self.receive_with(self.blocking)
    }

    /// Performs a `receive` that never blocks, even on a reader thread.
    pub(super) fn try_receive(&mut self) -> Result<bool, CloseCause> {
        self.receive_with(false)
    }

    #[inline(always)]
    fn receive_with(&mut self, wait: bool) -> Result<bool, CloseCause> {
        match self.receive_bytes(wait) {
            Ok(0) => Err(CloseCause::Lost("unexpected EOF".into())),
            Ok(_) => {
                self.link.mark_received();
                if !self.blocking {
                    self.deliver_all()?;
                } else if !self.link.is_closing() {
                    let link = Arc::clone(&self.link);
                    let _delivery = link.delivery();
                    self.deliver_all()?;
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

    fn deliver_all(&mut self) -> Result<(), CloseCause> {
        loop {
            let opened = self.inbox.open_record()?;
            self.deliver()?;
            if !opened {
                return Ok(());
            }
        }
    }

    fn deliver(&mut self) -> Result<(), CloseCause> {
        while let Some(frame) = self.inbox.next_frame()? {
            match frame {
                Frame::Message(bytes) => {
                    self.link.on_message(bytes.len());
                    self.handler.on_event(Event::Message { peer: self.link.peer, bytes });
                }
                Frame::Ping => {}
                Frame::Bye(reason) => return Err(CloseCause::Bye(reason)),
            }
        }
        Ok(())
    }
}

impl fmt::Debug for Stream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Stream").field("link", &self.link).field("inbox", &self.inbox).finish_non_exhaustive()
    }
}
