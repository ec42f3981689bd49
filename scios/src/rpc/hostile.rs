//! A fuzzing harness that feeds arbitrary frames to a session with calls in flight.

use std::time::Duration;

use super::codec::Writer;
use super::session::{CallSpec, Session};
use crate::limits::{
    RPC_CONTROL_BYTES_MAX, RPC_ERROR_TEXT_BYTES_MAX, RPC_HELD_BYTES_MAX, RPC_MESSAGE_BYTES_MAX,
    RPC_OUTBOX_BYTES_MAX, RPC_SERVED_MAX,
};
use crate::{Epoch, Nanos};

/// The most bytes a peer can make a session buffer. Includes one extra control frame, because that limit is
/// checked before the frame is queued.
pub const BUFFERED_BYTES_MAX: usize = RPC_OUTBOX_BYTES_MAX
    + RPC_CONTROL_BYTES_MAX
    + RPC_ERROR_TEXT_BYTES_MAX
    + 64
    + RPC_MESSAGE_BYTES_MAX
    + RPC_HELD_BYTES_MAX;

/// A session at epoch 2 with two calls in flight (ids 0x1000 and 0x1001), whose peer never reads.
#[derive(Debug)]
pub struct Harness {
    session: Session<u32>,
    now: Nanos,
}

impl Default for Harness {
    fn default() -> Self {
        Self::new()
    }
}

impl Harness {
    pub fn new() -> Self {
        let mut harness = Self { session: Session::new(Epoch(2)), now: Nanos(1) };
        harness.connect();
        harness
    }

    fn connect(&mut self) {
        self.session.up(self.now);
        for epoch_bound in [true, false] {
            let spec = CallSpec {
                kind: 300,
                epoch_bound,
                idempotent: epoch_bound,
                deadline: Duration::from_millis(50),
            };
            // Hitting the limit of calls in flight is harmless here.
            let _ = self.session.call(self.now, &spec, &mut Writer::new(), &[], 0);
        }
    }

    /// Advances time by 1 ms and processes one frame as the driver would. On a protocol violation, simulates
    /// a reconnect and returns false.
    pub fn feed(&mut self, frame: &[u8]) -> bool {
        let now = self.now + Duration::from_millis(1);
        self.now = now;
        let accepted = self.session.receive(|| now, frame).is_ok();
        let mut out = Vec::new();
        self.session.tick(self.now, &mut out);
        if self.session.start_release() {
            while self.session.next_released(self.now).is_some() {}
        }
        if !accepted {
            self.session.down(self.now, &mut out);
            self.connect();
        }
        accepted
    }

    /// Returns whether the session is within its resource limits.
    pub fn is_bounded(&self) -> bool {
        self.session.buffered_bytes() <= BUFFERED_BYTES_MAX
            && self.session.requests_served() <= RPC_SERVED_MAX
    }
}

/// Feeds a sequence of frames, each prefixed by a 16-bit length. Panics if a resource limit is exceeded.
pub fn feed_all(bytes: &[u8]) {
    let mut harness = Harness::new();
    let mut left = bytes;
    while let Some((length, rest)) = left.split_first_chunk() {
        let length = usize::from(u16::from_le_bytes(*length)).min(rest.len());
        let (frame, rest) = rest.split_at(length);
        harness.feed(frame);
        assert!(harness.is_bounded(), "session exceeded its resource limits");
        left = rest;
    }
}
