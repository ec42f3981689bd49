//! The metric registry: creates handles and takes snapshots.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;

use super::snapshot::{Family, Kind, Series, Snapshot, Value};
use super::{Counter, Gauge, Histogram};
use crate::limits::METRIC_SERIES_MAX;

/// Unit suffixes allowed in gauge and histogram names.
const UNITS: [&str; 4] = ["_ns", "_bytes", "_pages", "_count"];

/// The label value of the overflow series, used once a metric has `METRIC_SERIES_MAX` series.
const OTHER: &str = "other";

type Labels = BTreeMap<&'static str, String>;
type Observe = Arc<dyn Fn() -> i64 + Send + Sync>;

/// All metrics of one node. Getting a handle locks and may allocate, so callers should keep their handles.
#[derive(Default)]
pub struct Registry {
    families: Mutex<BTreeMap<&'static str, Registered>>,
}

#[derive(Clone)]
struct Registered {
    help: &'static str,
    kind: Kind,
    series: BTreeMap<Labels, Instrument>,
}

#[derive(Clone)]
enum Instrument {
    Counter(Counter),
    Gauge(Gauge),
    Observed(Observe),
    Histogram(Histogram),
}

impl Registry {
    pub fn new() -> Arc<Self> {
        Arc::new(Self::default())
    }

