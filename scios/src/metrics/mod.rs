//! A node's metrics, exported as JSON or in the OpenMetrics text format.
//!
//! A component gets its handles from the [`Registry`] once, then records without locking or allocating.
//!
//! - Names are static. Counters end in `_total`; other names end in their unit: `_ns`, `_bytes`, `_pages` or
//!   `_count`.
//! - A metric has at most `METRIC_SERIES_MAX` label combinations. Any further ones share a series labelled
//!   `other`.

mod histogram;
mod instruments;
mod prometheus;
mod registry;
mod snapshot;

pub use histogram::Histogram;
pub use instruments::{Counter, Gauge};
pub use registry::Registry;
pub use snapshot::{Family, HistogramSummary, Kind, Series, Snapshot, Value};
