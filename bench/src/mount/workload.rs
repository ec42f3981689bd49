//! Workloads of the mount benchmark, with their sizes and baselines.

use clap::ValueEnum;

use crate::baseline::Baseline;
use crate::report::Unit;
use crate::sweep::PAGE_BYTES;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Workload {
    ColdFault,
    DirtyMigration,
    PingPong,
    CleanMigration,
    WriteUpgrade,
    LockAgain,
    LockHandOver,
    ReadSequential,
    MapSequential,
    ReadSmall,
    ReadPage,
    WriteSmall,
    WritePage,
    AppendPage,
}

pub(super) const WORKLOADS: [Workload; 14] = [
    Workload::ColdFault,
    Workload::DirtyMigration,
    Workload::PingPong,
    Workload::CleanMigration,
    Workload::WriteUpgrade,
    Workload::LockAgain,
    Workload::LockHandOver,
    Workload::ReadSequential,
    Workload::MapSequential,
    Workload::ReadSmall,
    Workload::ReadPage,
    Workload::WriteSmall,
    Workload::WritePage,
    Workload::AppendPage,
];

pub(super) const SMALL_BYTES: usize = 64;

/// Pages per migration pass: enough that a page's minimum hold time expires before it is requested again.
/// Only `PingPong` includes the hold time.
const SWEEP_PAGES: usize = 64;

const FAULTS: usize = 2048;
const MIGRATIONS: usize = 4096;
const REQUESTS: usize = 10_000;
const SEQUENTIAL_PAGES: usize = (256 << 20) / PAGE_BYTES;

impl Workload {
    pub(super) fn baseline(self) -> Baseline {
        match self {
            Self::ColdFault
            | Self::DirtyMigration
            | Self::PingPong
            | Self::CleanMigration
            | Self::WriteUpgrade
            | Self::LockHandOver => Baseline::RoundTrip,
            Self::ReadSequential | Self::MapSequential => Baseline::Stream,
            // These stay on one node.
            Self::LockAgain
            | Self::ReadSmall
            | Self::ReadPage
            | Self::WriteSmall
            | Self::WritePage
            | Self::AppendPage => Baseline::Tmpfs,
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::ColdFault => "cold fault, mmap",
            Self::DirtyMigration => "migration of a dirty page",
            Self::PingPong => "ping-pong of one page",
            Self::CleanMigration => "migration of a clean page",
            Self::WriteUpgrade => "write upgrade",
            Self::LockAgain => "lock, again here",
            Self::LockHandOver => "lock, from the other node",
            Self::ReadSequential => "sequential, read(2)",
            Self::MapSequential => "sequential, mmap",
            Self::ReadSmall => "pread of 64 B",
            Self::ReadPage => "pread of 4 KiB",
            Self::WriteSmall => "pwrite of 64 B",
            Self::WritePage => "pwrite of 4 KiB",
            Self::AppendPage => "pwrite of 4 KiB at the end",
        }
    }

    /// Returns the workload's name on the load generator's command line.
    pub(super) fn argument(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    pub(super) fn unit(self) -> Unit {
        match self {
            Self::ReadSequential | Self::MapSequential => Unit::Rate,
            _ => Unit::Latency,
        }
    }

    /// Returns the file size in pages, a power of two for strided workloads.
    pub(super) fn pages(self, effort: u32) -> usize {
        match self {
            Self::ColdFault => percent(FAULTS, effort).next_power_of_two(),
            Self::AppendPage => self.repeats(effort),
            Self::DirtyMigration | Self::CleanMigration | Self::WriteUpgrade => SWEEP_PAGES,
            // Capped to fit the nodes' memory budget.
            Self::ReadSequential | Self::MapSequential => percent(SEQUENTIAL_PAGES, effort.min(100)),
            _ => 1,
        }
    }

    /// Returns the number of timed operations.
    pub(super) fn repeats(self, effort: u32) -> usize {
        match self {
            Self::ColdFault | Self::ReadSequential | Self::MapSequential => self.pages(effort),
            Self::DirtyMigration | Self::PingPong | Self::CleanMigration | Self::WriteUpgrade => {
                percent(MIGRATIONS, effort).next_multiple_of(2 * SWEEP_PAGES)
            }
            Self::AppendPage => percent(MIGRATIONS, effort),
            _ => percent(REQUESTS, effort),
        }
    }
}

fn percent(default: usize, effort: u32) -> usize {
    (default * effort as usize / 100).max(SWEEP_PAGES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workload_sizes_give_complete_passes() {
        for effort in [1, 10, 100, 333, 1000] {
            for workload in WORKLOADS {
                let pages = workload.pages(effort);
                let repeats = workload.repeats(effort);
                assert!(pages > 0 && repeats.is_multiple_of(pages), "{workload:?} {effort}");
                assert!(
                    pages.is_power_of_two()
                        || matches!(workload, Workload::AppendPage)
                        || workload.unit() == Unit::Rate,
                    "{workload:?} {effort}"
                );
            }
        }
    }
}
