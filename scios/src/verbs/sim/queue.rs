//! The event queue, ordered by virtual time. Simultaneous events run in FIFO order.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::conn::{ConnId, Side};
use crate::Nanos;

/// A simulator event. Events that refer to a removed connection or a stopped node are ignored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SimEvent {
    /// The first frame from one side reaches its destination.
    Arrive {
        conn: ConnId,
        from: Side,
    },
    /// Delivers `Down` for a closing endpoint.
    Close {
        conn: ConnId,
        side: Side,
    },
    /// A full send queue has drained.
    Writable {
        conn: ConnId,
        side: Side,
    },
    /// The liveness timer expires. Ignored if `generation` is stale.
    LivenessTimeout {
        conn: ConnId,
        side: Side,
        generation: u32,
    },
    HandshakeTimeout {
        conn: ConnId,
    },
    ConnectTimeout {
        node: usize,
        attempt: u64,
    },
    Tick {
        node: usize,
    },
}

#[derive(Debug, Default)]
pub(super) struct Queue {
    heap: BinaryHeap<Reverse<(Nanos, u64, SimEvent)>>,
    scheduled: u64,
}

impl Queue {
    pub(super) fn schedule(&mut self, at: Nanos, event: SimEvent) {
        self.scheduled += 1;
        self.heap.push(Reverse((at, self.scheduled, event)));
    }

    pub(super) fn next(&mut self) -> Option<(Nanos, SimEvent)> {
        self.heap.pop().map(|Reverse((at, _, event))| (at, event))
    }

    pub(super) fn next_at(&self) -> Option<Nanos> {
        self.heap.peek().map(|Reverse((at, _, _))| *at)
    }
}