    /// Returns the counter with this name and these labels, creating it on first use.
    pub fn counter(
        &self,
        name: &'static str,
        help: &'static str,
        labels: &[(&'static str, &str)],
    ) -> Counter {
        let new = || Instrument::Counter(Counter::default());
        match self.instrument(Kind::Counter, name, help, labels, new) {
            Some(Instrument::Counter(counter)) => counter,
            _ => Counter::default(),
        }
    }

    /// Registers an existing counter.
    pub fn register_counter(
        &self,
        name: &'static str,
        help: &'static str,
        labels: &[(&'static str, &str)],
        counter: &Counter,
    ) {
        self.instrument(Kind::Counter, name, help, labels, || Instrument::Counter(counter.clone()));
    }

    pub fn gauge(&self, name: &'static str, help: &'static str, labels: &[(&'static str, &str)]) -> Gauge {
        let new = || Instrument::Gauge(Gauge::default());
        match self.instrument(Kind::Gauge, name, help, labels, new) {
            Some(Instrument::Gauge(gauge)) => gauge,
            _ => Gauge::default(),
        }
    }

    /// Registers a gauge that is computed for each snapshot. `observe` must not block.
    pub fn observed_gauge(
        &self,
        name: &'static str,
        help: &'static str,
        labels: &[(&'static str, &str)],
        observe: impl Fn() -> i64 + Send + Sync + 'static,
    ) {
        let observe: Observe = Arc::new(observe);
        self.instrument(Kind::Gauge, name, help, labels, || Instrument::Observed(observe));
    }

    pub fn histogram(
        &self,
        name: &'static str,
        help: &'static str,
        labels: &[(&'static str, &str)],
    ) -> Histogram {
        let new = || Instrument::Histogram(Histogram::default());
        match self.instrument(Kind::Histogram, name, help, labels, new) {
            Some(Instrument::Histogram(histogram)) => histogram,
            _ => Histogram::default(),
        }
    }

    pub fn snapshot(&self) -> Snapshot {
        // Evaluate gauges outside the lock: a callback may take a lock that another thread holds while
        // registering a metric.
        let registered = self.families.lock().clone();
        let mut families = Vec::new();
        for (name, family) in registered {
            let mut series = Vec::new();
            for (labels, instrument) in family.series {
                let labels = labels.into_iter().map(|(key, value)| (key.into(), value)).collect();
                series.push(Series { labels, value: instrument.value() });
            }
            families.push(Family { name: name.into(), help: family.help.into(), kind: family.kind, series });
        }
        Snapshot { families }
    }

    /// Looks up or creates a series.
    ///
    /// Returns `None` if the name is already registered with another kind. That is a bug, but not worth a
    /// crash: the caller gets a handle that is not exported.
    fn instrument(
        &self,
        kind: Kind,
        name: &'static str,
        help: &'static str,
        labels: &[(&'static str, &str)],
        new: impl FnOnce() -> Instrument,
    ) -> Option<Instrument> {
        debug_assert!(is_valid_name(name, kind), "invalid name for a {kind:?}: {name}");
        let mut families = self.families.lock();
        let family =
            families.entry(name).or_insert_with(|| Registered { help, kind, series: BTreeMap::new() });
        if family.kind != kind {
            tracing::error!(name, registered = ?family.kind, requested = ?kind, "metric kind mismatch");
            return None;
        }
        let mut labels: Labels = labels.iter().map(|&(key, value)| (key, value.to_owned())).collect();
        if family.series.len() >= METRIC_SERIES_MAX && !family.series.contains_key(&labels) {
            for value in labels.values_mut() {
                OTHER.clone_into(value);
            }
        }
        Some(family.series.entry(labels).or_insert_with(new).clone())
    }
}

impl Instrument {
    fn value(&self) -> Value {
        match self {
            Self::Counter(counter) => Value::Counter(counter.get()),
            Self::Gauge(gauge) => Value::Gauge(gauge.get()),
            Self::Observed(observe) => Value::Gauge(observe()),
            Self::Histogram(histogram) => Value::Histogram(histogram.summary()),
        }
    }
}

fn is_valid_name(name: &str, kind: Kind) -> bool {
    let letters = name.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_');
    let unit = match kind {
        Kind::Counter => name.ends_with("_total"),
        Kind::Gauge | Kind::Histogram => UNITS.iter().any(|unit| name.ends_with(unit)),
    };
    letters && unit && name.starts_with("scifs_")
}

impl fmt::Debug for Registry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Registry").field("families", &self.families.lock().len()).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn same_name_and_labels_share_a_counter() {
        let registry = Registry::new();
        let [a, b] = [0, 1].map(|_| registry.counter("scifs_x_total", "X.", &[("peer", "n1")]));
        let other = registry.counter("scifs_x_total", "X.", &[("peer", "n2")]);
        a.increment();
        b.add(2);
        other.add(10);
        let snapshot = registry.snapshot();
        assert_eq!(snapshot.value("scifs_x_total", &[("peer", "n1")]), Some(&Value::Counter(3)));
        assert_eq!(snapshot.value("scifs_x_total", &[("peer", "n2")]), Some(&Value::Counter(10)));
        assert_eq!(snapshot.value("scifs_x_total", &[]), None);
    }

    #[test]
    fn label_values_beyond_the_limit_share_the_overflow_series() {
        let registry = Registry::new();
        let count = |peer: usize| {
            registry.counter("scifs_x_total", "X.", &[("peer", &peer.to_string())]).increment();
        };
        (0..METRIC_SERIES_MAX + 5).for_each(count);
        count(3);
        let snapshot = registry.snapshot();
        assert_eq!(snapshot.families[0].series.len(), METRIC_SERIES_MAX + 1);
        assert_eq!(snapshot.value("scifs_x_total", &[("peer", "other")]), Some(&Value::Counter(5)));
        assert_eq!(snapshot.value("scifs_x_total", &[("peer", "3")]), Some(&Value::Counter(2)));
    }

    #[test]
    fn a_gauge_is_set_added_to_or_observed() {
        let registry = Registry::new();
        let gauge = registry.gauge("scifs_x_bytes", "X.", &[]);
        gauge.set(5);
        gauge.add(-7);
        registry.observed_gauge("scifs_y_bytes", "Y.", &[], || 42);
        let snapshot = registry.snapshot();
        assert_eq!(snapshot.value("scifs_x_bytes", &[]), Some(&Value::Gauge(-2)));
        assert_eq!(snapshot.value("scifs_y_bytes", &[]), Some(&Value::Gauge(42)));
    }

    #[test]
    fn names_must_have_a_prefix_and_a_unit() {
        for (name, kind, valid) in [
            ("scifs_faults_total", Kind::Counter, true),
            ("scifs_fault_ns", Kind::Histogram, true),
            ("scifs_free_bytes", Kind::Gauge, true),
            ("scifs_faults", Kind::Counter, false),
            ("scifs_fault", Kind::Histogram, false),
            ("faults_total", Kind::Counter, false),
            ("scifs_Faults_total", Kind::Counter, false),
        ] {
            assert_eq!(is_valid_name(name, kind), valid, "{name}");
        }
    }
}
