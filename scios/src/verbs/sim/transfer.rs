//! Simulated messages and one-sided operations: submission at the initiator and execution at the target.

use std::sync::atomic::Ordering;

use super::call::OwnedEvent;
use super::closing::CloseKind;
use super::conn::{
    Channel, ConnId, Endpoint, FRAME_BYTES, Frame, Notification, Pending, Request, Side, Source, State,
};
use super::net::Net;
use super::queue::SimEvent;
use crate::limits::{
    GATHER_SLICES_MAX, MESSAGE_BYTES_MAX, OPS_IN_FLIGHT_MAX, PLACED_BYTES_MAX, READ_BYTES_IN_FLIGHT_MAX,
    SEND_QUEUE_BYTES_MAX,
};
use crate::memory::{MemoryError, RegionSlice};
use crate::verbs::{DownReason, OpError, OpId, Operation, RemoteSlice, Rights, SendError};
use crate::{Nanos, NodeId};

const ATOMIC: Rights = Rights { read: false, write: false, atomic: true };

impl Net {
    pub(super) fn send(
        &mut self,
        node: usize,
        peer: NodeId,
        head: &[u8],
        body: &[RegionSlice],
    ) -> Result<(), SendError> {
        let (conn, side) = self.peer(node, peer)?;
        let bytes = head.len() + gather_len(body)?;
        if bytes > MESSAGE_BYTES_MAX {
            return Err(SendError::TooLong { bytes, max: MESSAGE_BYTES_MAX });
        }
        self.reserve(conn, side, bytes, None)?;
        let mut message = Vec::with_capacity(bytes);
        message.extend_from_slice(head);
        gather(body, &mut message);
        self.transmit(conn, side, Channel::Requests, FRAME_BYTES + bytes, Frame::Message(message));
        Ok(())
    }

    pub(super) fn post(
        &mut self,
        node: usize,
        peer: NodeId,
        op: OpId,
        operation: Operation<'_>,
    ) -> Result<(), SendError> {
        let (conn, side) = self.peer(node, peer)?;
        let payload_bytes = validate(&operation)?;
        let read_bytes = if let Operation::Read { into, .. } = &operation { into.bytes() } else { 0 };
        self.reserve(conn, side, payload_bytes, Some(read_bytes))?;
        let (mut into, mut copied) = (None, false);
        let request = match operation {
            Operation::Read { from, into: local } => {
                into = Some(local);
                Request::Read { from }
            }
            Operation::Write { from, into } => self.write(from, into, Notification::Nothing),
            Operation::WriteImm { from, into, imm } => self.write(from, into, Notification::Imm(imm)),
            Operation::Place { head, from, into } => {
                let request = self.write(from, into, Notification::Message(head.to_vec()));
                copied = matches!(request, Request::Write { from: Source::Copied(_), .. });
                request
            }
            Operation::CompareAndSwap { at, expected, new } => Request::CompareAndSwap { at, expected, new },
            Operation::FetchAdd { at, add } => Request::FetchAdd { at, add },
        };
        if copied {
            let at = Nanos(self.now.0 + self.delay_ns());
            self.queue.schedule(at, SimEvent::SourceCopied { conn, side, op });
        }
        let Some(endpoint) = self.endpoint_mut(conn, side) else { return Err(SendError::NotConnected(peer)) };
        let number = endpoint.next_op;
        endpoint.next_op += 1;
        endpoint.ops.insert(number, Pending { op, into, completed: false });
        self.transmit(
            conn,
            side,
            Channel::Requests,
            FRAME_BYTES + payload_bytes,
            Frame::Request { number, request },
        );
        Ok(())
    }

    /// Builds a write whose source is randomly read either now or on arrival, so that callers cannot depend
    /// on either.
    fn write(&mut self, from: &[RegionSlice], into: RemoteSlice, notify: Notification) -> Request {
        let from = if self.random.coin() {
            let mut bytes = Vec::with_capacity(into.bytes);
            gather(from, &mut bytes);
            Source::Copied(bytes)
        } else {
            Source::Memory(from.to_vec())
        };
        Request::Write { from, into, notify }
    }

    fn peer(&self, node: usize, peer: NodeId) -> Result<(ConnId, Side), SendError> {
        let found = self.nodes.get(node).and_then(|node| node.peers.get(&peer));
        found.copied().ok_or(SendError::NotConnected(peer))
    }

