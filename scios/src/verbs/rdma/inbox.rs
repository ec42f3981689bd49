//! The receive thread's input queue, which carries control connection events and teardown requests from other
//! threads.

use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use rustix::event::EventfdFlags;

use super::control::{ControlError, ControlMessage};
use crate::NodeId;
use crate::verbs::{ConnectError, DownReason, Event, Fabric, Handler};

/// A peer sends only `Endpoint` and `Ready` on one connection.
const CONTROL_MESSAGES_MAX: u32 = 2;

#[derive(Debug)]
pub(super) enum Input {
    ControlUp {
        peer: NodeId,
        address: String,
    },
    ControlDown {
        peer: NodeId,
        reason: DownReason,
    },
    ControlFailed {
        address: String,
        reason: ConnectError,
    },
    Control {
        peer: NodeId,
        message: Result<ControlMessage, ControlError>,
    },
    Disconnect {
        peer: NodeId,
    },
    /// Posting a work request on connection `number` failed with the error `what`.
    Broken {
        number: u32,
        what: String,
    },
}

#[derive(Debug)]
pub(super) struct Inbox {
    inputs: Mutex<VecDeque<Input>>,
    /// Set when there is input or a stop request, so that the polling loop can check without locking.
    pending_input: AtomicBool,
    stopping: AtomicBool,
    /// Set when the handler itself has called `stop`, after which it must not be called again.
    muted: AtomicBool,
    wake: OwnedFd,
}

impl Inbox {
    pub(super) fn new() -> io::Result<Arc<Self>> {
        let wake = rustix::event::eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        Ok(Arc::new(Self {
            inputs: Mutex::default(),
            pending_input: AtomicBool::new(false),
            stopping: AtomicBool::new(false),
            muted: AtomicBool::new(false),
            wake,
        }))
    }

    pub(super) fn push(&self, input: Input) {
        self.inputs.lock().push_back(input);
        self.pending_input.store(true, Ordering::Release);
        self.wake();
    }

    pub(super) fn stop(&self) {
        self.stopping.store(true, Ordering::Release);
        self.pending_input.store(true, Ordering::Release);
        self.wake();
    }

    pub(super) fn mute(&self) {
        self.muted.store(true, Ordering::Release);
    }

    pub(super) fn is_muted(&self) -> bool {
        self.muted.load(Ordering::Acquire)
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    pub(super) fn wake(&self) {
        // Fails only if the eventfd counter is saturated, in which case a wakeup is already pending.
        let _ = rustix::io::write(&self.wake, &1u64.to_ne_bytes());
    }

    pub(super) fn has_input(&self) -> bool {
        self.pending_input.load(Ordering::Acquire)
    }

    pub(super) fn take(&self) -> VecDeque<Input> {
        self.pending_input.store(false, Ordering::Release);
        std::mem::take(&mut self.inputs.lock())
    }

    /// Resets the eventfd after a wakeup.
    pub(super) fn take_wakeups(&self) {
        // EAGAIN means that no wakeup was pending.
        let _ = rustix::io::read(&self.wake, &mut [0; 8]);
    }
}

impl AsFd for Inbox {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.wake.as_fd()
    }
}

/// Forwards events from the TCP control fabric to the inbox. Disconnects peers that exceed
/// `CONTROL_MESSAGES_MAX`, which keeps the inbox bounded.
pub(super) struct ControlHandler {
    pub(super) inbox: Arc<Inbox>,
    /// Weak, because the fabric owns its handler.
    pub(super) control: Weak<dyn Fabric>,
    pub(super) message_counts: Mutex<FxHashMap<NodeId, u32>>,
}

impl Handler for ControlHandler {
    fn on_event(&self, event: Event<'_>) {
        match event {
            Event::Up { peer, address } => {
                self.message_counts.lock().insert(peer, 0);
                self.inbox.push(Input::ControlUp { peer, address: address.into() });
            }
            Event::Down { peer, reason } => {
                self.message_counts.lock().remove(&peer);
                self.inbox.push(Input::ControlDown { peer, reason });
            }
            Event::ConnectFailed { address, reason } => {
                self.inbox.push(Input::ControlFailed { address: address.into(), reason });
            }
            Event::Message { peer, bytes } => self.on_message(peer, bytes),
            Event::Writable { .. } | Event::Tick { .. } => {}
        }
    }
}

impl ControlHandler {
    fn on_message(&self, peer: NodeId, bytes: &[u8]) {
        let count = {
            let mut message_counts = self.message_counts.lock();
            let count = message_counts.entry(peer).or_insert(0);
            *count += 1;
            *count
        };
        if count <= CONTROL_MESSAGES_MAX {
            self.inbox.push(Input::Control { peer, message: ControlMessage::decode(bytes) });
        } else if count == CONTROL_MESSAGES_MAX + 1 {
            tracing::warn!(%peer, "too many control messages; closing the connection");
            if let Some(control) = self.control.upgrade() {
                control.disconnect(peer);
            }
        }
    }
}
