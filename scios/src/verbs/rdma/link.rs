//! Per-connection state. Work requests are always posted with the connection's [`Link`] locked.
//!
//! ```text
//!   Connecting ──(both ends ready)──▶ Up ──┐
//!        └────────────(failure)────────────┴──▶ Teardown ──(send queue drained and
//!                                                           control connection down)──▶ removed
//! ```

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use parking_lot::Mutex;

use super::control::Endpoint;
use super::credit::Credit;
use super::ffi::QueuePair;
use super::pins::Pinned;
use super::slots::{Slot, SlotUsage};
use crate::limits::{RDMA_SEND_QUEUE_DEPTH, SEND_QUEUE_BYTES_MAX};
use crate::verbs::DownReason;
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
    /// The messages that wait for resources.
    pub(super) pending: VecDeque<Box<[u8]>>,
    /// Bytes charged for messages that were accepted but have not completed.
    pub(super) queued_bytes: usize,
    /// A sender got `Full` and is waiting for `Writable`.
    pub(super) full: bool,
    /// Work requests posted since the last signaled one.
    pub(super) unsignaled: u32,
    pub(super) usage: SlotUsage,
    pub(super) credit: Credit,
    /// Whether both ends take part in one-sided transfers.
    pub(super) one_sided: bool,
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

/// A posted work request that has not been retired, and the resources that it holds.
#[derive(Debug, Default)]
pub(super) struct InFlight {
    pub(super) sequence: u64,
    /// The bytes charged to `Link::queued_bytes`.
    pub(super) cost: usize,
    pub(super) slot: Option<Slot>,
    /// The memory from which a WRITE reads.
    pub(super) _source: Option<Pinned>,
}

impl Peer {
    pub(super) fn new(
        id: NodeId,
        address: &str,
        number: u32,
        queue_pair: QueuePair,
        endpoint: &Endpoint,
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
                psn: endpoint.psn,
                posted: 0,
                in_flight: VecDeque::new(),
                pending: VecDeque::new(),
                queued_bytes: 0,
                full: false,
                unsignaled: 0,
                usage: SlotUsage::default(),
                credit: Credit::new(endpoint.window),
                one_sided: false,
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

    /// Returns true if the connection accepts new messages.
    pub(super) fn is_up(&self) -> bool {
        matches!(self.phase, Phase::Up) && !self.closing
    }

    /// Returns true if progress depends on a completion that frees resources.
    pub(super) fn needs_completion(&self) -> bool {
        self.full || !self.pending.is_empty()
    }

    /// Frees the resources of the work requests up to sequence number `completed`.
    pub(super) fn retire(&mut self, completed: u64) {
        while let Some(done) = self.in_flight.pop_front_if(|first| first.sequence <= completed) {
            self.queued_bytes = self.queued_bytes.saturating_sub(done.cost);
            if let Some(slot) = done.slot {
                slot.release(&mut self.usage);
            }
        }
    }

    /// Returns true, once per `Full`, when `Writable` should be delivered.
    pub(super) fn take_writable(&mut self) -> bool {
        let writable = self.full && self.queued_bytes <= SEND_QUEUE_BYTES_MAX / 2 && self.is_up();
        self.full &= !writable;
        writable
    }
}
