//! Converts the driver's irregular ticks into Raft ticks, and detects stalls of the local process.

use crate::Nanos;
use crate::cluster::context::Context;

#[derive(Debug, Default)]
pub(super) struct Ticker {
    last: Option<Nanos>,
    next: Nanos,
}

impl Ticker {
    pub(super) fn start(&mut self, cx: &Context) {
        self.next = cx.now() + cx.timing().tick;
    }

    /// Records a driver tick. Returns whether a Raft tick is due.
    pub(super) fn tick(&mut self, cx: &Context) -> bool {
        self.last = Some(cx.now());
        let due = cx.now() >= self.next;
        if due {
            self.next = (self.next + cx.timing().tick).max(cx.now());
        }
        due
    }

    /// Returns true once after each long gap between ticks, such as one caused by SIGSTOP or swapping.
    pub(super) fn poll_stall(&mut self, cx: &Context) -> bool {
        let stalled = self.last.is_some_and(|last| cx.now() > last + cx.timing().stall_threshold());
        if stalled {
            self.last = Some(cx.now());
        }
        stalled
    }
}
