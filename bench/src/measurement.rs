//! The result of one round of a workload.

pub(crate) const PAGE_BYTES: usize = 4096;

/// Nanoseconds per operation, or per byte for throughput workloads.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Measurement {
    pub(crate) typical: f64,
    pub(crate) p99: Option<f64>,
}

impl Measurement {
    /// Takes the median of the samples, which is the larger one of two. The 99th percentile needs at least 100.
    pub(crate) fn of(mut nanos: Vec<f64>) -> Self {
        nanos.sort_by(f64::total_cmp);
        let at = |percent: usize| nanos.get(nanos.len() * percent / 100).copied();
        let p99 = if nanos.len() >= 100 { at(99) } else { None };
        Self { typical: at(50).unwrap_or(f64::NAN), p99 }
    }
}
