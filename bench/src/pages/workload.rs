//! The workloads. Each is a script of jobs for two processes, one on each node, that share a new file.

use super::job::Operation::{self, Fill, Increment, Load, Read, Update, Verify, Write};
use super::job::{Job, Pages};
use crate::measurement::PAGE_BYTES;
use crate::report::Unit;

pub(super) const READ_MISS: &str = "read miss";

const MISSES: usize = 2048;
/// The pages that move back and forth. They are so many that a page's minimum hold time expires before it is
/// requested again.
const SWEEP: Pages = Pages::Sparse(256);
const SWEEPS: usize = 16;
const TURNS: usize = 1000;
const BULK_PAGES: usize = (256 << 20) / PAGE_BYTES;
const MODEL_PAGES: usize = (1 << 20) / PAGE_BYTES;
const HOGWILD_MILLISECONDS: usize = 3000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Baseline {
    /// The fetch of one page over raw TCP or raw verbs.
    RoundTrip,
    /// A fault that userfaultfd resolves with one request over raw TCP.
    MinimalFetch,
    /// The transfer of as many bytes over one TCP connection.
    Stream,
    /// The same script on tmpfs.
    Tmpfs,
    /// The faster process of the same run. The result is that of the slower one.
    FasterNode,
}

pub(super) struct Workload {
    pub(super) name: &'static str,
    pub(super) unit: Unit,
    pub(super) baseline: Baseline,
    pub(super) script: Script,
}

pub(super) fn all(effort: u32) -> Vec<Workload> {
    use Baseline::{FasterNode, MinimalFetch, RoundTrip, Stream, Tmpfs};
    use Unit::{Frequency, Latency, Rate};
    let scaled = |default: usize| (default * effort as usize).div_ceil(100);
    let sparse = Pages::Sparse(scaled(MISSES).next_power_of_two().max(64));
    let sequential = Pages::Sequential(bulk_pages(effort));
    let scattered = Pages::Scattered(bulk_pages(effort));
    let written = || Script::new(sparse).untimed(0, Write);
    let workload = |name, unit, baseline, script| Workload { name, unit, baseline, script };
    vec![
        workload(READ_MISS, Latency, RoundTrip, remote(sparse, Load)),
        workload("cold page", Latency, MinimalFetch, remote(sparse, Load)),
        workload("load and then store", Latency, RoundTrip, remote(sparse, Update)),
        workload("migration of a dirty page", Latency, RoundTrip, migrations(scaled(SWEEPS))),
        workload("write upgrade", Latency, RoundTrip, upgrades(scaled(SWEEPS))),
        workload("spinning hand-over", Latency, RoundTrip, hand_overs(scaled(TURNS) as u64)),
        workload("fill a new file", Rate, Tmpfs, Script::new(sequential).timed(0, Fill).untimed(1, Verify)),
        // These load one word of each page, because the baseline does not read its payload either.
        workload("cold read in sequence", Rate, Stream, remote(sequential, Load).untimed(1, Verify)),
        workload("cold read in scattered order", Rate, Stream, remote(scattered, Load).untimed(1, Verify)),
        workload("cold write in sequence", Rate, Stream, remote(sequential, Increment).untimed(0, Verify)),
        workload("dense Hogwild", Frequency, FasterNode, hogwild(scaled(HOGWILD_MILLISECONDS) as u64)),
        workload("pread of 1 KiB from a remote page", Latency, Tmpfs, written().timed(1, Read)),
        workload("pread of 1 KiB from a local page", Latency, Tmpfs, written().timed(0, Read)),
        workload(
            "pwrite of 1 KiB to a local page",
            Latency,
            Tmpfs,
            written().timed(0, Write).untimed(1, Read),
        ),
        workload("flock after the other node", Latency, RoundTrip, locks(scaled(TURNS))),
    ]
}

/// Returns the size of the file of the workloads that measure a rate.
pub(super) fn bulk_pages(effort: u32) -> usize {
    (BULK_PAGES * effort as usize / 100).next_power_of_two()
}

