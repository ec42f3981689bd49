//! Per-connection state. Work requests are always posted with the connection's [`Link`] locked.
//!
//! ```text
//!   Connecting ──(both ends ready)──▶ Up ──┐
//!        └────────────(failure)────────────┴──▶ Teardown ──(send queue drained and
//!                                                           control connection down)──▶ removed
//! ```

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use parking_lot::Mutex;
use rustc_hash::FxHashMap;

use super::credit::Credit;
use super::ffi::{QueuePair, Registration};
use super::grants::Grant;
use super::job::Job;
use super::slots::{Slot, SlotUsage};
use crate::limits::{OPS_IN_FLIGHT_MAX, RDMA_SEND_QUEUE_DEPTH, SEND_QUEUE_BYTES_MAX};
use crate::verbs::{DownReason, OpError, OpId};
use crate::{Nanos, NodeId};

/// Set in the IDs of send work requests. Receive work requests use the buffer index as their ID.
const WORK_BIT: u64 = 1 << 63;
const SEQUENCE_BITS: u32 = 40;
const SEQUENCE_MASK: u64 = (1 << SEQUENCE_BITS) - 1;
pub(super) const LINK_NUMBER_MASK: u32 = (1 << (63 - SEQUENCE_BITS)) - 1;

#[derive(Debug)]
pub(super) struct Peer {
    pub(super) id: NodeId,
    pub(super) address: String,
    /// Connection number, unique among live connections.
    pub(super) number: u32,
    pub(super) queue_pair: u32,
    /// Sequence number of the latest completed work request, whether it succeeded or not.
    completed: AtomicU64,
    /// A work request has failed, which puts the queue pair in the error state.
    failed: AtomicBool,
    /// Immediate data of the latest message received: the peer's cumulative credit ack.
    latest_ack: AtomicU32,
    pub(super) link: Mutex<Link>,
}

#[derive(Debug)]
pub(super) struct Link {
    pub(super) phase: Phase,
    /// `None` after teardown.
    pub(super) queue_pair: Option<QueuePair>,
    /// `disconnect` was called, so sends are rejected and incoming messages are dropped.
    pub(super) closing: bool,
    /// Initial local packet sequence number.
    pub(super) psn: u32,
    /// Sequence number of the latest posted work request.
    pub(super) posted: u64,
    pub(super) in_flight: VecDeque<InFlight>,
    pub(super) pending: VecDeque<Job>,
    /// Bytes charged for messages that were accepted but have not completed.
    pub(super) queued_bytes: usize,
    pub(super) operations: usize,
    /// A sender got `Full` and is waiting for `Writable`.
    pub(super) full: bool,
    /// Work requests posted since the last signaled one.
    pub(super) unsignaled: u32,
    pub(super) usage: SlotUsage,
    pub(super) credit: Credit,
    pub(super) grants: FxHashMap<u32, Grant>,
}

#[derive(Debug)]
pub(super) enum Phase {
    /// Waiting for the peer's `Ready`. `ready` is set once the local queue pair is in RTS.
    Connecting {
        ready: bool,
        deadline: Nanos,
    },
    Up,
    Teardown(Teardown),
}

#[derive(Debug)]
pub(super) struct Teardown {
    /// `Up` was delivered, so `Down` must be too.
    pub(super) was_up: bool,
    pub(super) reason: DownReason,
    /// The peer may replace `reason` with a more precise one until `deadline`.
    pub(super) provisional: bool,
    /// This node has started closing the control connection.
    pub(super) control_closed: bool,
    /// The control connection has been reported down.
    pub(super) control_down: bool,
    pub(super) deadline: Nanos,
}

/// A posted message or operation (one or two work requests) that has not been retired.
#[derive(Debug)]
pub(super) struct InFlight {
    pub(super) first: u64,
    pub(super) last: u64,
    pub(super) what: InFlightKind,
}

#[derive(Debug)]
pub(super) enum InFlightKind {
    Message {
        cost: usize,
        slot: Option<Slot>,
    },
    Operation {
        id: OpId,
        atomic: bool,
        bytes: usize,
        slot: Option<Slot>,
        registrations: Vec<Arc<Registration>>,
    },
    /// A window bind, an ack-only SEND or a drain marker.
    Other,
}

/// Results of completed operations, to be delivered after the link is unlocked.
pub(super) type Done = Vec<(OpId, Result<u64, OpError>)>;

impl Peer {
    pub(super) fn new(
        id: NodeId,
        address: &str,
        number: u32,
        queue_pair: QueuePair,
        psn: u32,
        window: u8,
        deadline: Nanos,
    ) -> Self {
        Self {
            id,
            address: address.into(),
            number,
            queue_pair: queue_pair.number(),
            completed: AtomicU64::new(0),
            failed: AtomicBool::new(false),
            latest_ack: AtomicU32::new(0),
            link: Mutex::new(Link {
                phase: Phase::Connecting { ready: false, deadline },
                queue_pair: Some(queue_pair),
                closing: false,
                psn,
                posted: 0,
                in_flight: VecDeque::new(),
                pending: VecDeque::new(),
                queued_bytes: 0,
                operations: 0,
                full: false,
                unsignaled: 0,
                usage: SlotUsage::default(),
                credit: Credit::new(window),
                grants: FxHashMap::default(),
            }),
        }
    }

