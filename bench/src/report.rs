//! Summarizes measurements as a table or as JSON.

use std::fmt;

use serde::Serialize;

use crate::sweep::Measurement;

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

/// The threshold for `--check`: a maximum for latencies, a minimum for rates.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Bound {
    /// A multiple of the baseline.
    Baseline(f64),
    /// A multiple of the sum of the references.
    References(f64),
    Microseconds(f64),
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
        let mut p99: Vec<f64> = self.p99.iter().map(|nanos| unit.convert(*nanos)).collect();
        let p99 = (!p99.is_empty()).then(|| median(&mut p99));
        (!self.typical.is_empty()).then(|| Summary { median: median(&mut self.convert(unit)), p99 })
    }
}

/// The measurements of one workload in one mode.
#[derive(Debug)]
pub(crate) struct Row {
    workload: String,
    mode: Option<&'static str>,
    unit: Unit,
    bound: Option<Bound>,
    pub(crate) baseline: Series,
    pub(crate) subject: Series,
    /// Additional measurements from the same rounds, such as raw TCP.
    pub(crate) references: Vec<(&'static str, Series)>,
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
    #[serde(rename = "floor")]
    baseline: Option<Summary>,
    scifs: Summary,
    ratio: Option<Ratio>,
    references: Vec<(&'static str, Summary)>,
    target: Option<Target>,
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

#[derive(Clone, Copy, Debug, Serialize)]
struct Target {
    bound: f64,
    reached: bool,
}

impl Row {
    pub(crate) fn new(
        workload: String,
        mode: Option<&'static str>,
        unit: Unit,
        bound: Option<Bound>,
    ) -> Self {
        let (baseline, subject, references) = (Series::default(), Series::default(), Vec::new());
        Self { workload, mode, unit, bound, baseline, subject, references }
    }

    fn line(self) -> Option<Line> {
        let unit = self.unit;
        let (baseline, scifs) = (self.baseline.summary(unit), self.subject.summary(unit)?);
        let references: Vec<_> = self
            .references
            .iter()
            .filter_map(|(name, series)| series.summary(unit).map(|summary| (*name, summary)))
            .collect();
        let target = self.bound.and_then(|bound| target(bound, unit, scifs, baseline, &references));
        let ratio = baseline
            .map(|baseline| ratio(unit, &self.subject, &self.baseline, scifs.median / baseline.median));
        let Self { workload, mode, .. } = self;
        Some(Line { workload, mode, unit: unit.name(), baseline, scifs, ratio, references, target })
    }
}

fn ratio(unit: Unit, subject: &Series, baseline: &Series, median: f64) -> Ratio {
    let pairs = subject.convert(unit).into_iter().zip(baseline.convert(unit));
    let mut ratios: Vec<f64> = pairs.map(|(subject, baseline)| subject / baseline).collect();
    ratios.sort_by(f64::total_cmp);
    let end = |ratio: Option<&f64>| ratio.copied().unwrap_or(f64::NAN);
    Ratio { median, min: end(ratios.first()), max: end(ratios.last()) }
}

fn target(
    bound: Bound,
    unit: Unit,
    scifs: Summary,
    baseline: Option<Summary>,
    references: &[(&str, Summary)],
) -> Option<Target> {
    let bound = match bound {
        Bound::Baseline(factor) => baseline?.median * factor,
        Bound::References(factor) => {
            references.iter().map(|(_, summary)| summary.median).sum::<f64>() * factor
        }
        Bound::Microseconds(max) => unit.convert(max * 1000.0),
    };
    let reached = match unit {
        Unit::Latency | Unit::Nanoseconds | Unit::Milliseconds => scifs.median <= bound,
        Unit::Rate | Unit::Frequency => scifs.median >= bound,
    };
    Some(Target { bound, reached })
}

pub(crate) fn median(values: &mut [f64]) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
}

/// The output of a benchmark, as a table or as JSON.
pub(crate) trait Findings: fmt::Display + Serialize {
    fn is_empty(&self) -> bool;
    fn misses_targets(&self) -> bool;
}

#[derive(Debug, Serialize)]
pub(crate) struct Report {
    title: String,
    rounds: u32,
    lines: Vec<Line>,
}

impl Report {
    pub(crate) fn new(title: String, rounds: u32) -> Self {
        Self { title, rounds, lines: Vec::new() }
    }

    /// Adds a row, unless it has no measurements.
    pub(crate) fn add(&mut self, row: Row) {
        self.lines.extend(row.line());
    }
}

impl Findings for Report {
    fn is_empty(&self) -> bool {
        self.lines.is_empty()
    }

    fn misses_targets(&self) -> bool {
        self.lines.iter().any(|line| line.target.is_some_and(|target| !target.reached))
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:>9.1}", self.median)?;
        match self.p99 {
            Some(p99) => write!(f, " {p99:>9.1}"),
            None => write!(f, " {:>9}", ""),
        }
    }
}

impl fmt::Display for Ratio {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:>7.2} {:>7.2}-{:<7.2}", self.median, self.min, self.max)
    }
}

