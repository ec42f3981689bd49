//! Session handling of timeouts, connection changes and epoch changes.

use super::calls::CallState;
use super::{RETRY_INTERVAL, Received, Session};
use crate::rpc::error::CallError;
use crate::rpc::frame::{HEADER_BYTES, Header};
use crate::{Epoch, Nanos};

impl<C> Session<C> {
    /// Returns the earliest time at which `tick` may have work.
    pub fn next_timeout(&self) -> Nanos {
        self.next_timeout
    }

    /// Expires deadlines and retransmits calls that are due. This scans all pending entries, so it returns
    /// early before `next_timeout`.
    pub fn tick(&mut self, now: Nanos, out: &mut Vec<Received<'static, C>>) {
        if now < self.next_timeout {
            return;
        }
        self.expire_calls(now, out);
        for (id, request) in self.served.take_expired(now) {
            out.push(Received::Cancelled { id, kind: request.kind });
        }
        while let Some(message) = self.deferred.pop_expired(now) {
            out.push(self.reject_deferred(&message.header));
        }
        for id in
            self.calls.ids(|call| matches!(call.state, CallState::Waiting { retry_at } if retry_at <= now))
        {
            self.retransmit(now, id);
        }
        let calls = self.calls.iter().map(|(_, call)| call.next_timeout()).min().unwrap_or(Nanos::MAX);
        self.next_timeout = calls.min(self.served.next_timeout()).min(self.deferred.next_timeout());
    }

    fn expire_calls(&mut self, now: Nanos, out: &mut Vec<Received<'static, C>>) {
        for id in self.calls.ids(|call| call.deadline <= now) {
            let Some(call) = self.calls.remove(id) else { continue };
            self.queue_cancel(id, &call);
            let result = Err(CallError::TimedOut { may_have_run: call.may_have_run() });
            out.push(Received::Completed { token: call.token, result });
        }
    }

    /// Marks the peer as connected and sends the waiting calls.
    pub fn up(&mut self, now: Nanos) {
        self.up = true;
        for id in self.calls.ids(|call| call.state != CallState::Sent) {
            self.retransmit(now, id);
        }
    }

    /// Handles a lost connection. Idempotent calls and calls already awaiting a retry wait for a reconnect;
    /// all others fail.
    pub fn down(&mut self, now: Nanos, out: &mut Vec<Received<'static, C>>) {
        self.up = false;
        self.outbox.clear();
        self.reassembly.clear();
        self.deferred.clear();
        for id in self.calls.ids(|call| call.state == CallState::Sent) {
            let Some(call) = self.calls.get_mut(id) else { continue };
            call.transmitted_earlier = call.may_have_run();
            call.transmitted = false;
            if call.spec.idempotent {
                call.state = CallState::Waiting { retry_at: now + RETRY_INTERVAL };
                self.next_timeout = self.next_timeout.min(call.next_timeout());
                continue;
            }
            out.push(
                self.complete(id, |call| Err(CallError::PeerLost { may_have_run: call.transmitted_earlier })),
            );
        }
    }

    /// Fails all calls when the peer is removed or this node stops. `why` maps `may_have_run` to the error.
    pub fn abandon(&mut self, why: impl Fn(bool) -> CallError, out: &mut Vec<Received<'static, C>>) {
        self.up = false;
        self.outbox.clear();
        self.reassembly.clear();
        self.deferred.clear();
        for id in self.calls.ids(|_| true) {
            out.push(self.complete(id, |call| Err(why(call.may_have_run()))));
        }
    }

    /// Advances the epoch, which may make deferred messages ready for `start_release`. Ignores older epochs.
    pub fn set_epoch(&mut self, epoch: Epoch) {
        self.epoch = self.epoch.max(epoch);
        if self.deferred.is_ready(self.epoch) {
            self.next_timeout = Nanos::ZERO;
        }
    }

    /// Returns whether the session is disconnected and has nothing pending in either direction.
    pub fn is_unused(&self) -> bool {
        !self.up && self.calls.len() == 0 && self.served.len() == 0
    }

    fn retransmit(&mut self, now: Nanos, id: u64) {
        let Some(call) = self.calls.get_mut(id) else { return };
        call.state = CallState::Waiting { retry_at: now + RETRY_INTERVAL };
        self.next_timeout = self.next_timeout.min(call.next_timeout());
        let Some((header, payload)) = call.retained.split_first_chunk::<HEADER_BYTES>() else { return };
        if !self.up || !self.outbox.has_room(payload.len()) {
            return;
        }
        let Ok((header, _)) = Header::split(header) else { return };
        let deadline_us =
            call.deadline.since(now).as_micros().clamp(1, u128::from(header.deadline_us)) as u32;
        self.outbox.push(Header { deadline_us, ..header }, payload, &[], Some(id));
        call.state = CallState::Sent;
    }
}
