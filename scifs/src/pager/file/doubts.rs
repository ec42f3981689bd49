//! Tracks the zeros from other nodes that may not be data.
//!
//! A node sends zeros in place of the pages that a truncation has discarded. They can reach the requester
//! before the truncation does, and read(2) must not return them. Each such arrival therefore raises a *doubt*,
//! which the next linearizable query of the file's layout settles.

use std::sync::atomic::{AtomicU64, Ordering};

use scios::limits::PAGE_BYTES;

#[derive(Debug, Default)]
pub struct Doubts {
    raised: AtomicU64,
    settled: AtomicU64,
}

/// The doubts that had been raised when a query started.
#[derive(Clone, Copy, Debug)]
pub struct RaisedDoubts(u64);

impl Doubts {
    /// Inspects the pages of a message. If a truncation has discarded any of them, it includes the last one.
    pub(in crate::pager) fn on_received(&self, payload: &[u8]) {
        let (pages, _poison_flags) = payload.as_chunks();
        if pages.last() == Some(&[0; PAGE_BYTES]) {
            self.raised.fetch_add(1, Ordering::SeqCst);
        }
    }

    pub fn raised(&self) -> RaisedDoubts {
        RaisedDoubts(self.raised.load(Ordering::SeqCst))
    }

    /// Records that the result of a query has been applied to the file.
    pub fn settle(&self, doubts: RaisedDoubts) {
        self.settled.fetch_max(doubts.0, Ordering::SeqCst);
    }

    pub fn are_settled(&self) -> bool {
        self.settled.load(Ordering::SeqCst) >= self.raised.load(Ordering::SeqCst)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_settles_only_the_zeros_that_arrived_before_it() {
        let doubts = Doubts::default();
        doubts.on_received(&[1; PAGE_BYTES]);
        assert!(doubts.are_settled());
        let before = doubts.raised();
        doubts.on_received([[1; PAGE_BYTES], [0; PAGE_BYTES]].as_flattened());
        doubts.settle(before);
        assert!(!doubts.are_settled());
        doubts.settle(doubts.raised());
        assert!(doubts.are_settled());
    }
}
