//! Recognizes the lanes that are moving bulk data, and therefore deserve a thread of their own.
//!
//! Short messages are served best by the one thread that is already polling, because waking another costs
//! more than handling them. Long ones keep a core busy.

use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};

/// Shorter messages do not count.
const MESSAGE_BYTES_MIN: usize = 32 << 10;

/// A lane is busy once it has moved this much between two sweeps.
const BUSY_BYTES_MIN: usize = 512 << 10;

/// It stays busy for this many sweeps, which bridges the gaps while other lanes have their turn.
const BUSY_SWEEPS: u32 = 3;

#[derive(Debug, Default)]
pub(super) struct BulkMeter {
    /// The bytes of the long messages sent and received since the last sweep.
    bytes: AtomicUsize,
    busy_sweeps_left: AtomicU32,
}

impl BulkMeter {
    pub(super) fn on_message(&self, bytes: usize) {
        if bytes >= MESSAGE_BYTES_MIN && self.bytes.fetch_add(bytes, Ordering::Relaxed) >= BUSY_BYTES_MIN {
            self.busy_sweeps_left.store(BUSY_SWEEPS, Ordering::Relaxed);
        }
    }

    pub(super) fn on_sweep(&self) {
        self.bytes.store(0, Ordering::Relaxed);
        // Fails if the lane is idle already.
        let _ = self.busy_sweeps_left.try_update(Ordering::Relaxed, Ordering::Relaxed, |n| n.checked_sub(1));
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    pub(super) fn is_busy(&self) -> bool {
        self.busy_sweeps_left.load(Ordering::Relaxed) > 0
    }
}
