//! Summarizes measurements as a table or as JSON.

pub(crate) mod table;

use serde::Serialize;

use self::table::{Table, number, optional, range};
use crate::measurement::Measurement;

/// How a result is displayed. All measurements are taken in nanoseconds, per operation or per byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unit {
    /// Time per operation.
    Latency,
    /// Time per operation, for very short ones.
    Nanoseconds,
    /// Time per operation, for long ones.
    Milliseconds,
    /// Bytes per second.
    Rate,
    /// Operations per second.
    Frequency,
}

impl Unit {
    fn name(self) -> &'static str {
        match self {
            Self::Latency => "µs",
            Self::Nanoseconds => "ns",
            Self::Milliseconds => "ms",
            Self::Rate => "MiB/s",
            Self::Frequency => "1/s",
        }
    }

    fn convert(self, nanos: f64) -> f64 {
        match self {
            Self::Latency => nanos / 1000.0,
            Self::Nanoseconds => nanos,
            Self::Milliseconds => nanos / 1e6,
            Self::Rate => 1e9 / nanos / f64::from(1 << 20),
            Self::Frequency => 1e9 / nanos,
        }
    }
}

/// One measurement per round.
#[derive(Debug, Default)]
pub(crate) struct Series {
    typical: Vec<f64>,
    p99: Vec<f64>,
}

impl Series {
    pub(crate) fn push(&mut self, measured: Measurement) {
        self.typical.push(measured.typical);
        self.p99.extend(measured.p99);
    }

    fn convert(&self, unit: Unit) -> Vec<f64> {
        self.typical.iter().map(|nanos| unit.convert(*nanos)).collect()
    }

    fn summary(&self, unit: Unit) -> Option<Summary> {
        if self.typical.is_empty() {
            return None;
        }
        let mut p99: Vec<f64> = self.p99.iter().map(|nanos| unit.convert(*nanos)).collect();
        let p99 = if p99.is_empty() { None } else { Some(median(&mut p99)) };
        Some(Summary { median: median(&mut self.convert(unit)), p99 })
    }
}

/// The measurements of one workload in one mode.
#[derive(Debug)]
pub(crate) struct Row {
    workload: String,
    mode: Option<&'static str>,
    unit: Unit,
    /// Set if the rows of the report have different baselines.
    pub(crate) baseline_name: Option<&'static str>,
    pub(crate) baseline: Series,
    pub(crate) subject: Series,
}

#[derive(Clone, Copy, Debug, Serialize)]
struct Summary {
    median: f64,
    p99: Option<f64>,
}

#[derive(Debug, Serialize)]
struct Line {
    workload: String,
    mode: Option<&'static str>,
    unit: &'static str,
    #[serde(rename = "floor_name", skip_serializing_if = "Option::is_none")]
    baseline_name: Option<&'static str>,
    #[serde(rename = "floor")]
    baseline: Option<Summary>,
    scifs: Summary,
    ratio: Option<Ratio>,
}

/// The SciFS result divided by the baseline result.
#[derive(Clone, Copy, Debug, Serialize)]
struct Ratio {
    median: f64,
    /// The range of per-round ratios, which indicates noise.
    #[serde(rename = "least")]
    min: f64,
    #[serde(rename = "most")]
    max: f64,
}

impl Row {
    pub(crate) fn new(workload: String, mode: Option<&'static str>, unit: Unit) -> Self {
        Self {
            workload,
            mode,
            unit,
            baseline_name: None,
            baseline: Series::default(),
            subject: Series::default(),
        }
    }

    pub(crate) fn workload(&self) -> &str {
        &self.workload
    }

    fn line(self) -> Option<Line> {
        let unit = self.unit;
        let baseline = self.baseline.summary(unit);
        let scifs = self.subject.summary(unit)?;
        let ratio = baseline
            .map(|baseline| ratio(unit, &self.subject, &self.baseline, scifs.median / baseline.median));
        let Self { workload, mode, baseline_name, .. } = self;
        Some(Line { workload, mode, unit: unit.name(), baseline_name, baseline, scifs, ratio })
    }
}

fn ratio(unit: Unit, subject: &Series, baseline: &Series, median: f64) -> Ratio {
    let pairs = subject.convert(unit).into_iter().zip(baseline.convert(unit));
    let mut ratios: Vec<f64> = pairs.map(|(subject, baseline)| subject / baseline).collect();
    ratios.sort_by(f64::total_cmp);
    let end = |ratio: Option<&f64>| ratio.copied().unwrap_or(f64::NAN);
    Ratio { median, min: end(ratios.first()), max: end(ratios.last()) }
}

pub(crate) fn median(values: &mut [f64]) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
}

/// The output of a benchmark, as tables or as JSON.
pub(crate) trait Findings: Serialize {
    fn tables(&self) -> Vec<Table>;
    fn is_empty(&self) -> bool;

    /// Returns the workloads that have run without yielding a number.
    fn unmeasured(&self) -> &[String] {
        &[]
    }
}

#[derive(Debug, Serialize)]
pub(crate) struct Report {
    title: String,
    rounds: u32,
    lines: Vec<Line>,
    #[serde(skip)]
    unmeasured: Vec<String>,
}

impl Report {
    pub(crate) fn new(title: String, rounds: u32) -> Self {
        Self { title, rounds, lines: Vec::new(), unmeasured: Vec::new() }
    }

    pub(crate) fn add(&mut self, row: Row) {
        let mut values = row.subject.typical.iter().chain(&row.baseline.typical);
        if row.subject.typical.is_empty() || values.any(|nanos| !nanos.is_finite()) {
            self.unmeasured.push(row.workload.clone());
        }
        self.lines.extend(row.line());
    }
}

impl Findings for Report {
    fn tables(&self) -> Vec<Table> {
        let title = format!("{}, medians of {} alternating rounds", self.title, self.rounds);
        let figures = ["", "baseline", "p99", "scifs", "p99", "ratio", "ratio range"];
        let mut table = Table::new(title, &["", ""], &figures);
        for line in &self.lines {
            table.push(line.cells());
        }
        vec![table]
    }

    fn is_empty(&self) -> bool {
        self.lines.is_empty() && self.unmeasured.is_empty()
    }

    fn unmeasured(&self) -> &[String] {
        &self.unmeasured
    }
}

impl Line {
    fn cells(&self) -> Vec<String> {
        let name = match self.mode {
            Some(mode) => format!("{} {mode}", self.workload),
            None => self.workload.clone(),
        };
        vec![
            name,
            self.baseline_name.map(|name| format!("against {name}")).unwrap_or_default(),
            self.unit.into(),
            optional(self.baseline.map(|baseline| baseline.median)),
            optional(self.baseline.and_then(|baseline| baseline.p99)),
            number(self.scifs.median),
            optional(self.scifs.p99),
            optional(self.ratio.map(|ratio| ratio.median)),
            self.ratio.map(|ratio| range(ratio.min, ratio.max)).unwrap_or_default(),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn row_without_baseline_has_no_ratio() {
        let mut row = Row::new("work".into(), None, Unit::Frequency);
        row.subject.push(Measurement { typical: 1000.0, p99: Some(2000.0) });
        let line = row.line().unwrap();
        assert!(line.ratio.is_none());
        assert!(Row::new("work".into(), None, Unit::Frequency).line().is_none());
    }
}
