//! The table of outgoing calls to one peer.
//!
//! ```text
//!          call                    reply, error, deadline, cancel
//!   free ────────▶ Sent ──────────────────────────────────────────▶ free
//!                  │  ▲
//!   future epoch,  │  │ retry_at has passed and the peer is up,
//!   or peer down + │  │ or the peer reconnects
//!      idempotent  ▼  │
//!                 Waiting ──────── deadline, cancel, abandon ──────▶ free
//! ```
//! A non-idempotent call enters `Waiting` only if the peer definitely did not execute it.

use std::time::Duration;

use super::outbox::gather_into;
use crate::Nanos;
use crate::limits::{RPC_CALLS_MAX, RPC_KEPT_BYTES_MAX, RPC_SPARE_BYTES_MAX};
use crate::memory::RegionSlice;

/// The parameters of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CallSpec {
    pub kind: u16,
    pub epoch_bound: bool,
    pub idempotent: bool,
    /// Relative to the start of the call, and capped at `RPC_DEADLINE_MAX_MS`.
    pub deadline: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CallState {
    Sent,
    Waiting { retry_at: Nanos },
}

#[derive(Debug)]
pub(super) struct Call<C> {
    pub token: C,
    pub spec: CallSpec,
    pub deadline: Nanos,
    pub state: CallState,
    /// The whole request has been passed to the fabric on the current connection.
    pub transmitted: bool,
    /// The request was sent on an earlier connection, so the peer may have executed it.
    pub transmitted_earlier: bool,
    /// A copy of the request, with its original epoch. Empty if it can never be retransmitted.
    pub retained: Vec<u8>,
}

impl<C> Call<C> {
    pub(super) fn may_have_run(&self) -> bool {
        self.transmitted || self.transmitted_earlier
    }

    /// Returns the time of the next retry or the deadline, whichever is earlier.
    pub(super) fn next_timeout(&self) -> Nanos {
        match self.state {
            CallState::Sent => self.deadline,
            CallState::Waiting { retry_at } => self.deadline.min(retry_at),
        }
    }
}

const SLOT_BITS: u32 = 12;
const _: () = assert!(RPC_CALLS_MAX <= 1 << SLOT_BITS);

#[derive(Debug)]
struct Slot<C> {
    /// Incremented whenever the slot is reused, which makes ids unique.
    generation: u64,
    call: Option<Call<C>>,
    /// The previous call's retransmission buffer, cached for reuse.
    spare: Vec<u8>,
}

/// A generational slab. An id encodes the slot index and the generation, so lookup is O(1).
#[derive(Debug)]
pub(super) struct Calls<C> {
    slots: Vec<Slot<C>>,
    free: Vec<u16>,
    retained_bytes: usize,
}

impl<C> Calls<C> {
    pub(super) fn new() -> Self {
        Self { slots: Vec::new(), free: Vec::new(), retained_bytes: 0 }
    }

    pub(super) fn len(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    /// Inserts a call and returns its id, or returns the token if the table is full.
    pub(super) fn insert(&mut self, mut call: Call<C>) -> Result<u64, C> {
        let index = match self.free.pop() {
            Some(index) => index,
            None if self.slots.len() < RPC_CALLS_MAX => {
                self.slots.push(Slot { generation: 0, call: None, spare: Vec::new() });
                (self.slots.len() - 1) as u16
            }
            None => return Err(call.token),
        };
        let Some(slot) = self.slots.get_mut(usize::from(index)) else { return Err(call.token) };
        slot.generation += 1;
        call.retained = std::mem::take(&mut slot.spare);
        slot.call = Some(call);
        Ok(slot.generation << SLOT_BITS | u64::from(index))
    }

    /// Returns whether `bytes` more fit within the limit on retransmission buffers.
    pub(super) fn can_retain(&self, bytes: usize) -> bool {
        self.retained_bytes.saturating_add(bytes) <= RPC_KEPT_BYTES_MAX
    }

    /// Copies a request for retransmission.
    pub(super) fn retain_request(&mut self, id: u64, frame: &[u8], body: &[RegionSlice]) {
        if let Some(call) = self.get_mut(id) {
            gather_into(&mut call.retained, frame, body);
            let bytes = call.retained.len();
            self.retained_bytes += bytes;
        }
    }

    pub(super) fn get_mut(&mut self, id: u64) -> Option<&mut Call<C>> {
        let slot = self.slots.get_mut(Self::index(id))?;
        if slot.generation == id >> SLOT_BITS { slot.call.as_mut() } else { None }
    }

    pub(super) fn remove(&mut self, id: u64) -> Option<Call<C>> {
        let index = Self::index(id);
        let slot = self.slots.get_mut(index)?;
        if slot.generation != id >> SLOT_BITS {
            return None;
        }
        let mut call = slot.call.take()?;
        let mut spare = std::mem::take(&mut call.retained);
        self.retained_bytes -= spare.len();
        if spare.capacity() <= RPC_SPARE_BYTES_MAX {
            spare.clear();
            slot.spare = spare;
        }
        self.free.push(index as u16);
        Some(call)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (u64, &Call<C>)> {
        self.slots.iter().enumerate().filter_map(|(index, slot)| {
            slot.call.as_ref().map(|call| (slot.generation << SLOT_BITS | index as u64, call))
        })
    }

    /// Returns the ids of the matching calls in slot order.
    pub(super) fn ids(&self, predicate: impl Fn(&Call<C>) -> bool) -> Vec<u64> {
        self.iter().filter(|(_, call)| predicate(call)).map(|(id, _)| id).collect()
    }

    fn index(id: u64) -> usize {
        (id & ((1 << SLOT_BITS) - 1)) as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call() -> Call<u32> {
        let spec =
            CallSpec { kind: 1, epoch_bound: false, idempotent: false, deadline: Duration::from_secs(1) };
        let state = CallState::Sent;
        let deadline = Nanos(1);
        Call {
            token: 7,
            spec,
            deadline,
            state,
            transmitted: false,
            transmitted_earlier: false,
            retained: Vec::new(),
        }
    }

    #[test]
    fn ids_are_unique_and_nonzero() {
        let mut calls = Calls::new();
        let first = calls.insert(call()).unwrap();
        assert_ne!(first, 0);
        assert!(calls.remove(first).is_some());
        let second = calls.insert(call()).unwrap();
        assert_ne!(first, second);
        assert!(calls.remove(first).is_none());
        assert!(calls.get_mut(first).is_none());
        assert!(calls.get_mut(second).is_some());
    }

    #[test]
    fn insert_fails_at_the_limit() {
        let mut calls = Calls::new();
        let ids: Vec<_> = (0..RPC_CALLS_MAX).map(|_| calls.insert(call()).unwrap()).collect();
        assert_eq!(calls.insert(call()), Err(7));
        assert!(calls.remove(ids[5]).is_some());
        assert!(calls.insert(call()).is_ok());
        assert_eq!(calls.len(), RPC_CALLS_MAX);
    }

    #[test]
    fn forged_ids_match_no_call() {
        let mut calls = Calls::<u32>::new();
        calls.insert(call()).unwrap();
        for id in [0, 1, 0xfff, 0x1001, u64::MAX, 2 << SLOT_BITS] {
            assert!(calls.get_mut(id).is_none());
            assert!(calls.remove(id).is_none());
        }
    }
}
