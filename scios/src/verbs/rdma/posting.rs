//! Builds and posts the work requests for a job. Callers hold the connection's link lock.

use std::sync::atomic::Ordering;

use super::credit::ACK_ONLY;
use super::ffi::{Payload, VerbsError, WorkKind, WorkRequest};
use super::inbox::Input;
use super::job::{Job, MESSAGE_COST_BYTES, Operation, OperationKind, Requirements};
use super::link::{InFlight, InFlightKind, Link, Peer};
use super::shared::Shared;
use super::slots::Slot;
use crate::limits::{RDMA_BIND_RESERVE, RDMA_INLINE_BYTES_MAX, RDMA_SIGNAL_EVERY, RDMA_SIGNAL_EVERY_LONG};
use crate::memory::RegionSlice;

/// A job could not be posted because its connection failed. The receive thread has been notified.
#[derive(Debug)]
pub(super) struct Broken;

impl Shared {
    /// Reserves a job's resources. Returns `None` if they are unavailable, and `Some(None)` if no slot is
    /// needed.
    pub(super) fn reserve(&self, peer: &Peer, link: &mut Link, needs: Requirements) -> Option<Option<Slot>> {
        if peer.has_failed() || needs.message && !link.credit.may_send() {
            return None;
        }
        if link.send_queue_space(peer.completed()) < needs.work_requests + RDMA_BIND_RESERVE {
            return None;
        }
        if self.work_requests.load(Ordering::Acquire) + needs.work_requests > self.adapter.work_requests_max {
            self.slots.wait(peer.number);
            return None;
        }
        match needs.slot_bytes {
            0 => Some(None),
            bytes => self.slots.take(bytes, peer.number, &mut link.usage).map(Some),
        }
    }

    /// Reclaims send buffers and credits on the sending thread, so that it need not wait for the receive
    /// thread.
    pub(super) fn reclaim(&self, peer: &Peer, link: &mut Link) {
        // The receive thread will hit the same error and stop the fabric.
        let _ = self.poll_completions();
        let completed = peer.completed();
        if !peer.has_failed() {
            link.retire_messages(completed);
            // The receive thread also processes this ack, and closes the connection if it is invalid.
            link.credit.on_ack(peer.latest_ack());
        }
    }

    /// Posts pending jobs while resources are available.
    pub(super) fn post_pending(&self, peer: &Peer, link: &mut Link) {
        if !link.is_up() {
            return;
        }
        let inline_bytes = inline_bytes(link);
        while let Some(job) = link.pending.front() {
            let Some(slot) = self.reserve(peer, link, job.needs(inline_bytes)) else { return };
            let posted = match link.pending.pop_front() {
                Some(Job::Message(bytes)) => self.post_message(peer, link, &bytes, &[], slot),
                Some(Job::Operation(operation)) => self.post_operation(peer, link, operation, slot),
                None => return,
            };
            if posted.is_err() {
                return;
            }
        }
    }

    /// Posts a message from the reserved `slot`, or inline if there is none.
    pub(super) fn post_message(
        &self,
        peer: &Peer,
        link: &mut Link,
        head: &[u8],
        body: &[RegionSlice],
        slot: Option<Slot>,
    ) -> Result<(), Broken> {
        let bytes = head.len() + body.iter().map(RegionSlice::bytes).sum::<usize>();
        let cost = bytes + MESSAGE_COST_BYTES;
        let Some(slot) = slot else {
            let mut inline;
            let payload = match body {
                [] => head,
                _ => {
                    inline = [0; RDMA_INLINE_BYTES_MAX];
                    self.fail_on_error(peer, fill_inline(&mut inline, head, body, bytes))?
                }
            };
            let signaled = should_signal(link);
            let work =
                WorkRequest { id: 0, signaled, kind: next_send(link), payload: Payload::Inline(payload) };
            self.post(peer, link, &mut [work], InFlightKind::Message { cost, slot: None });
            return Ok(());
        };
        let sges = [self.fail_on_error(peer, fill_slot(&slot, head, body, bytes))?];
        // Only a completion frees buffers. Signal more often for the few long buffers, and always when the
        // pool runs low, so that idle connections hold less than half of the pool.
        let every = if slot.is_long() { RDMA_SIGNAL_EVERY_LONG } else { RDMA_SIGNAL_EVERY };
        let signaled = slot.pool_low || link.unsignaled + 1 >= every;
        let work = WorkRequest { id: 0, signaled, kind: next_send(link), payload: Payload::Gather(&sges) };
        self.post(peer, link, &mut [work], InFlightKind::Message { cost, slot: Some(slot) });
        Ok(())
    }

