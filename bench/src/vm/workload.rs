//! Workloads of the fast-path benchmark: the jobs that each process runs, and which of them are timed.

use super::job::{Job, Operation};
use crate::fabric::FabricName;
use crate::report::{Bound, Unit};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Workload {
    ReadMiss,
    Migration,
    WriteUpgrade,
    LocalFault,
    Sequential,
    /// Sequential stores to pages that the other node has written.
    SequentialWrite,
    /// Sequential stores to pages that both nodes have read.
    SequentialUpgrade,
    /// Read misses from this many threads on one node.
    Threads(usize),
    /// Read misses on this many nodes, each loading the next node's pages.
    Nodes(usize),
    /// Total CPU time of all processes per fault of `Threads(1)`.
    CpuTime,
}

pub(super) const WORKLOADS: [Workload; 13] = [
    Workload::ReadMiss,
    Workload::Migration,
    Workload::WriteUpgrade,
    Workload::LocalFault,
    Workload::Sequential,
    Workload::SequentialWrite,
    Workload::SequentialUpgrade,
    Workload::Threads(1),
    Workload::Threads(2),
    Workload::Threads(4),
    Workload::Nodes(2),
    Workload::Nodes(3),
    Workload::CpuTime,
];

/// `--check` threshold for miss latency, relative to the baseline.
const MAX_MISS_RATIO: f64 = 1.3;
/// `--check` threshold for a fault on a local page.
const MAX_LOCAL_US: f64 = 10.0;
/// `--check` threshold for sequential throughput, relative to raw TCP.
const MIN_SEQUENTIAL_RATIO: f64 = 0.5;

/// Pages per migration pass: enough that a page's minimum hold time expires before it is requested again.
const SWEEP_PAGES: usize = 256;
const MISSES: usize = 2048;
const MIGRATIONS: usize = 4096;
/// Enough misses to measure CPU time, which /proc reports in 10 ms ticks.
const MANY_MISSES: usize = 16_384;
const SEQUENTIAL_PAGES: usize = 32_768;

impl Workload {
    pub(super) fn name(self) -> String {
        match self {
            Self::ReadMiss => "read miss of 4 KiB".into(),
            Self::Migration => "exclusive migration".into(),
            Self::WriteUpgrade => "write upgrade, a reader elsewhere".into(),
            Self::LocalFault => "page of another process here, mean".into(),
            Self::Sequential => "sequential fetch".into(),
            Self::SequentialWrite => "writing in order what another wrote".into(),
            Self::SequentialUpgrade => "writing in order what others read".into(),
            Self::Threads(threads) => format!("faults/s, threads={threads}"),
            Self::Nodes(nodes) => format!("faults/s, nodes={nodes}"),
            Self::CpuTime => "processor time of a read miss".into(),
        }
    }

    pub(super) fn unit(self) -> Unit {
        match self {
            Self::Sequential | Self::SequentialWrite | Self::SequentialUpgrade => Unit::Rate,
            Self::Threads(_) | Self::Nodes(_) => Unit::Frequency,
            _ => Unit::Latency,
        }
    }

    pub(super) fn bound(self, fabric: FabricName) -> Option<Bound> {
        match self {
            Self::ReadMiss if fabric == FabricName::Rdma => Some(Bound::References(MAX_MISS_RATIO)),
            Self::ReadMiss | Self::Migration => Some(Bound::Baseline(MAX_MISS_RATIO)),
            Self::LocalFault => Some(Bound::Microseconds(MAX_LOCAL_US)),
            Self::Sequential => Some(Bound::References(MIN_SEQUENTIAL_RATIO)),
            _ => None,
        }
    }

    /// Returns the file size in pages. Each range visited in strided order is a power of two.
    pub(super) fn pages(self, effort: u32) -> usize {
        match self {
            Self::ReadMiss | Self::LocalFault => percent(MISSES, effort).next_power_of_two(),
            Self::Migration | Self::WriteUpgrade => SWEEP_PAGES,
            // Capped to fit the nodes' memory budget.
            Self::Sequential => percent(SEQUENTIAL_PAGES, effort.min(100)),
            Self::SequentialWrite | Self::SequentialUpgrade => percent(SEQUENTIAL_PAGES / 4, effort.min(100)),
            Self::Threads(_) | Self::CpuTime => percent(MANY_MISSES, effort.min(100)).next_power_of_two(),
            Self::Nodes(nodes) => nodes * percent(MANY_MISSES / 4, effort.min(400)).next_power_of_two(),
        }
    }