/// Times an operation on pages that the other node has filled.
fn remote(pages: Pages, operation: Operation) -> Script {
    Script::new(pages).untimed(0, Fill).timed(1, operation)
}

fn migrations(sweeps: usize) -> Script {
    let mut script = Script::new(SWEEP).untimed(0, Fill);
    for _ in 0..sweeps.div_ceil(2) {
        script = script.timed(1, Increment).timed(0, Increment);
    }
    script
}

/// Times stores to pages of which the other node has a read-only copy.
fn upgrades(sweeps: usize) -> Script {
    let mut script = Script::new(SWEEP).untimed(0, Fill);
    for _ in 0..sweeps {
        script = script.untimed(1, Load).timed(0, Increment);
    }
    script.untimed(1, Load)
}

fn hand_overs(turns: u64) -> Script {
    Script::new(Pages::Sequential(1)).together([0, 1].map(|side| Job::TakeTurns { side, turns }))
}

fn hogwild(milliseconds: u64) -> Script {
    Script::new(Pages::Sequential(MODEL_PAGES)).together([Job::Hogwild { milliseconds }; 2])
}

fn locks(turns: usize) -> Script {
    let mut script = Script::new(Pages::Sequential(1));
    for turn in 0..2 * turns {
        script.push(turn % 2, Job::Lock, true);
    }
    script
}

/// The jobs that the two processes run at the same time.
pub(super) struct Step {
    pub(super) jobs: [Option<Job>; 2],
    pub(super) is_timed: bool,
}

pub(super) struct Script {
    pages: Pages,
    steps: Vec<Step>,
    /// How often the steps increment each page.
    increments: u64,
}

impl Script {
    fn new(pages: Pages) -> Self {
        Self { pages, steps: Vec::new(), increments: 0 }
    }

    fn timed(self, process: usize, operation: Operation) -> Self {
        self.pass(process, operation, true)
    }

    fn untimed(self, process: usize, operation: Operation) -> Self {
        self.pass(process, operation, false)
    }

    fn pass(mut self, process: usize, operation: Operation, is_timed: bool) -> Self {
        // Only the timed access is meant to defeat readahead.
        let pages = match self.pages {
            Pages::Scattered(count) if !is_timed => Pages::Sequential(count),
            pages => pages,
        };
        self.push(process, Job::Pass { operation, pages, increments: self.increments }, is_timed);
        self.increments += u64::from(operation.increments());
        self
    }

    fn together(mut self, jobs: [Job; 2]) -> Self {
        self.steps.push(Step { jobs: jobs.map(Some), is_timed: true });
        self
    }

    fn push(&mut self, process: usize, job: Job, is_timed: bool) {
        let mut jobs = [None; 2];
        jobs[process] = Some(job);
        self.steps.push(Step { jobs, is_timed });
    }

    pub(super) fn steps(&self) -> &[Step] {
        &self.steps
    }

    pub(super) fn file_bytes(&self) -> usize {
        self.pages.span() * PAGE_BYTES
    }

    /// Returns whether a process needs write access. On the FUSE path, even the loads of such a process take
    /// pages away from the other node.
    pub(super) fn writes(&self, process: usize) -> bool {
        self.steps.iter().filter_map(|step| step.jobs[process]).any(|job| match job {
            Job::Pass { operation, .. } => operation.modifies(),
            Job::TakeTurns { .. } | Job::Hogwild { .. } => true,
            Job::Lock => false,
        })
    }

    /// Returns whether the script makes only system calls, which are the same on every access path.
    pub(super) fn ignores_mapping(&self) -> bool {
        let mut jobs = self.steps.iter().flat_map(|step| step.jobs).flatten();
        jobs.all(|job| matches!(job, Job::Lock | Job::Pass { operation: Read | Write, .. }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_effort_gives_complete_passes_and_a_timed_step() {
        for effort in [1, 10, 100, 333, 1000] {
            for Workload { name, script, .. } in all(effort) {
                assert!(script.pages.span().is_power_of_two(), "{name} {effort}");
                assert!(script.steps.iter().any(|step| step.is_timed), "{name} {effort}");
            }
        }
    }
}
