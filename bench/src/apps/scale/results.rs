//! The speed-ups and their targets, as tables or as JSON.

use scios::limits::PAGE_BYTES;
use serde::Serialize;

use super::{Platform, Run};
use crate::apps::counters::Counters;
use crate::apps::programs::{BROADCAST, Problem, Target};
use crate::report::table::{Table, number, optional, range};
use crate::report::{Findings, median};

/// The cluster size to which the targets apply.
const TARGET_NODES: usize = 16;
/// The least share of the speed-up on tmpfs, by CPU time. The better model must reach it.
const SHARE_TARGETS: [(&str, Target); 3] = [
    ("jacobi", Target { required: 0.5, goal: 0.85 }),
    ("kmeans", Target { required: 0.5, goal: 0.8 }),
    ("matmul", Target { required: 0.55, goal: 0.85 }),
];
/// The most copies that a node may send in the broadcast, under any model.
const COPIES_TARGET: Target = Target { required: 4.0, goal: 2.0 };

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
    /// The speed-up divided by that on tmpfs.
    share: Option<f64>,
    /// For the broadcast: the most data that one node sent, divided by the size of the data.
    copies: Option<f64>,
    /// Applies to `copies` or `share`, whichever is present.
    target: Option<Target>,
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
            optional(self.share),
            self.target.map(|target| target.required.to_string()).unwrap_or_default(),
            self.target.map(|target| target.goal.to_string()).unwrap_or_default(),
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

    /// Adds a point and computes its ratios. The point of tmpfs must precede those of SciFS.
    pub(super) fn push(&mut self, mut point: Point) {
        if self.program == BROADCAST {
            // Every rank does all the work, so there is no speed-up.
            let most = point.usage.iter().filter_map(|node| node.counters).map(bytes_sent).max();
            point.copies = most.map(|bytes| bytes as f64 / f64::from(self.problem.size));
        } else {
            point.speedup = Some(self.sequential_ms / point.milliseconds);
            let mut peers = self.points.iter().filter(|other| other.nodes == point.nodes);
            let tmpfs = peers.find(|other| other.platform == Platform::Tmpfs.name());
            point.share = tmpfs.map(|tmpfs| tmpfs.milliseconds / point.milliseconds);
        }
        self.points.push(point);
    }

    fn misses_target(&self) -> bool {
        let mut reaches_share = Vec::new();
        for point in &self.points {
            let Some(Target { required, .. }) = point.target else { continue };
            if point.copies.is_some_and(|copies| copies > required) {
                return true;
            }
            reaches_share.extend(point.share.map(|share| share >= required));
        }
        !reaches_share.is_empty() && !reaches_share.contains(&true)
    }
}

#[derive(Debug, Serialize)]
pub(super) struct Results {
    pub(super) measure: Method,
    pub(super) rounds: u32,
    pub(super) programs: Vec<Curve>,
}

impl Results {
    /// Attaches the targets, which hold only for problems of the full size.
    pub(super) fn set_targets(&mut self) {
        for curve in &mut self.programs {
            let share_target = SHARE_TARGETS.iter().find(|(program, _)| *program == curve.program);
            for point in curve.points.iter_mut().filter(|point| point.nodes == TARGET_NODES) {
                if point.copies.is_some() {
                    point.target = Some(COPIES_TARGET);
                } else if point.share.is_some() && self.measure == Method::Cpu {
                    point.target = share_target.map(|(_, target)| *target);
                }
            }
        }
    }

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
            figures.extend(["share", "required", "goal", "busiest", "worker", "daemon"]);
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

    fn misses_targets(&self) -> bool {
        self.programs.iter().any(Curve::misses_target)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE_PAGE: Problem = Problem { size: PAGE_BYTES as u32, steps: 0 };

    fn misses(measure: Method, program: &'static str, points: Vec<Point>) -> bool {
        let mut curve = Curve::new(program, ONE_PAGE, 1000.0);
        for point in points {
            curve.push(point);
        }
        let mut results = Results { measure, rounds: 1, programs: vec![curve] };
        results.set_targets();
        results.misses_targets()
    }

    #[test]
    fn better_model_must_reach_its_share_by_cpu_time_on_sixteen_nodes() {
        let jacobi = |measure, nodes, lazy, strict| {
            let point =
                |(platform, milliseconds)| Point { nodes, platform, milliseconds, ..Point::default() };
            misses(
                measure,
                "jacobi",
                [("tmpfs", 100.0), ("lazy", lazy), ("strict", strict)].map(point).into(),
            )
        };
        assert!(!jacobi(Method::Cpu, 16, 200.0, 900.0));
        assert!(!jacobi(Method::Cpu, 16, 900.0, 200.0));
        assert!(jacobi(Method::Cpu, 16, 201.0, 201.0));
        assert!(!jacobi(Method::Cpu, 8, 900.0, 900.0));
        assert!(!jacobi(Method::Quota, 16, 900.0, 900.0));
    }

    #[test]
    fn no_node_may_send_more_than_four_copies_under_any_model() {
        let point = |platform, most| {
            let node = |pages_sent| {
                let counters = Some(Counters { pages_sent, ..Counters::default() });
                Usage { rank: 0, worker_ms: 1.0, daemon_ms: Some(1.0), counters }
            };
            Point { nodes: 16, platform, usage: vec![node(1), node(most)], ..Point::default() }
        };
        assert!(!misses(Method::Cpu, BROADCAST, vec![point("lazy", 4), point("strict", 4)]));
        assert!(misses(Method::Cpu, BROADCAST, vec![point("lazy", 4), point("strict", 5)]));
    }
}
