//! Tracks a payload that is being received into its destination memory.

use super::frame::Target;
use crate::memory::RegionSlice;

/// The action to take once the whole payload has arrived.
#[derive(Debug)]
pub(super) enum OnComplete {
    /// Deliver the head of a `Place`.
    Message(Box<[u8]>),
    /// Acknowledge a write, and notify the handler if it has immediate data.
    Acknowledge { tag: u32, imm: Option<u32> },
    /// Complete a local read operation.
    Done { tag: u32 },
}

#[derive(Debug)]
pub(super) struct Payload {
    slice: RegionSlice,
    filled: usize,
    /// The granted range, kept for revalidation. `None` for read responses, which need no grant.
    pub(super) granted: Option<(Target, usize)>,
    pub(super) on_complete: OnComplete,
}

impl Payload {
    pub(super) fn new(slice: RegionSlice, granted: Option<(Target, usize)>, on_complete: OnComplete) -> Self {
        Self { slice, filled: 0, granted, on_complete }
    }

    pub(super) fn bytes(&self) -> usize {
        self.slice.bytes()
    }

    pub(super) fn is_full(&self) -> bool {
        self.filled >= self.slice.bytes()
    }

    /// Returns the unfilled part of the destination.
    pub(super) fn rest(&self) -> Option<RegionSlice> {
        self.slice.part(self.filled, self.slice.bytes() - self.filled).ok()
    }

    /// Records that `bytes` bytes were received directly into `rest`.
    pub(super) fn placed(&mut self, bytes: usize) {
        self.filled = (self.filled + bytes).min(self.slice.bytes());
    }

    pub(super) fn write(&mut self, bytes: &[u8]) {
        // Always fits: the decoder yields at most the length in the header, which equals the slice's length.
        if let Ok(part) = self.slice.part(self.filled, bytes.len())
            && part.write_from(bytes).is_ok()
        {
            self.filled += bytes.len();
        }
    }
}
