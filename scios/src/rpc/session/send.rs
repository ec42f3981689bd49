//! The send path of a session: requests, replies, one-way messages and control frames.

use std::time::Duration;

use super::calls::{Call, CallSpec, CallState};
use super::outbox::QueuedFrame;
use super::{Outgoing, RETRY_INTERVAL, Rejected, Session, Unsent};
use crate::Nanos;
use crate::limits::{GATHER_SLICES_MAX, RPC_DEADLINE_MAX_MS, RPC_MESSAGE_BYTES_MAX};
use crate::memory::RegionSlice;
use crate::rpc::codec::Writer;
use crate::rpc::error::CallError;
use crate::rpc::frame::{ErrorCode, FRAME_PAYLOAD_BYTES_MAX, Flags, FrameType, Header};
use crate::verbs::SendError;

impl<C> Session<C> {
    /// Starts a call and returns its id and how to send it. While the peer is disconnected, idempotent calls
    /// wait for a reconnect and other calls are rejected.
    pub fn call(
        &mut self,
        now: Nanos,
        spec: &CallSpec,
        message: &mut Writer,
        body: &[RegionSlice],
        token: C,
    ) -> Result<(u64, Outgoing), Rejected<C>> {
        let may_retransmit = spec.idempotent || spec.epoch_bound;
        let outgoing = match self.choose_send_path(message, body) {
            Ok(_) if may_retransmit && !self.calls.can_retain(frame_bytes(message.frame(), body)) => {
                Err(CallError::TooManyCalls)
            }
            Ok(_) if !self.up && !spec.idempotent => Err(CallError::PeerLost { may_have_run: false }),
            Ok(_) if !self.up => Ok(None),
            outgoing => outgoing.map(Some),
        };
        let outgoing = match outgoing {
            Ok(outgoing) => outgoing,
            Err(error) => return Err(Rejected { token, error }),
        };
        let wait = spec.deadline.clamp(Duration::from_micros(1), Duration::from_millis(RPC_DEADLINE_MAX_MS));
        let call = Call {
            token,
            spec: *spec,
            deadline: now + wait,
            state: outgoing
                .map_or(CallState::Waiting { retry_at: now + RETRY_INTERVAL }, |_| CallState::Sent),
            transmitted: outgoing == Some(Outgoing::Direct),
            transmitted_earlier: false,
            retained: Vec::new(),
        };
        self.next_timeout = self.next_timeout.min(call.next_timeout());
        let id = match self.calls.insert(call) {
            Ok(id) => id,
            Err(token) => return Err(Rejected { token, error: CallError::TooManyCalls }),
        };
        let header = Header {
            frame_type: FrameType::Request,
            flags: Flags::epoch_bound(spec.epoch_bound),
            kind: spec.kind,
            deadline_us: wait.as_micros() as u32,
            id,
            epoch: self.epoch,
        };
        message.set_header(header.to_bytes());
        if may_retransmit {
            self.calls.retain_request(id, message.frame(), body);
        }
        if outgoing == Some(Outgoing::Queued) {
            self.outbox.push(header, message.payload(), body, Some(id));
        }
        Ok((id, outgoing.unwrap_or(Outgoing::Queued)))
    }

    /// Cancels a call and notifies the peer. Returns `None` if the call has already completed.
    pub fn cancel(&mut self, id: u64) -> Option<Rejected<C>> {
        let call = self.calls.remove(id)?;
        let error = CallError::Cancelled { may_have_run: call.may_have_run() };
        self.queue_cancel(id, &call);
        Some(Rejected { token: call.token, error })
    }

    /// Sends a one-way message.
    pub fn one_way(
        &mut self,
        kind: u16,
        epoch_bound: bool,
        message: &mut Writer,
        body: &[RegionSlice],
    ) -> Result<Outgoing, CallError> {
        if !self.up {
            return Err(CallError::PeerLost { may_have_run: false });
        }
        let outgoing = self.choose_send_path(message, body)?;
        self.one_ways += 1;
        let frame_type = FrameType::OneWay;
        let flags = Flags::epoch_bound(epoch_bound);
        self.prepare_frame(
            outgoing,
            Header { frame_type, flags, kind, deadline_us: 0, id: self.one_ways, epoch: self.epoch },
            message,
            body,
        );
        Ok(outgoing)
    }

    /// Replies to a request. If the caller is no longer waiting, discards the reply and returns `Queued`. If
    /// the reply cannot be sent, fails the remote call and returns the error.
    pub fn reply(
        &mut self,
        id: u64,
        kind: u16,
        epoch_bound: bool,
        message: &mut Writer,
        body: &[RegionSlice],
    ) -> Result<Outgoing, CallError> {
        let Some(request) = self.served.remove(id) else { return Ok(Outgoing::Queued) };
        if !self.up {
            return Ok(Outgoing::Queued);
        }
        let outgoing = match self.choose_send_path(message, body) {
            Ok(outgoing) => outgoing,
            Err(error) => {
                self.queue_error(
                    FrameType::Request,
                    id,
                    request.kind,
                    ErrorCode::ReplyLost,
                    &error.to_string(),
                );
                return Err(error);
            }
        };
        let frame_type = FrameType::Reply;
        let flags = Flags::epoch_bound(epoch_bound);
        self.prepare_frame(
            outgoing,
            Header { frame_type, flags, kind, deadline_us: 0, id, epoch: self.epoch },
            message,
            body,
        );
        Ok(outgoing)
    }