    pub(super) fn post_operation(
        &self,
        peer: &Peer,
        link: &mut Link,
        operation: Operation,
        slot: Option<Slot>,
    ) -> Result<(), Broken> {
        let Operation { id, kind, mut sges, registrations, head } = operation;
        let atomic = kind.is_atomic();
        let mut inline = [0; RDMA_INLINE_BYTES_MAX];
        let mut head_sge = None;
        let mut head_inline = &[][..];
        match (&head, &slot) {
            (Some(head), Some(slot)) => {
                head_sge = Some(self.fail_on_error(peer, fill_slot(slot, head, &[], head.len()))?);
            }
            (Some(head), None) => {
                head_inline = self.fail_on_error(peer, fill_inline(&mut inline, head, &[], head.len()))?;
            }
            (None, Some(slot)) => sges.push(self.fail_on_error(peer, fill_slot(slot, &[0; 8], &[], 8))?),
            (None, None) => {}
        }
        let bytes = head.as_ref().map_or(0, |head| head.len());
        let in_flight = InFlightKind::Operation { id, atomic, bytes, slot, registrations };
        let transfer = WorkRequest {
            id: 0,
            signaled: head.is_none(),
            kind: kind.work(),
            payload: Payload::Gather(&sges),
        };
        if head.is_none() {
            if matches!(kind, OperationKind::WriteImm { .. }) {
                link.credit.on_sent();
            }
            self.post(peer, link, &mut [transfer], in_flight);
            return Ok(());
        }
        let payload = match &head_sge {
            Some(sge) => Payload::Gather(std::slice::from_ref(sge)),
            None => Payload::Inline(head_inline),
        };
        let message = WorkRequest { id: 0, signaled: true, kind: next_send(link), payload };
        self.post(peer, link, &mut [transfer, message], in_flight);
        Ok(())
    }

    /// Posts an ack-only SEND if an ack is due and the send queue has space.
    pub(super) fn send_ack_if_due(&self, peer: &Peer, link: &mut Link) {
        let needs = Requirements { work_requests: 1, message: false, slot_bytes: 0 };
        if link.is_up() && link.credit.ack_due() && self.reserve(peer, link, needs).is_some() {
            // Unsolicited is enough: a peer that is waiting for credit arms its queue for all completions.
            let kind = WorkKind::SendUnsolicited { imm: ACK_ONLY | link.credit.take_ack() };
            let signaled = should_signal(link);
            let work = WorkRequest { id: 0, signaled, kind, payload: Payload::Inline(&[]) };
            self.post(peer, link, &mut [work], InFlightKind::Other);
        }
    }

    /// Assigns sequence numbers and posts the requests. They count as in flight even if posting fails;
    /// teardown then retires them.
    pub(super) fn post(
        &self,
        peer: &Peer,
        link: &mut Link,
        work_requests: &mut [WorkRequest<'_>],
        what: InFlightKind,
    ) {
        let first = link.posted + 1;
        for work in work_requests.iter_mut() {
            link.posted += 1;
            link.unsignaled = if work.signaled { 0 } else { link.unsignaled + 1 };
            work.id = peer.work_id(link.posted);
        }
        self.work_requests.fetch_add(work_requests.len() as u64, Ordering::AcqRel);
        link.in_flight.push_back(InFlight { first, last: link.posted, what });
        if let Some(queue_pair) = &link.queue_pair {
            let _handled_by_receiver = self.fail_on_error(peer, queue_pair.post(work_requests));
        }
    }

    /// Requests teardown of the connection if `result` is an error.
    fn fail_on_error<T>(&self, peer: &Peer, result: Result<T, VerbsError>) -> Result<T, Broken> {
        result.map_err(|error| {
            peer.mark_failed();
            self.inbox.push(Input::Broken { number: peer.number, what: error.to_string() });
            Broken
        })
    }
}

/// Returns true if the next inline send should be signaled. It holds no buffer, so signaling can be
/// infrequent.
fn should_signal(link: &Link) -> bool {
    link.unsignaled + 1 >= RDMA_SIGNAL_EVERY
}

/// Consumes a credit and returns a SEND that carries the current ack.
fn next_send(link: &mut Link) -> WorkKind<'static> {
    link.credit.on_sent();
    WorkKind::Send { imm: link.credit.take_ack() }
}

/// Returns the connection's inline data limit.
pub(super) fn inline_bytes(link: &Link) -> usize {
    link.queue_pair.as_ref().map_or(0, |queue_pair| queue_pair.inline_bytes().min(RDMA_INLINE_BYTES_MAX))
}

fn size_mismatch() -> VerbsError {
    VerbsError::Call { operation: "copying a message", source: std::io::ErrorKind::InvalidInput.into() }
}

fn fill_inline<'a>(
    buffer: &'a mut [u8],
    head: &[u8],
    body: &[RegionSlice],
    bytes: usize,
) -> Result<&'a [u8], VerbsError> {
    copy_out(buffer.get_mut(..bytes).ok_or_else(size_mismatch)?, head, body)?;
    buffer.get(..bytes).ok_or_else(size_mismatch)
}

fn fill_slot(
    slot: &Slot,
    head: &[u8],
    body: &[RegionSlice],
    bytes: usize,
) -> Result<super::ffi::Sge, VerbsError> {
    let part = slot.part(bytes).ok_or_else(size_mismatch)?;
    part.write_from(head).map_err(|_| size_mismatch())?;
    let mut at = head.len();
    for slice in body {
        let target = part.part(at, slice.bytes()).map_err(|_| size_mismatch())?;
        target.copy_from(slice).map_err(|_| size_mismatch())?;
        at += slice.bytes();
    }
    slot.sge(&part).ok_or_else(size_mismatch)
}

/// Copies `head` followed by `body` to `into`.
pub(super) fn copy_out(into: &mut [u8], head: &[u8], body: &[RegionSlice]) -> Result<(), VerbsError> {
    let (start, mut rest) = into.split_at_mut_checked(head.len()).ok_or_else(size_mismatch)?;
    start.copy_from_slice(head);
    for slice in body {
        let (part, after) = rest.split_at_mut_checked(slice.bytes()).ok_or_else(size_mismatch)?;
        slice.read_to(part).map_err(|_| size_mismatch())?;
        rest = after;
    }
    Ok(())
}
