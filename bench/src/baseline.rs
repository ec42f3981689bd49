//! The baselines of the `mount` and `vm` benchmarks. Each is a cost that no shared memory system can avoid.

use crate::error::BenchError;
use crate::fabric;
use crate::mode::Mode;
use crate::sweep::Measurement;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Baseline {
    /// A 64-byte request and a one-page reply over raw TCP.
    RoundTrip,
    /// One raw TCP stream.
    Stream,
    /// A one-sided READ of one page over raw verbs.
    RdmaRead,
    /// The same workload on tmpfs.
    Tmpfs,
}

impl Baseline {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::RoundTrip => "raw TCP, 64 B for 4 KiB",
            Self::Stream => "raw TCP, one stream",
            Self::RdmaRead => "READ over raw verbs",
            Self::Tmpfs => "tmpfs",
        }
    }

    /// Measures one round. `on_tmpfs` runs the workload on tmpfs.
    pub(crate) fn measure(
        self,
        mode: Mode,
        effort: u32,
        on_tmpfs: impl FnOnce() -> Result<Measurement, BenchError>,
    ) -> Result<Measurement, BenchError> {
        match self {
            Self::RoundTrip => Ok(fabric::raw_page_round_trip(mode, effort)?),
            Self::Stream => Ok(fabric::raw_stream(mode, effort)?),
            Self::RdmaRead => Ok(fabric::raw_page_read(mode, effort)?),
            Self::Tmpfs => on_tmpfs(),
        }
    }
}
