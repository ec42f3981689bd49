//! Workloads of the fabric benchmark.

use crate::measurement::PAGE_BYTES;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Workload {
    /// A 64-byte request and a reply of the given size.
    RoundTrip { reply_bytes: usize },
    /// One-way messages, sent as fast as the receiver accepts them.
    Stream { message_bytes: usize },
}

pub(super) const REQUEST_BYTES: usize = 64;

pub(super) const WORKLOADS: [Workload; 4] = [
    Workload::RoundTrip { reply_bytes: REQUEST_BYTES },
    Workload::RoundTrip { reply_bytes: PAGE_BYTES },
    Workload::Stream { message_bytes: PAGE_BYTES },
    Workload::Stream { message_bytes: 16 * PAGE_BYTES },
];

/// Untimed iterations that warm the caches and open the congestion window.
pub(super) const WARM_UP: usize = 500;

const ROUND_TRIPS: usize = 10_000;
const STREAM_BYTES: usize = 512 << 20;

impl Workload {
    pub(super) fn name(self) -> String {
        match self {
            Self::RoundTrip { reply_bytes } => format!("round trip 64 B, {reply_bytes} B"),
            Self::Stream { message_bytes } => format!("stream of {message_bytes} B"),
        }
    }

    pub(super) fn repeats(self, effort: u32) -> usize {
        let default = match self {
            Self::RoundTrip { .. } => ROUND_TRIPS,
            Self::Stream { message_bytes } => STREAM_BYTES / message_bytes,
        };
        (default * effort as usize / 100).max(10)
    }
}
