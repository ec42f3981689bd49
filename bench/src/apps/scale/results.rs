//! The speed-ups, as tables or as JSON.

use scios::limits::PAGE_BYTES;
use serde::Serialize;

use super::Run;
use crate::apps::programs::{BROADCAST, Problem};
use crate::counters::Counters;
use crate::report::table::{Table, number, optional, range};
use crate::report::{Findings, median};

/// What the times are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Method {
    Cpu,
    Quota,
    Machines,
}

/// What one node used during the computation. On tmpfs it has only a worker.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Usage {
    pub(super) rank: usize,
    pub(super) worker_ms: f64,
    pub(super) daemon_ms: Option<f64>,
    pub(super) counters: Option<Counters>,
}

impl Usage {
    pub(super) fn cpu_ms(&self) -> f64 {
        self.worker_ms + self.daemon_ms.unwrap_or(0.0)
    }
}

/// One program on one platform and one number of nodes. The details are from the round with the median time.
#[derive(Debug, Default, Serialize)]
pub(super) struct Point {
    nodes: usize,
    platform: &'static str,
    milliseconds: f64,
    /// The shortest and longest time of a round.
    range: Option<(f64, f64)>,
    speedup: Option<f64>,
    /// The worker's share of the CPU time of the busiest node.
    efficiency: Option<f64>,
    /// For the broadcast: the most data that one node sent, divided by the size of the data.
    copies: Option<f64>,
    busiest: Option<Usage>,
    /// The median over the nodes.
    typical_daemon_ms: Option<f64>,
    usage: Vec<Usage>,
}

impl Point {
    pub(super) fn new(nodes: usize, platform: &'static str, mut runs: Vec<Run>) -> Self {
        runs.sort_by(|a, b| a.milliseconds.total_cmp(&b.milliseconds));
        let range = (runs.len() > 1).then(|| (runs[0].milliseconds, runs[runs.len() - 1].milliseconds));
        let Run { milliseconds, usage, .. } = runs.swap_remove(runs.len() / 2);
        let busiest = usage.iter().copied().max_by(|a, b| a.cpu_ms().total_cmp(&b.cpu_ms()));
        let mut daemons: Vec<_> = usage.iter().filter_map(|node| node.daemon_ms).collect();
        let typical_daemon_ms = (!daemons.is_empty()).then(|| median(&mut daemons));
        Self { nodes, platform, milliseconds, range, busiest, typical_daemon_ms, usage, ..Self::default() }
    }

    fn cells(&self, method: Method) -> Vec<String> {
        let mut cells = vec![
            self.nodes.to_string(),
            self.platform.into(),
            number(self.milliseconds),
            self.range.map(|(min, max)| range(min, max)).unwrap_or_default(),
            optional(self.speedup.or(self.copies)),
        ];
        if method == Method::Machines {
            return cells;
        }
        let counters = self.busiest.and_then(|node| node.counters);
        cells.extend([
            optional(self.efficiency),
            self.busiest.map(|node| node.rank.to_string()).unwrap_or_default(),
            optional(self.busiest.map(|node| node.worker_ms)),
            optional(self.busiest.and_then(|node| node.daemon_ms)),
            counters.map(|counters| counters.messages.to_string()).unwrap_or_default(),
            optional(counters.map(|counters| mebibytes(counters.bytes))),
            optional(counters.map(|counters| mebibytes(bytes_sent(counters)))),
            optional(self.typical_daemon_ms),
        ]);
        cells
    }
}

fn bytes_sent(counters: Counters) -> u64 {
    counters.pages_sent * PAGE_BYTES as u64
}

fn mebibytes(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

/// One program on all platforms and numbers of nodes.
#[derive(Debug, Serialize)]
pub(super) struct Curve {
    program: &'static str,
    #[serde(flatten)]
    pub(super) problem: Problem,
    /// One process on tmpfs, by the same measure.
    sequential_ms: f64,
    points: Vec<Point>,
}

impl Curve {
    pub(super) fn new(program: &'static str, problem: Problem, sequential_ms: f64) -> Self {
        Self { program, problem, sequential_ms, points: Vec::new() }
    }

    /// Adds a point and computes its ratios.
    pub(super) fn push(&mut self, mut point: Point) {
        if self.program == BROADCAST {
            // Every rank does all the work, so there is no speed-up.
            let most = point.usage.iter().filter_map(|node| node.counters).map(bytes_sent).max();
            point.copies = most.map(|bytes| bytes as f64 / f64::from(self.problem.size));
        } else {
            point.speedup = Some(self.sequential_ms / point.milliseconds);
            point.efficiency = point.busiest.map(|node| node.worker_ms / node.cpu_ms());
        }
        self.points.push(point);
    }
}

#[derive(Debug, Serialize)]
pub(super) struct Results {
    pub(super) measure: Method,
    pub(super) rounds: u32,
    pub(super) programs: Vec<Curve>,
}

impl Results {
    fn table(&self, curve: &Curve) -> Table {
        let measure = match self.measure {
            Method::Cpu => "emulated, CPU time of the busiest node",
            Method::Quota => "emulated, wall time with a tenth of a CPU per node",
            Method::Machines => "wall time",
        };
        let title = format!(
            "{} {}: {measure}, medians of {} rounds; one process takes {} ms",
            curve.program,
            curve.problem,
            self.rounds,
            number(curve.sequential_ms)
        );
        let mut figures = vec!["ms", "range", if curve.program == BROADCAST { "copies" } else { "speed-up" }];
        if self.measure != Method::Machines {
            figures.extend(["efficiency", "busiest", "worker", "daemon"]);
            figures.extend(["messages", "MiB in", "MiB out", "typical daemon"]);
        }
        let mut table = Table::new(title, &["nodes", ""], &figures);
        for point in &curve.points {
            table.push(point.cells(self.measure));
        }
        table
    }
}

impl Findings for Results {
    fn tables(&self) -> Vec<Table> {
        self.programs.iter().map(|curve| self.table(curve)).collect()
    }

    fn is_empty(&self) -> bool {
        self.programs.is_empty()
    }
}