    pub(super) fn work_id(&self, sequence: u64) -> u64 {
        WORK_BIT | u64::from(self.number) << SEQUENCE_BITS | sequence & SEQUENCE_MASK
    }

    pub(super) fn completed(&self) -> u64 {
        self.completed.load(Ordering::Acquire)
    }

    pub(super) fn has_failed(&self) -> bool {
        self.failed.load(Ordering::Acquire)
    }

    pub(super) fn latest_ack(&self) -> u32 {
        self.latest_ack.load(Ordering::Acquire)
    }

    pub(super) fn set_latest_ack(&self, immediate: u32) {
        self.latest_ack.store(immediate, Ordering::Release);
    }

    pub(super) fn mark_failed(&self) {
        self.failed.store(true, Ordering::Release);
    }

    /// Advances the completed sequence number and returns the number of newly completed requests.
    pub(super) fn advance_completed(&self, sequence: u64) -> u64 {
        sequence.saturating_sub(self.completed.fetch_max(sequence, Ordering::AcqRel))
    }
}

/// Splits a send work request ID into connection number and sequence number. Returns `None` for a receive.
pub(super) fn parse_work_id(id: u64) -> Option<(u32, u64)> {
    let number = (id & !WORK_BIT) >> SEQUENCE_BITS;
    (id & WORK_BIT != 0).then_some((number as u32, id & SEQUENCE_MASK))
}

impl Link {
    /// Returns the number of free send queue entries.
    pub(super) fn send_queue_space(&self, completed: u64) -> u64 {
        u64::from(RDMA_SEND_QUEUE_DEPTH).saturating_sub(self.posted.saturating_sub(completed))
    }

    /// Returns true if the connection accepts new sends and operations.
    pub(super) fn is_up(&self) -> bool {
        matches!(self.phase, Phase::Up) && !self.closing
    }

    /// Returns true if progress depends on a completion, either to finish an operation or to free resources.
    pub(super) fn needs_completion(&self) -> bool {
        self.full || self.operations > 0 || !self.pending.is_empty()
    }

    /// Retires work request `sequence` with `result`. All earlier requests have implicitly succeeded.
    pub(super) fn retire(&mut self, sequence: u64, result: Result<(), OpError>, done: &mut Done) {
        while self.in_flight.front().is_some_and(|front| front.last < sequence) {
            self.retire_first(Ok(()), done);
        }
        // A failed two-request chain completes twice. Use the first result.
        let first = self.in_flight.front();
        let completed = match result {
            Ok(()) => first.is_some_and(|front| front.last == sequence),
            Err(_) => first.is_some_and(|front| front.first <= sequence),
        };
        if completed {
            self.retire_first(result, done);
        }
    }

    /// Retires messages up to sequence number `completed`. Stops at the first operation, because only the
    /// receive thread may report its result.
    pub(super) fn retire_messages(&mut self, completed: u64) {
        let is_completed = |first: &InFlight| {
            first.last <= completed && !matches!(first.what, InFlightKind::Operation { .. })
        };
        while self.in_flight.front().is_some_and(is_completed) {
            self.retire_first(Ok(()), &mut Done::new());
        }
    }

    fn retire_first(&mut self, result: Result<(), OpError>, done: &mut Done) {
        match self.in_flight.pop_front().map(|first| first.what) {
            Some(InFlightKind::Message { cost, slot }) => {
                self.queued_bytes = self.queued_bytes.saturating_sub(cost);
                slot.into_iter().for_each(|slot| slot.release(&mut self.usage));
            }
            Some(InFlightKind::Operation { id, atomic, bytes, slot, registrations }) => {
                self.operations = self.operations.saturating_sub(1);
                self.queued_bytes = self.queued_bytes.saturating_sub(bytes);
                let value = if atomic { slot.as_ref().map_or(0, Slot::atomic_result) } else { 0 };
                slot.into_iter().for_each(|slot| slot.release(&mut self.usage));
                drop(registrations);
                done.push((id, result.map(|()| value)));
            }
            Some(InFlightKind::Other) | None => {}
        }
    }

    /// Discards all posted and pending jobs, failing operations with `PeerLost`.
    pub(super) fn abandon(&mut self, done: &mut Done) {
        while !self.in_flight.is_empty() {
            self.retire_first(Err(OpError::PeerLost), done);
        }
        for job in self.pending.drain(..) {
            if let Job::Operation(operation) = job {
                done.push((operation.id, Err(OpError::PeerLost)));
            }
        }
    }

    /// Returns true, once per `Full`, when `Writable` should be delivered.
    pub(super) fn take_writable(&mut self) -> bool {
        let drained =
            self.queued_bytes <= SEND_QUEUE_BYTES_MAX / 2 && self.operations <= OPS_IN_FLIGHT_MAX / 2;
        let writable = self.full && drained && self.is_up();
        self.full &= !writable;
        writable
    }
}