    /// Returns the node index of each process.
    pub(super) fn placement(self) -> Vec<usize> {
        match self {
            Self::LocalFault => vec![0, 0],
            Self::Nodes(nodes) => (0..nodes).collect(),
            _ => vec![0, 1],
        }
    }

    /// Returns whether the baseline, which supports only two nodes over TCP, can run this workload.
    pub(super) fn has_baseline(self, fabric: FabricName) -> bool {
        fabric == FabricName::Tcp && !matches!(self, Self::Nodes(nodes) if nodes > 2)
    }

    /// Returns the untimed jobs that place each page on its initial owner.
    pub(super) fn preparation(self, effort: u32) -> Vec<(usize, Job)> {
        match self {
            Self::Nodes(nodes) => self.partitions(nodes, Operation::Write, effort),
            _ => vec![(0, Job::new(Operation::Write, 0, 0..self.pages(effort)))],
        }
    }

    /// Returns the steps. Each has concurrent `(process, job)` pairs and a flag for whether it is timed.
    pub(super) fn steps(self, effort: u32) -> Vec<(Vec<(usize, Job)>, bool)> {
        let all = 0..self.pages(effort);
        let load = |stores| Job::new(Operation::Load, stores, all.clone());
        let store = |stores| Job::new(Operation::Store, stores, all.clone());
        let sweeps = 0..percent(MIGRATIONS, effort).div_ceil(SWEEP_PAGES) as u64;
        match self {
            Self::ReadMiss | Self::LocalFault | Self::CpuTime => vec![(vec![(1, load(0))], true)],
            Self::Migration => {
                let pass = |stores: u64| (vec![((stores as usize + 1) % 2, store(stores))], true);
                sweeps.map(pass).collect()
            }
            Self::WriteUpgrade => {
                let pass = |stores| [(vec![(1, load(stores))], false), (vec![(0, store(stores))], true)];
                sweeps.flat_map(pass).collect()
            }
            Self::Sequential => vec![(vec![(1, Job::new(Operation::Fetch, 0, all.clone()))], true)],
            Self::SequentialWrite => vec![(vec![(1, Job::new(Operation::Fill, 0, all.clone()))], true)],
            Self::SequentialUpgrade => vec![
                (vec![(1, Job::new(Operation::Fetch, 0, all.clone()))], false),
                (vec![(1, Job::new(Operation::Fill, 0, all.clone()))], true),
            ],
            Self::Threads(threads) => vec![(vec![(1, load(0).with_threads(threads))], true)],
            Self::Nodes(nodes) => vec![(self.partitions(nodes, Operation::Load, effort), true)],
        }
    }

    /// Builds one job per node, which writes the node's own partition or loads the next node's.
    fn partitions(self, nodes: usize, operation: Operation, effort: u32) -> Vec<(usize, Job)> {
        let partition = self.pages(effort) / nodes;
        let of = |node: usize| node * partition..(node + 1) * partition;
        let owner = |node: usize| if operation == Operation::Write { node } else { (node + 1) % nodes };
        (0..nodes).map(|node| (node, Job::new(operation, 0, of(owner(node))))).collect()
    }
}

fn percent(default: usize, effort: u32) -> usize {
    (default * effort as usize / 100).max(64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jobs_expect_the_values_left_by_earlier_jobs() {
        for effort in [1, 100, 1000] {
            for workload in WORKLOADS {
                let mut seen = vec![None; workload.pages(effort)];
                let steps = workload.steps(effort).into_iter().flat_map(|(jobs, _)| jobs);
                for (index, job) in workload.preparation(effort).into_iter().chain(steps) {
                    assert!(index < workload.placement().len());
                    for stores in &mut seen[job.pages()] {
                        match job.operation {
                            Operation::Write | Operation::Fill => *stores = Some(0),
                            Operation::Store => *stores = stores.map(|stores: u64| stores + 1),
                            Operation::Load | Operation::Fetch => {}
                        }
                        let now = job.stores + u64::from(job.operation == Operation::Store);
                        assert_eq!(*stores, Some(now), "{workload:?} {effort}");
                    }
                }
            }
        }
    }
}
