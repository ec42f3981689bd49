//! Builds and posts work requests. Callers hold the connection's link lock.

use std::sync::atomic::Ordering;

use super::credit::ACK_ONLY;
use super::ffi::{Payload, VerbsError, WorkKind, WorkRequest};
use super::inbox::Input;
use super::link::{InFlight, Link, Peer};
use super::shared::Shared;
use super::slots::Slot;
use crate::limits::{RDMA_INLINE_BYTES_MAX, RDMA_SIGNAL_EVERY, RDMA_SIGNAL_EVERY_LONG};
use crate::memory::RegionSlice;

/// Per-message overhead charged against the send queue limit, so that empty messages are bounded too.
pub(super) const MESSAGE_COST_BYTES: usize = 64;

/// Send queue entries that stay free for the drain marker of a teardown.
const DRAIN_RESERVE: u64 = 1;

/// A message could not be posted because its connection failed. The receive thread has been notified.
#[derive(Debug)]
pub(super) struct Broken;

impl Shared {
    /// Reserves the resources for a message of `bytes`. Returns `None` if they are
    /// unavailable, and `Some(None)` if the message is short enough to be sent inline.
    pub(super) fn reserve(&self, peer: &Peer, link: &mut Link, bytes: usize) -> Option<Option<Slot>> {
        if !link.credit.may_send() || !self.may_post(peer, link) {
            return None;
        }
        if bytes <= inline_bytes(link) {
            return Some(None);
        }
        self.slots.take(bytes, peer.number, &mut link.usage).map(Some)
    }

    /// Returns true if the send queue and the completion queue have space for another work request.
    pub(super) fn may_post(&self, peer: &Peer, link: &Link) -> bool {
        if peer.has_failed() || link.send_queue_space(peer.completed()) <= DRAIN_RESERVE {
            return false;
        }
        let has_space = self.work_requests.load(Ordering::Acquire) < self.adapter.work_requests_max;
        if !has_space {
            self.slots.wait(peer.number);
        }
        has_space
    }

    /// Reclaims send buffers and credits on the sending thread, so that it need not wait for the receive
    /// thread.
    pub(super) fn reclaim(&self, peer: &Peer, link: &mut Link) {
        // The receive thread will hit the same error and stop the fabric.
        let _ = self.poll_completions();
        let completed = peer.completed();
        if !peer.has_failed() {
            link.retire(completed);
            // The receive thread also processes this ack, and closes the connection if it is invalid.
            link.credit.on_ack(peer.latest_ack());
        }
    }

    /// Posts pending messages while resources are available.
    pub(super) fn post_pending(&self, peer: &Peer, link: &mut Link) {
        if !link.is_up() {
            return;
        }
        while let Some(next) = link.pending.front() {
            let bytes = next.len();
            let Some(slot) = self.reserve(peer, link, bytes) else { return };
            let Some(next) = link.pending.pop_front() else { return };
            if self.post_message(peer, link, (&next, &[]), slot).is_err() {
                return;
            }
        }
    }

    /// Copies `head` and `body` to the reserved `slot`, or inline if there is none, and posts the message.
    pub(super) fn post_message(
        &self,
        peer: &Peer,
        link: &mut Link,
        (head, body): (&[u8], &[RegionSlice]),
        slot: Option<Slot>,
    ) -> Result<(), Broken> {
        let bytes = head.len() + body.iter().map(RegionSlice::bytes).sum::<usize>();
        let cost = bytes + MESSAGE_COST_BYTES;
        self.metrics.sent_bytes.add(bytes as u64);
        self.metrics.copied_bytes.add(bytes as u64);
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
            self.post(peer, link, work, InFlight { cost, ..InFlight::default() });
            return Ok(());
        };
        let copied = self.fail_on_error(peer, fill_slot(&slot, head, body, bytes))?;
        let kind = next_send(link);
        // Only a completion frees buffers. Signal more often for the few long buffers, and always when the
        // pool runs low, so that idle connections hold less than half of the pool.
        let every = if slot.is_long() { RDMA_SIGNAL_EVERY_LONG } else { RDMA_SIGNAL_EVERY };
        let signaled = slot.pool_low || link.unsignaled + 1 >= every;
        let work = WorkRequest { id: 0, signaled, kind, payload: Payload::Gather(&[copied]) };
        self.post(peer, link, work, InFlight { cost, slot: Some(slot), ..InFlight::default() });
        Ok(())
    }

    /// Posts an ack-only SEND if an ack is due and the send queue has space.
    pub(super) fn send_ack_if_due(&self, peer: &Peer, link: &mut Link) {
        if link.is_up() && link.credit.ack_due() && self.may_post(peer, link) {
            // Unsolicited is enough: a peer that is waiting for credit arms its queue for all completions.
            let kind = WorkKind::SendUnsolicited { imm: ACK_ONLY | link.credit.take_ack() };
            let signaled = should_signal(link);
            let work = WorkRequest { id: 0, signaled, kind, payload: Payload::Inline(&[]) };
            self.post(peer, link, work, InFlight::default());
        }
    }

    /// Assigns a sequence number and posts the request. It counts as in flight even if posting fails;
    /// teardown then retires it.
    pub(super) fn post(&self, peer: &Peer, link: &mut Link, work: WorkRequest<'_>, held: InFlight) {
        self.metrics.work_requests.increment();
        link.posted += 1;
        link.unsignaled = if work.signaled { 0 } else { link.unsignaled + 1 };
        self.work_requests.fetch_add(1, Ordering::AcqRel);
        link.in_flight.push_back(InFlight { sequence: link.posted, ..held });
        if let Some(queue_pair) = &link.queue_pair {
            let posted = queue_pair.post(&WorkRequest { id: peer.work_id(link.posted), ..work });
            let _handled_by_receiver = self.fail_on_error(peer, posted);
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
fn next_send(link: &mut Link) -> WorkKind {
    link.credit.on_sent();
    WorkKind::Send { imm: link.credit.take_ack() }
}

/// Returns the connection's inline data limit.
fn inline_bytes(link: &Link) -> usize {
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
