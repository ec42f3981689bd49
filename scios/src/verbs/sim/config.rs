//! Simulator parameters: latency, loss, bandwidth and clock error.

use crate::limits::TICK_MS;

/// Background fault model. Partitions, crashes and pauses are injected explicitly through `SimNet`.
#[derive(Clone, Debug)]
pub struct SimConfig {
    /// Range of the random per-frame latency, which reorders frames from different peers.
    pub delay_min_us: u64,
    pub delay_max_us: u64,
    /// Frame loss rate in parts per million. Lost frames are retransmitted in order, so loss appears as
    /// head-of-line blocking.
    pub loss_ppm: u32,
    /// Initial retransmission timeout. Doubles with each further loss of the same frame.
    pub retransmit_us: u64,
    /// Link bandwidth, or 0 for unlimited.
    pub bytes_per_us: u64,
    /// Maximum drift of a node's clock, in either direction.
    pub drift_ppm_max: u32,
    /// Maximum initial offset of a node's clock.
    pub skew_ms_max: u64,
    /// If true, a crash models a process exit, and the kernel resets its connections. If false, it models a
    /// host failure, which peers detect only by timeout.
    pub crash_resets: bool,
    /// Interval of `Event::Tick`.
    pub tick_ms: u64,
}

impl Default for SimConfig {
    /// Returns a lossless low-latency network with perfect clocks.
    fn default() -> Self {
        Self {
            delay_min_us: 5,
            delay_max_us: 50,
            loss_ppm: 0,
            retransmit_us: 10_000,
            bytes_per_us: 1_000,
            drift_ppm_max: 0,
            skew_ms_max: 0,
            crash_resets: true,
            tick_ms: TICK_MS,
        }
    }
}

impl SimConfig {
    /// Returns a network with high latency and jitter, 2% loss, inaccurate clocks and silent host failures.
    pub fn unreliable() -> Self {
        Self {
            delay_min_us: 10,
            delay_max_us: 20_000,
            loss_ppm: 20_000,
            retransmit_us: 50_000,
            bytes_per_us: 100,
            drift_ppm_max: 500,
            skew_ms_max: 10_000,
            crash_resets: false,
            tick_ms: TICK_MS,
        }
    }
}
