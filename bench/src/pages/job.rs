//! The jobs that the benchmark sends to its load generators.

use serde::{Deserialize, Serialize};

/// Odd, so a pass over a power-of-two page count visits each page once. Consecutive accesses are never
/// adjacent, which would trigger readahead.
const STRIDE: usize = 1597;

/// This leaves eight pages in each extent. With more faults, the daemon would soon fetch the whole extent.
const SPARSE_SPACING: usize = 64;

/// A load generator answers each job with a list of times in nanoseconds.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Job {
    /// Applies an operation to pages that have been incremented `increments` times before. A pass over sparse
    /// pages yields the time of each operation, and any other the mean time per byte.
    Pass { operation: Operation, pages: Pages, increments: u64 },
    /// Takes turns with the other side at incrementing a counter, and spins in between. Yields the mean time
    /// of a turn.
    TakeTurns { side: u64, turns: u64 },
    /// Reads and updates the whole file without locks, again and again. Yields the mean time of a step.
    Hogwild { milliseconds: u64 },
    /// Locks and unlocks the file. Yields the time that it took to lock it.
    Lock,
}

/// What a pass does to a page. Every operation that reads verifies that it sees the latest store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Operation {
    /// Stores to every word.
    Fill,
    /// Loads every word.
    Verify,
    /// Loads the first word.
    Load,
    /// Increments the first word with one instruction, and so with one fault.
    Increment,
    /// Increments the first word with a load and then a store.
    Update,
    /// Reads the start of the page with pread(2).
    Read,
    /// Increments the first word by writing the start of the page with pwrite(2).
    Write,
}

impl Operation {
    pub(super) fn increments(self) -> bool {
        matches!(self, Self::Increment | Self::Update | Self::Write)
    }

    pub(super) fn modifies(self) -> bool {
        self == Self::Fill || self.increments()
    }
}

/// The order and the number of the pages of a pass. The number is a power of two.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Pages {
    Sequential(usize),
    Scattered(usize),
    /// Scattered, and so far apart that every access moves only its own page.
    Sparse(usize),
}

impl Pages {
    pub(super) fn numbers(self) -> impl Iterator<Item = usize> {
        let (count, stride, spacing) = match self {
            Self::Sequential(count) => (count, 1, 1),
            Self::Scattered(count) => (count, STRIDE, 1),
            Self::Sparse(count) => (count, STRIDE, SPARSE_SPACING),
        };
        (0..count).map(move |index| index * stride % count * spacing)
    }

    /// Returns the size in pages of a file that contains them.
    pub(super) fn span(self) -> usize {
        match self {
            Self::Sequential(count) | Self::Scattered(count) => count,
            Self::Sparse(count) => count * SPARSE_SPACING,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scattered_order_visits_each_page_once_and_is_never_sequential() {
        for pages in [1, 64, 2048, 65_536] {
            let order: Vec<_> = Pages::Scattered(pages).numbers().collect();
            let mut sorted = order.clone();
            sorted.sort_unstable();
            assert!(sorted.into_iter().eq(0..pages));
            assert!(order.windows(2).all(|pair| pair[1].abs_diff(pair[0]) > 1));
        }
    }
}
