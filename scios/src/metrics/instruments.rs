//! Counters and gauges, backed by `prometheus-client`. Clones of a handle share one atomic value.

use prometheus_client::metrics::{counter, gauge};

/// A monotonically increasing value.
#[derive(Clone, Debug, Default)]
pub struct Counter(counter::Counter);

impl Counter {
    pub fn increment(&self) {
        self.add(1);
    }

    pub fn add(&self, n: u64) {
        self.0.inc_by(n);
    }

    pub fn get(&self) -> u64 {
        self.0.get()
    }
}

/// A value that can increase and decrease.
#[derive(Clone, Debug, Default)]
pub struct Gauge(gauge::Gauge);

impl Gauge {
    pub fn set(&self, value: i64) {
        self.0.set(value);
    }

    pub fn add(&self, n: i64) {
        self.0.inc_by(n);
    }

    pub fn get(&self) -> i64 {
        self.0.get()
    }
}
