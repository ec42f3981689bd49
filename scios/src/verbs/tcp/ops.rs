//! Tracks the outstanding one-sided operations to one peer (no I/O).
//!
//! The peer processes requests in order, so each response must match the oldest outstanding request. Any
//! other response is a protocol violation.

use std::collections::VecDeque;

use crate::limits::{OPS_IN_FLIGHT_MAX, READ_BYTES_IN_FLIGHT_MAX};
use crate::memory::RegionSlice;
use crate::verbs::OpId;

/// The response that an operation expects.
#[derive(Debug)]
pub(super) enum Expect {
    /// A `Data` frame, to be stored in this buffer.
    Data(RegionSlice),
    /// A `Done` frame.
    Done,
}

impl Expect {
    fn read_bytes(&self) -> usize {
        match self {
            Self::Data(into) => into.bytes(),
            Self::Done => 0,
        }
    }
}

#[derive(Debug)]
struct Pending {
    tag: u32,
    op: OpId,
    expect: Expect,
}

#[derive(Debug, Default)]
pub(super) struct Ops {
    pending: VecDeque<Pending>,
    /// `Place` operations that have been sent but whose `Done` has not been delivered.
    placed: Vec<OpId>,
    next_tag: u32,
    read_bytes: usize,
    /// A caller got `Full` and is waiting for `Writable`.
    wants_writable: bool,
}

impl Ops {
    /// Registers an operation and returns its tag, or `None` if an in-flight limit has been reached.
    pub(super) fn begin(&mut self, op: OpId, expect: Expect) -> Option<u32> {
        let read_bytes = self.read_bytes + expect.read_bytes();
        if self.in_flight() >= OPS_IN_FLIGHT_MAX || read_bytes > READ_BYTES_IN_FLIGHT_MAX {
            self.wants_writable = true;
            return None;
        }
        let tag = self.next_tag;
        self.next_tag = tag.wrapping_add(1);
        self.read_bytes = read_bytes;
        self.pending.push_back(Pending { tag, op, expect });
        Some(tag)
    }

    /// Registers a `Place` and returns whether it is the only one pending, or `None` if the limit has been
    /// reached.
    pub(super) fn begin_place(&mut self, op: OpId) -> Option<bool> {
        if self.in_flight() >= OPS_IN_FLIGHT_MAX {
            self.wants_writable = true;
            return None;
        }
        self.placed.push(op);
        Some(self.placed.len() == 1)
    }

    fn in_flight(&self) -> usize {
        self.pending.len() + self.placed.len()
    }

    pub(super) fn take_placed(&mut self) -> Vec<OpId> {
        std::mem::take(&mut self.placed)
    }

    /// Removes the operation that a response completes. Returns `None` if `tag` is not the oldest one's.
    pub(super) fn complete(&mut self, tag: u32) -> Option<(OpId, Expect)> {
        if self.pending.front()?.tag != tag {
            return None;
        }
        let completed = self.pending.pop_front()?;
        self.read_bytes -= completed.expect.read_bytes();
        Some((completed.op, completed.expect))
    }

    /// Returns the destination for a `Data` frame if its tag and length match the oldest operation.
    pub(super) fn data_target(&self, tag: u32, bytes: usize) -> Option<RegionSlice> {
        match self.pending.front()? {
            Pending { tag: oldest, expect: Expect::Data(into), .. }
                if *oldest == tag && into.bytes() == bytes =>
            {
                Some(into.clone())
            }
            _ => None,
        }
    }

    /// Returns true, once per `Full`, when usage has dropped to half of the limits.
    pub(super) fn take_writable(&mut self) -> bool {
        let writable = self.wants_writable
            && self.in_flight() <= OPS_IN_FLIGHT_MAX / 2
            && self.read_bytes <= READ_BYTES_IN_FLIGHT_MAX / 2;
        if writable {
            self.wants_writable = false;
        }
        writable
    }

    /// Removes the oldest operation during teardown.
    pub(super) fn abandon(&mut self) -> Option<OpId> {
        self.read_bytes = 0;
        self.pending.pop_front().map(|pending| pending.op)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::Region;

    #[test]
    fn responses_must_arrive_in_request_order() {
        let mut ops = Ops::default();
        let first = ops.begin(OpId(10), Expect::Done).unwrap();
        let second = ops.begin(OpId(11), Expect::Done).unwrap();
        assert!(ops.complete(second).is_none());
        assert_eq!(ops.complete(first).unwrap().0, OpId(10));
        assert!(ops.complete(first).is_none(), "duplicate response must be rejected");
        assert_eq!(ops.abandon(), Some(OpId(11)));
        assert_eq!(ops.abandon(), None);
    }

    #[test]
    fn read_data_must_match_the_request_tag_and_length() {
        let region = Region::new("test", 4096).unwrap();
        let mut ops = Ops::default();
        let tag = ops.begin(OpId(1), Expect::Data(region.whole())).unwrap();
        assert!(ops.data_target(tag, 4096).is_some());
        assert!(ops.data_target(tag, 4095).is_none());
        assert!(ops.data_target(tag + 1, 4096).is_none());
        ops.complete(tag);
        let tag = ops.begin(OpId(2), Expect::Done).unwrap();
        assert!(ops.data_target(tag, 0).is_none());
    }

    #[test]
    fn a_full_table_becomes_writable_when_half_has_completed() {
        let mut ops = Ops::default();
        for op in 0..OPS_IN_FLIGHT_MAX {
            ops.begin(OpId(op as u64), Expect::Done).unwrap();
        }
        assert!(!ops.take_writable());
        assert!(ops.begin(OpId(9999), Expect::Done).is_none());
        assert!(ops.begin_place(OpId(9999)).is_none());
        for tag in 0..OPS_IN_FLIGHT_MAX as u32 / 2 {
            assert!(!ops.take_writable());
            ops.complete(tag).unwrap();
        }
        assert!(ops.take_writable());
        assert!(!ops.take_writable(), "Writable must be reported only once");
    }

    #[test]
    fn reads_are_bounded_by_bytes_too() {
        let region = Region::new("test", 1 << 20).unwrap();
        let mut ops = Ops::default();
        let mut begun = 0;
        while ops.begin(OpId(begun), Expect::Data(region.whole())).is_some() {
            begun += 1;
        }
        assert_eq!(begun as usize, READ_BYTES_IN_FLIGHT_MAX >> 20);
    }
}