    /// Reserves send queue space. `read_bytes` is `None` for a message, and the number of bytes to read for
    /// an operation.
    fn reserve(
        &mut self,
        conn: ConnId,
        side: Side,
        bytes: usize,
        read_bytes: Option<usize>,
    ) -> Result<(), SendError> {
        let Some(endpoint) = self.endpoint_mut(conn, side) else { return Err(SendError::Full) };
        let queued = endpoint.queued_bytes + FRAME_BYTES + bytes;
        let reads = endpoint.read_bytes + read_bytes.unwrap_or(0);
        let ops_full = read_bytes.is_some()
            && (endpoint.ops.len() >= OPS_IN_FLIGHT_MAX || reads > READ_BYTES_IN_FLIGHT_MAX);
        if queued > SEND_QUEUE_BYTES_MAX || ops_full {
            endpoint.wants_writable = true;
            return Err(SendError::Full);
        }
        endpoint.queued_bytes = queued;
        endpoint.read_bytes = reads;
        Ok(())
    }

    pub(super) fn dispatch(&mut self, conn: ConnId, side: Side, frame: Frame) {
        match frame {
            Frame::Hello => return self.on_hello(conn),
            Frame::Accept => return self.on_accept(conn),
            Frame::Confirm => return self.on_confirm(conn),
            Frame::Reject(error) => return self.on_reject(conn, error),
            Frame::Close(reason) => return self.closed_by_peer(conn, side, reason),
            _ => {}
        }
        let Some(connection) = self.conn(conn) else { return };
        let (endpoint, peer) = (connection.endpoint(side), connection.endpoint(side.other()).id);
        if endpoint.state != State::Up {
            return;
        }
        let node = endpoint.node;
        match frame {
            Frame::Message(bytes) => self.emit(node, OwnedEvent::Message { peer, bytes }),
            Frame::Request { number, request } => self.execute(conn, side, number, &request),
            Frame::Response { number, value, bytes } => self.on_response(conn, side, number, value, &bytes),
            Frame::Denied { number } => self.on_denied(conn, side, number),
            _ => {}
        }
    }

    fn execute(&mut self, conn: ConnId, side: Side, number: u64, request: &Request) {
        let Some(connection) = self.conn(conn) else { return };
        let (node, peer) = (connection.endpoint(side).node, connection.endpoint(side.other()).id);
        let Some((value, bytes)) = self.apply(node, peer, request) else {
            let reason = DownReason::Protocol("peer accessed memory that was not granted".into());
            return self.close_now(conn, side, reason, CloseKind::Denied { number });
        };
        let cost = FRAME_BYTES + bytes.len();
        self.transmit(conn, side, Channel::Responses, cost, Frame::Response { number, value, bytes });
        match request {
            Request::Write { into, notify: Notification::Imm(imm), .. } => {
                self.emit(node, OwnedEvent::Written { peer, imm: *imm, bytes: into.bytes });
            }
            Request::Write { notify: Notification::Message(head), .. } => {
                self.emit(node, OwnedEvent::Message { peer, bytes: head.clone() });
            }
            _ => {}
        }
    }

    /// Applies an operation to the target's memory. Returns `None`, without side effects, if access is
    /// denied.
    fn apply(&self, node: usize, peer: NodeId, request: &Request) -> Option<(u64, Vec<u8>)> {
        let node = self.nodes.get(node)?;
        let now = node.clock.at(self.now);
        let authorize = |at, rights| node.grants.authorize(peer, at, rights, now);
        match request {
            Request::Read { from } => Some((0, authorize(from, Rights::READ)?.to_vec())),
            Request::Write { from, into, .. } => {
                place(from, &authorize(into, Rights::WRITE)?).ok()?;
                Some((0, Vec::new()))
            }
            Request::CompareAndSwap { at, expected, new } => {
                let slice = authorize(at, ATOMIC)?;
                let word = slice.atomic().ok()?;
                let before = word.compare_exchange(*expected, *new, Ordering::SeqCst, Ordering::SeqCst);
                Some((before.unwrap_or_else(|found| found), Vec::new()))
            }
            Request::FetchAdd { at, add } => {
                let slice = authorize(at, ATOMIC)?;
                Some((slice.atomic().ok()?.fetch_add(*add, Ordering::SeqCst), Vec::new()))
            }
        }
    }

