//! Encodes a snapshot in the OpenMetrics text format using `prometheus-client`.
//!
//! Durations are recorded in nanoseconds and exported in seconds, following Prometheus conventions.

use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, NoLabelSet, text};
use prometheus_client::metrics::{MetricType, counter::ConstCounter};

use super::histogram::power_upper_bound;
use super::snapshot::{Family, HistogramSummary, Kind, Snapshot, Value};

const NS_PER_S: f64 = 1e9;

impl Snapshot {
    /// Returns the response body for a Prometheus scrape.
    pub fn prometheus(self) -> String {
        let mut registry = prometheus_client::registry::Registry::default();
        registry.register_collector(Box::new(self));
        let mut body = String::new();
        // Writing to a String cannot fail.
        let _ = text::encode(&mut body, &registry);
        body
    }
}

impl Collector for Snapshot {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        self.families.iter().try_for_each(|family| encode_family(family, &mut encoder))
    }
}

fn encode_family(family: &Family, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let (name, divisor) = match family.name.strip_suffix("_ns") {
        Some(stem) => (format!("{stem}_seconds"), NS_PER_S),
        // The encoder appends `_total` to counter samples itself.
        None => (family.name.strip_suffix("_total").unwrap_or(&family.name).to_owned(), 1.0),
    };
    let kind = match family.kind {
        Kind::Counter => MetricType::Counter,
        Kind::Gauge => MetricType::Gauge,
        Kind::Histogram => MetricType::Histogram,
    };
    // The encoder escapes label values but not help text.
    let help = family.help.replace('\\', r"\\").replace('\n', r"\n").replace('"', "\\\"");
    let mut encoder = encoder.encode_descriptor(&name, &help, None, kind)?;
    for series in &family.series {
        let labels: Vec<_> =
            series.labels.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect();
        let mut encoder = encoder.encode_family(&labels)?;
        match &series.value {
            Value::Counter(value) => ConstCounter::new(*value).encode(encoder)?,
            Value::Gauge(value) if divisor == 1.0 => encoder.encode_gauge(value)?,
            Value::Gauge(value) => encoder.encode_gauge(&(*value as f64 / divisor))?,
            Value::Histogram(summary) => {
                let sum = summary.sum as f64 / divisor;
                let buckets = buckets(summary, divisor);
                encoder.encode_histogram::<NoLabelSet>(sum, summary.count, &buckets, None)?;
            }
        }
    }
    Ok(())
}

/// Returns an upper bound and a count per power of two. The bounds are fixed so that histograms can be
/// aggregated across nodes.
fn buckets(summary: &HistogramSummary, divisor: f64) -> Vec<(f64, u64)> {
    let finite = (0..summary.powers.len() - 1).map(|power| power_upper_bound(power) as f64 / divisor);
    finite.chain([f64::INFINITY]).zip(summary.powers.iter().copied()).collect()
}

#[cfg(test)]
mod tests {
    use crate::metrics::Registry;

    #[test]
    fn encodes_counters_and_gauges_with_escaping() {
        let registry = Registry::new();
        registry.counter("scifs_x_total", "What\nx \\ is.", &[("peer", "a\"b\\c\nd"), ("kind", "k")]).add(3);
        registry.gauge("scifs_x_bytes", "X.", &[]).set(-4096);
        let expected = "# HELP scifs_x_bytes X.\n# TYPE scifs_x_bytes gauge\nscifs_x_bytes -4096\n\
            # HELP scifs_x What\\nx \\\\ is.\n# TYPE scifs_x counter\n\
            scifs_x_total{kind=\"k\",peer=\"a\\\"b\\\\c\\nd\"} 3\n# EOF\n";
        assert_eq!(registry.snapshot().prometheus(), expected);
    }

    #[test]
    fn a_histogram_is_cumulative_and_in_seconds() {
        let registry = Registry::new();
        let histogram = registry.histogram("scifs_fault_ns", "Faults.", &[("mode", "read")]);
        for value in [1, 40, 1_000, 1_000_000, u64::MAX / 4] {
            histogram.record(value);
        }
        let text = registry.snapshot().prometheus();
        let lines: Vec<_> = text.lines().collect();
        assert_eq!(lines[1], "# TYPE scifs_fault_seconds histogram");
        assert!(lines[2].starts_with("scifs_fault_seconds_sum{mode=\"read\"} 4611686018."));
        assert_eq!(lines[3], "scifs_fault_seconds_count{mode=\"read\"} 5");
        assert_eq!(lines[4], "scifs_fault_seconds_bucket{le=\"3.1e-8\",mode=\"read\"} 1");
        assert_eq!(lines[5], "scifs_fault_seconds_bucket{le=\"6.3e-8\",mode=\"read\"} 2");
        assert_eq!(lines[9], "scifs_fault_seconds_bucket{le=\"0.000001023\",mode=\"read\"} 3");
        let counts: Vec<u64> = lines[4..lines.len() - 1]
            .iter()
            .map(|line| line.rsplit_once(' ').unwrap().1.parse().unwrap())
            .collect();
        assert!(counts.is_sorted(), "{counts:?}");
        assert_eq!(lines[lines.len() - 2], "scifs_fault_seconds_bucket{le=\"+Inf\",mode=\"read\"} 5");
    }
}