/// Displays the value, or the given number of spaces if there is none.
struct Blank<T>(Option<T>, usize);

impl<T: fmt::Display> fmt::Display for Blank<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Some(value) => value.fmt(f),
            None => write!(f, "{:width$}", "", width = self.1),
        }
    }
}

const FIGURE_WIDTH: usize = 19;
const RATIO_WIDTH: usize = 23;

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = match self.mode {
            Some(mode) => format!("{} {mode}", self.workload),
            None => self.workload.clone(),
        };
        let (baseline, ratio) = (Blank(self.baseline, FIGURE_WIDTH), Blank(self.ratio, RATIO_WIDTH));
        writeln!(f, "{name:<44} {:>6} {baseline} {} {ratio}", self.unit, self.scifs)?;
        for (name, summary) in &self.references {
            writeln!(f, "  {name:<42} {:>6} {summary}", self.unit)?;
        }
        Ok(())
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}, medians of {} alternating rounds", self.title, self.rounds)?;
        writeln!(
            f,
            "{:<44} {:>6} {:>9} {:>9} {:>9} {:>9} {:>7} {:>15}",
            "", "", "baseline", "p99", "scifs", "p99", "ratio", "ratio range"
        )?;
        self.lines.iter().try_for_each(|line| line.fmt(f))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target_of(unit: Unit, bound: Bound, subject: f64, references: &[f64]) -> Option<bool> {
        let mut row = Row::new("work".into(), None, unit, Some(bound));
        let at = |typical| Measurement { typical, p99: None };
        row.baseline.push(at(1000.0));
        row.subject.push(at(subject));
        for typical in references {
            let mut series = Series::default();
            series.push(at(*typical));
            row.references.push(("reference", series));
        }
        row.line()?.target.map(|target| target.reached)
    }

    #[test]
    fn threshold_is_a_maximum_for_latency_and_a_minimum_for_rates() {
        let max = |nanos| target_of(Unit::Latency, Bound::Baseline(1.3), nanos, &[]);
        assert_eq!((max(1300.0), max(1301.0)), (Some(true), Some(false)));
        let min = |nanos| target_of(Unit::Rate, Bound::Baseline(0.5), nanos, &[]);
        assert_eq!((min(2000.0), min(2001.0)), (Some(true), Some(false)));
    }

    #[test]
    fn threshold_can_be_relative_to_references_or_absolute() {
        let sum = |nanos| target_of(Unit::Latency, Bound::References(1.3), nanos, &[30_000.0, 10_000.0]);
        assert_eq!((sum(52_000.0), sum(52_100.0)), (Some(true), Some(false)));
        let absolute = |nanos| target_of(Unit::Latency, Bound::Microseconds(10.0), nanos, &[]);
        assert_eq!((absolute(10_000.0), absolute(10_001.0)), (Some(true), Some(false)));
    }

    #[test]
    fn row_without_baseline_has_no_ratio_or_relative_threshold() {
        let mut row = Row::new("work".into(), None, Unit::Frequency, Some(Bound::Baseline(1.0)));
        row.subject.push(Measurement { typical: 1000.0, p99: Some(2000.0) });
        let line = row.line().unwrap();
        assert!(line.ratio.is_none() && line.target.is_none());
        assert!(Row::new("work".into(), None, Unit::Frequency, None).line().is_none());
    }
}