    fn on_response(&mut self, conn: ConnId, side: Side, number: u64, value: u64, bytes: &[u8]) {
        let Some(pending) = self.endpoint_mut(conn, side).and_then(|endpoint| endpoint.ops.remove(&number))
        else {
            return;
        };
        if let Some(into) = &pending.into
            && into.write_from(bytes).is_err()
        {
            tracing::error!(bytes = bytes.len(), "read response is longer than requested");
        }
        if let Some(endpoint) = self.endpoint_mut(conn, side) {
            endpoint.read_bytes = endpoint.read_bytes.saturating_sub(bytes.len());
        }
        self.check_writable(conn, side);
        if !pending.completed {
            self.emit_done(conn, side, pending.op, Ok(value));
        }
    }

    fn on_denied(&mut self, conn: ConnId, side: Side, number: u64) {
        let Some(pending) = self.endpoint_mut(conn, side).and_then(|endpoint| endpoint.ops.remove(&number))
        else {
            return;
        };
        if !pending.completed {
            self.emit_done(conn, side, pending.op, Err(OpError::Denied));
        }
        self.close_now(conn, side, DownReason::Denied, CloseKind::Reset(DownReason::Closed));
    }

    /// Completes a `Place` whose source buffer was copied when it was posted.
    pub(super) fn on_source_copied(&mut self, conn: ConnId, side: Side, op: OpId) {
        let Some(endpoint) = self.endpoint_mut(conn, side) else { return };
        let waits = |pending: &&mut Pending| pending.op == op && !pending.completed;
        if endpoint.state == State::Up
            && let Some(pending) = endpoint.ops.values_mut().find(waits)
        {
            pending.completed = true;
            self.emit_done(conn, side, op, Ok(0));
        }
    }

    fn emit_done(&mut self, conn: ConnId, side: Side, op: OpId, result: Result<u64, OpError>) {
        let Some(connection) = self.conn(conn) else { return };
        let (node, peer) = (connection.endpoint(side).node, connection.endpoint(side.other()).id);
        self.emit(node, OwnedEvent::Done { peer, op, result });
    }
}

impl Endpoint {
    /// Returns the queued bytes and outstanding operations, for tests of the queue limits.
    pub(super) fn load(&self) -> (usize, usize) {
        (self.queued_bytes, self.ops.len())
    }
}

fn gather_len(slices: &[RegionSlice]) -> Result<usize, SendError> {
    if slices.len() > GATHER_SLICES_MAX {
        return Err(SendError::InvalidRange);
    }
    Ok(slices.iter().map(RegionSlice::bytes).sum())
}

fn gather(slices: &[RegionSlice], into: &mut Vec<u8>) {
    for slice in slices {
        let start = into.len();
        into.resize(start + slice.bytes(), 0);
        // The lengths are equal, so this cannot fail.
        let _ = slice.read_to(into.get_mut(start..).unwrap_or_default());
    }
}

fn place(from: &Source, into: &RegionSlice) -> Result<(), MemoryError> {
    match from {
        Source::Copied(bytes) => into.write_from(bytes),
        Source::Memory(slices) => {
            let mut offset = 0;
            for slice in slices {
                into.part(offset, slice.bytes())?.copy_from(slice)?;
                offset += slice.bytes();
            }
            Ok(())
        }
    }
}

/// Validates lengths and alignment, and returns the size of the request's payload.
fn validate(operation: &Operation<'_>) -> Result<usize, SendError> {
    let (local, remote, head) = match operation {
        Operation::Read { from, into } => (into.bytes(), from, 0),
        Operation::Write { from, into } | Operation::WriteImm { from, into, .. } => {
            (gather_len(from)?, into, 0)
        }
        Operation::Place { head, from, into } => (gather_len(from)?, into, head.len()),
        Operation::CompareAndSwap { at, .. } | Operation::FetchAdd { at, .. } => (8, at, 0),
    };
    let too_long = |bytes, max| Err(SendError::TooLong { bytes, max });
    if local > PLACED_BYTES_MAX {
        return too_long(local, PLACED_BYTES_MAX);
    }
    if head > MESSAGE_BYTES_MAX {
        return too_long(head, MESSAGE_BYTES_MAX);
    }
    let atomic = matches!(operation, Operation::CompareAndSwap { .. } | Operation::FetchAdd { .. });
    let aligned = remote.key.base.wrapping_add(remote.offset).is_multiple_of(8);
    if local != remote.bytes || (atomic && !aligned) {
        return Err(SendError::InvalidRange);
    }
    let has_payload = !atomic && !matches!(operation, Operation::Read { .. });
    Ok(head + if has_payload { local } else { 0 })
}