    /// Replies to a request with an error.
    pub fn refuse(&mut self, id: u64, code: ErrorCode, text: &str) {
        if let Some(request) = self.served.remove(id) {
            self.queue_error(FrameType::Request, id, request.kind, code, text);
        }
    }

    /// Returns whether the caller is still waiting for a reply to request `id`.
    pub fn is_pending(&self, id: u64) -> bool {
        self.served.is_pending(id)
    }

    /// Handles the fabric's failure to send a `Direct` message.
    pub fn not_sent(
        &mut self,
        now: Nanos,
        message: &Writer,
        body: &[RegionSlice],
        why: SendError,
    ) -> Unsent<C> {
        let Ok((header, payload)) = Header::split(message.frame()) else { return Unsent::Handled };
        let call = if header.frame_type == FrameType::Request { Some(header.id) } else { None };
        if let Some(call) = call.and_then(|id| self.calls.get_mut(id)) {
            call.transmitted = false;
        }
        let error = match why {
            SendError::Full if self.up && self.outbox.has_room(frame_bytes(payload, body)) => {
                self.outbox.push(header, payload, body, call);
                return Unsent::Handled;
            }
            SendError::Full => CallError::Full,
            SendError::NotConnected(_) => CallError::PeerLost { may_have_run: false },
            SendError::TooLong { bytes, .. } => CallError::TooLong { bytes },
            SendError::TooManySlices => CallError::TooLong { bytes: frame_bytes(payload, body) },
        };
        match header.frame_type {
            FrameType::Request => self.request_not_sent(now, header.id, error),
            FrameType::OneWay => Unsent::Lost(error),
            _ => {
                let code = ErrorCode::ReplyLost;
                self.queue_error(FrameType::Request, header.id, header.kind, code, &error.to_string());
                Unsent::Handled
            }
        }
    }

    fn request_not_sent(&mut self, now: Nanos, id: u64, error: CallError) -> Unsent<C> {
        let Some(call) = self.calls.get_mut(id) else { return Unsent::Handled };
        if call.spec.idempotent && matches!(error, CallError::PeerLost { .. }) {
            call.state = CallState::Waiting { retry_at: now + RETRY_INTERVAL };
            self.next_timeout = self.next_timeout.min(call.next_timeout());
            return Unsent::Handled;
        }
        match self.calls.remove(id) {
            Some(call) => Unsent::Completed { token: call.token, error },
            None => Unsent::Handled,
        }
    }

    /// Claims the send queue and returns its first frame, or `None` if it is empty, blocked or claimed.
    pub fn start_sending(&mut self) -> Option<QueuedFrame> {
        self.outbox.start()
    }

    /// Returns whether `start_sending` would return a frame.
    pub fn has_frames(&self) -> bool {
        self.outbox.has_work()
    }

    /// Records the result of sending a queued frame and returns the next frame to send.
    pub fn sent(&mut self, frame: QueuedFrame, result: Result<(), SendError>) -> Option<QueuedFrame> {
        if result == Err(SendError::Full) {
            return self.outbox.requeue(frame);
        }
        if result.is_ok()
            && let Some(call) = frame.completes.and_then(|id| self.calls.get_mut(id))
        {
            call.transmitted = true;
        }
        self.outbox.next(&frame)
    }

    /// Unblocks the send queue after the fabric has become writable.
    pub fn writable(&mut self) {
        self.outbox.writable();
    }

    /// Validates a message and decides whether to send it directly or queue it.
    fn choose_send_path(&self, message: &Writer, body: &[RegionSlice]) -> Result<Outgoing, CallError> {
        let bytes = frame_bytes(message.finish()?, body);
        if bytes > RPC_MESSAGE_BYTES_MAX {
            return Err(CallError::TooLong { bytes });
        }
        if self.outbox.is_idle() && bytes <= FRAME_PAYLOAD_BYTES_MAX && body.len() <= GATHER_SLICES_MAX {
            return Ok(Outgoing::Direct);
        }
        if self.outbox.has_room(bytes) { Ok(Outgoing::Queued) } else { Err(CallError::Full) }
    }

    fn prepare_frame(
        &mut self,
        outgoing: Outgoing,
        header: Header,
        message: &mut Writer,
        body: &[RegionSlice],
    ) {
        message.set_header(header.to_bytes());
        if outgoing == Outgoing::Queued {
            self.outbox.push(header, message.payload(), body, None);
        }
    }

    /// Queues an error frame for one of the peer's requests or one-way messages.
    pub(super) fn queue_error(&mut self, about: FrameType, id: u64, kind: u16, code: ErrorCode, text: &str) {
        if !self.up {
            return;
        }
        let flags = Flags(if about == FrameType::OneWay { Flags::ABOUT_ONE_WAY } else { 0 });
        let header =
            Header { frame_type: FrameType::Error, flags, kind, deadline_us: 0, id, epoch: self.epoch };
        self.outbox.push_control(header, &code.to_payload(text));
    }

    /// Queues a cancel frame if the peer may have received the request.
    pub(super) fn queue_cancel(&mut self, id: u64, call: &Call<C>) {
        if !self.up || call.state != CallState::Sent {
            return;
        }
        let frame_type = FrameType::Cancel;
        let flags = Flags(0);
        let header =
            Header { frame_type, flags, kind: call.spec.kind, deadline_us: 0, id, epoch: self.epoch };
        self.outbox.push_control(header, &[]);
    }
}

fn frame_bytes(payload: &[u8], body: &[RegionSlice]) -> usize {
    body.iter().fold(payload.len(), |bytes, slice| bytes.saturating_add(slice.bytes()))
}
