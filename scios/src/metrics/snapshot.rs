//! A serializable copy of all metrics. Field names are part of `scifs status --json`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Every metric, sorted by name and labels.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Snapshot {
    pub families: Vec<Family>,
}

/// All series that share a metric name.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Family {
    pub name: String,
    pub help: String,
    pub kind: Kind,
    pub series: Vec<Series>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    Counter,
    Gauge,
    Histogram,
}

/// One combination of label values.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Series {
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    pub value: Value,
}

/// JSON does not tell a counter from a gauge, so a gauge that is not negative deserializes as a counter.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Value {
    Counter(u64),
    Gauge(i64),
    Histogram(HistogramSummary),
}

/// Histogram statistics. Quantiles are rounded up, by at most 1/32.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistogramSummary {
    pub count: u64,
    pub sum: u64,
    pub p50: u64,
    pub p90: u64,
    pub p99: u64,
    pub max: u64,
    /// Counts per power of two: entry 0 covers `0..32`, entry 1 covers `32..64`, and so on.
    #[serde(skip)]
    pub(super) powers: Vec<u64>,
}

impl Snapshot {
    /// Returns the value of the series with exactly these labels.
    pub fn value(&self, name: &str, labels: &[(&str, &str)]) -> Option<&Value> {
        let family = self.families.iter().find(|family| family.name == name)?;
        let same = |series: &&Series| {
            series.labels.len() == labels.len()
                && labels.iter().all(|(key, value)| series.labels.get(*key).is_some_and(|v| v == value))
        };
        family.series.iter().find(same).map(|series| &series.value)
    }
}

#[cfg(test)]
mod tests {
    use crate::metrics::Registry;

    #[test]
    fn snapshot_serializes_to_json() {
        let registry = Registry::new();
        registry.counter("scifs_x_total", "X.", &[("peer", "n1")]).add(2);
        registry.histogram("scifs_y_ns", "Y.", &[]).record(9);
        let json = serde_json::to_value(registry.snapshot()).unwrap();
        assert_eq!(
            json["families"],
            serde_json::json!([
                { "name": "scifs_x_total", "help": "X.", "kind": "counter",
                  "series": [{ "labels": { "peer": "n1" }, "value": 2 }] },
                { "name": "scifs_y_ns", "help": "Y.", "kind": "histogram",
                  "series": [{ "value": { "count": 1, "sum": 9, "p50": 9, "p90": 9, "p99": 9, "max": 9 } }] },
            ])
        );
    }
}
