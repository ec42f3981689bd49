//! Workloads of the fast-path benchmark: the jobs that each process runs, and which of them are timed.

use super::job::{Job, Operation};
use crate::baseline::Baseline;
use crate::fabric::FabricName;
use crate::report::Unit;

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

/// Pages per migration pass: enough that a page's minimum hold time expires before it is requested again.
const SWEEP_PAGES: usize = 256;
const MISSES: usize = 2048;
const MIGRATIONS: usize = 4096;
/// Enough misses to measure CPU time, which /proc reports in 10 ms ticks.
const MANY_MISSES: usize = 16_384;
const SEQUENTIAL_PAGES: usize = 32_768;

/// A job and the index of the process that runs it.
pub(super) struct Assignment {
    pub(super) process: usize,
    pub(super) job: Job,
}

/// Jobs that run concurrently.
pub(super) struct Step {
    pub(super) assignments: Vec<Assignment>,
    pub(super) is_timed: bool,
}

impl Step {
    fn timed(process: usize, job: Job) -> Self {
        Self { assignments: vec![Assignment { process, job }], is_timed: true }
    }

    fn untimed(process: usize, job: Job) -> Self {
        Self { assignments: vec![Assignment { process, job }], is_timed: false }
    }
}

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

    /// Returns whether every access must move one page, which readahead would prevent in a dense file.
    pub(super) fn times_single_pages(self) -> bool {
        !matches!(self, Self::LocalFault | Self::Sequential | Self::SequentialWrite | Self::SequentialUpgrade)
    }

    pub(super) fn unit(self) -> Unit {
        match self {
            Self::Sequential | Self::SequentialWrite | Self::SequentialUpgrade => Unit::Rate,
            Self::Threads(_) | Self::Nodes(_) => Unit::Frequency,
            _ => Unit::Latency,
        }
    }

    pub(super) fn baseline(self, fabric: FabricName) -> Baseline {
        match self {
            Self::ReadMiss if fabric == FabricName::Rdma => Baseline::RdmaRead,
            Self::ReadMiss | Self::Migration | Self::WriteUpgrade | Self::Threads(_) | Self::Nodes(_) => {
                Baseline::RoundTrip
            }
            Self::Sequential | Self::SequentialWrite => Baseline::Stream,
            // The first two transfer no pages, and the raw transports do not report their CPU time.
            Self::LocalFault | Self::SequentialUpgrade | Self::CpuTime => Baseline::Tmpfs,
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

    /// Returns the size of the cluster.
    pub(super) fn nodes(self) -> usize {
        match self {
            Self::Nodes(nodes) => nodes,
            _ => 2,
        }
    }

    /// Returns the untimed jobs that place each page on its initial owner.
    pub(super) fn preparation(self, effort: u32) -> Vec<Assignment> {
        match self {
            Self::Nodes(nodes) => self.partitions(nodes, Operation::Write, effort),
            _ => vec![Assignment { process: 0, job: Job::new(Operation::Write, 0, 0..self.pages(effort)) }],
        }
    }

    pub(super) fn steps(self, effort: u32) -> Vec<Step> {
        let job = |operation, stores| Job::new(operation, stores, 0..self.pages(effort));
        let sweeps = 0..percent(MIGRATIONS, effort).div_ceil(SWEEP_PAGES) as u64;
        match self {
            Self::ReadMiss | Self::LocalFault | Self::CpuTime => {
                vec![Step::timed(1, job(Operation::Load, 0))]
            }
            Self::Migration => {
                let pass =
                    |stores: u64| Step::timed((stores as usize + 1) % 2, job(Operation::Store, stores));
                sweeps.map(pass).collect()
            }
            Self::WriteUpgrade => {
                let mut steps = Vec::new();
                for stores in sweeps {
                    steps.push(Step::untimed(1, job(Operation::Load, stores)));
                    steps.push(Step::timed(0, job(Operation::Store, stores)));
                }
                steps
            }
            Self::Sequential => vec![Step::timed(1, job(Operation::Fetch, 0))],
            Self::SequentialWrite => vec![Step::timed(1, job(Operation::Fill, 0))],
            Self::SequentialUpgrade => {
                vec![Step::untimed(1, job(Operation::Fetch, 0)), Step::timed(1, job(Operation::Fill, 0))]
            }
            Self::Threads(threads) => vec![Step::timed(1, job(Operation::Load, 0).with_threads(threads))],
            Self::Nodes(nodes) => {
                vec![Step { assignments: self.partitions(nodes, Operation::Load, effort), is_timed: true }]
            }
        }
    }

    /// Builds one job per node, which writes the node's own partition or loads the next node's.
    fn partitions(self, nodes: usize, operation: Operation, effort: u32) -> Vec<Assignment> {
        let size = self.pages(effort) / nodes;
        let mut assignments = Vec::new();
        for process in 0..nodes {
            let owner = if operation == Operation::Write { process } else { (process + 1) % nodes };
            let job = Job::new(operation, 0, owner * size..(owner + 1) * size);
            assignments.push(Assignment { process, job });
        }
        assignments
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
                let steps = workload.steps(effort).into_iter().flat_map(|step| step.assignments);
                for Assignment { process, job } in workload.preparation(effort).into_iter().chain(steps) {
                    assert!(process < workload.placement().len());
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
