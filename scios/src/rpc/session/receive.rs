//! The receive path of a session.

use std::borrow::Cow;
use std::time::Duration;

use super::calls::{Call, CallState};
use super::served::{Admission, ServedRequest};
use super::{Incoming, RETRY_INTERVAL, Received, Session};
use crate::Nanos;
use crate::rpc::error::{CallError, Refusal, Violation};
use crate::rpc::frame::{ErrorCode, FrameType, Header};

impl<C> Session<C> {
    /// Processes one frame. Recoverable problems queue an error frame; input that no correct peer would send
    /// returns a [`Violation`]. `now` is a closure because most frames do not need a clock read.
    pub fn receive<'a>(
        &mut self,
        now: impl Fn() -> Nanos,
        frame: &'a [u8],
    ) -> Result<Received<'a, C>, Violation> {
        let (header, payload) = Header::split(frame)?;
        if !self.up {
            return Ok(Received::Nothing);
        }
        let Some(payload) = self.reassembly.add(&header, payload)? else { return Ok(Received::Nothing) };
        if self.deferred.must_defer(&header, self.epoch) {
            return Ok(self.defer(now(), header, &payload));
        }
        self.accept(&now, None, &header, payload)
    }

    /// Claims the delivery of deferred messages. Returns false if none is ready or another thread has the
    /// claim.
    pub fn start_release(&mut self) -> bool {
        if self.deferred.releasing || !self.deferred.is_ready(self.epoch) {
            return false;
        }
        self.deferred.releasing = true;
        true
    }

    /// Returns the next deferred message that is ready. Returning `None` ends the claim.
    pub fn next_released(&mut self, now: Nanos) -> Option<Result<Received<'static, C>, Violation>> {
        let message = self.deferred.pop_ready(self.epoch);
        self.deferred.releasing = message.is_some();
        let message = message?;
        let expired = message.header.frame_type == FrameType::Request
            && deadline(message.arrived, &message.header) <= now;
        if expired {
            return Some(Ok(Received::Nothing));
        }
        Some(self.accept(&|| now, Some(message.arrived), &message.header, Cow::Owned(message.payload)))
    }

    fn defer(&mut self, now: Nanos, header: Header, payload: &[u8]) -> Received<'static, C> {
        match self.deferred.push(now, header, payload) {
            Some(until) => {
                self.next_timeout = self.next_timeout.min(until);
                Received::Nothing
            }
            None => self.reject_deferred(&header),
        }
    }

    /// Rejects a message that was deferred for too long or does not fit in the queue.
    pub(super) fn reject_deferred(&mut self, header: &Header) -> Received<'static, C> {
        if header.frame_type != FrameType::Reply {
            let code = if header.epoch_bound() { ErrorCode::FutureEpoch } else { ErrorCode::Busy };
            self.queue_error(header.frame_type, header.id, header.kind, code, "");
            return Received::Nothing;
        }
        let text = format!("the reply is from {}, but this node is at {}", header.epoch, self.epoch);
        self.complete(header.id, |_| Err(CallError::ReplyLost(text)))
    }

    fn accept<'a>(
        &mut self,
        now: &dyn Fn() -> Nanos,
        arrived: Option<Nanos>,
        header: &Header,
        payload: Cow<'a, [u8]>,
    ) -> Result<Received<'a, C>, Violation> {
        let stale = header.epoch_bound() && header.epoch < self.epoch;
        let message = |payload| Incoming {
            kind: header.kind,
            epoch_bound: header.epoch_bound(),
            epoch: header.epoch,
            payload,
        };
        Ok(match header.frame_type {
            FrameType::Request | FrameType::OneWay if stale => {
                self.queue_error(header.frame_type, header.id, header.kind, ErrorCode::StaleEpoch, "");
                Received::Nothing
            }
            FrameType::Request => self.admit(arrived.unwrap_or_else(now), header, message(payload)),
            FrameType::OneWay => Received::OneWay(message(payload)),
            FrameType::Reply if stale => {
                let error = CallError::StaleEpoch { peer_epoch: header.epoch, may_have_run: true };
                self.complete(header.id, |_| Err(error))
            }
            FrameType::Reply => self.complete(header.id, |_| Ok(message(payload))),
            FrameType::Error => self.error(now(), header, &payload)?,
            FrameType::Cancel => self.on_cancel(header.id),
        })
    }

    fn admit<'a>(&mut self, arrived: Nanos, header: &Header, message: Incoming<'a>) -> Received<'a, C> {
        let request = ServedRequest { kind: header.kind, deadline: deadline(arrived, header) };
        match self.served.admit(header.id, request) {
            Admission::New => {
                self.next_timeout = self.next_timeout.min(request.deadline);
                Received::Request { id: header.id, message }
            }
            Admission::Duplicate => Received::Nothing,
            Admission::Full => {
                self.queue_error(FrameType::Request, header.id, header.kind, ErrorCode::Busy, "");
                Received::Nothing
            }
        }
    }

    fn on_cancel(&mut self, id: u64) -> Received<'static, C> {
        if self.deferred.cancel(id) {
            return Received::Nothing;
        }
        self.served
            .remove(id)
            .map_or(Received::Nothing, |request| Received::Cancelled { id, kind: request.kind })
    }

    fn error(
        &mut self,
        now: Nanos,
        header: &Header,
        payload: &[u8],
    ) -> Result<Received<'static, C>, Violation> {
        let (code, text) = ErrorCode::from_payload(payload)?;
        let kind = header.kind;
        let peer_epoch = header.epoch;
        if header.flags.has(crate::rpc::frame::Flags::ABOUT_ONE_WAY) {
            return Ok(Received::OneWayRefused { kind, peer_epoch, code });
        }
        if code == ErrorCode::FutureEpoch {
            self.schedule_retry(now, header.id);
            return Ok(Received::Nothing);
        }
        Ok(self.complete(header.id, |call| {
            let may_have_run = call.transmitted_earlier;
            let refused = |why| CallError::Refused { why, may_have_run };
            Err(match code {
                ErrorCode::StaleEpoch | ErrorCode::FutureEpoch => {
                    CallError::StaleEpoch { peer_epoch, may_have_run }
                }
                ErrorCode::Busy => refused(Refusal::Busy),
                ErrorCode::UnknownKind => refused(Refusal::UnknownKind { kind }),
                ErrorCode::Malformed => refused(Refusal::Malformed(text.to_owned())),
                ErrorCode::Failed => CallError::Failed(text.to_owned()),
                ErrorCode::ReplyLost => CallError::ReplyLost(text.to_owned()),
            })
        }))
    }

    /// Schedules a retry of a call whose epoch the peer has not reached. Only epoch-bound calls are
    /// rejected for that reason, and they always retain a copy of the request.
    fn schedule_retry(&mut self, now: Nanos, id: u64) {
        if let Some(call) = self.calls.get_mut(id)
            && call.spec.epoch_bound
            && call.state == CallState::Sent
        {
            call.state = CallState::Waiting { retry_at: now + RETRY_INTERVAL };
            call.transmitted = false;
            self.next_timeout = self.next_timeout.min(call.next_timeout());
        }
    }

    /// Completes a call, unless it has already timed out or been cancelled.
    pub(super) fn complete<'a>(
        &mut self,
        id: u64,
        result: impl FnOnce(&Call<C>) -> Result<Incoming<'a>, CallError>,
    ) -> Received<'a, C> {
        let Some(call) = self.calls.remove(id) else { return Received::Nothing };
        let result = result(&call);
        Received::Completed { token: call.token, result }
    }
}

/// Converts a request's relative timeout to a deadline on the local clock.
fn deadline(arrived: Nanos, request: &Header) -> Nanos {
    arrived + Duration::from_micros(u64::from(request.deadline_us))
}
