//! Counts the races that the workers have reached. A run without them would pass on a broken daemon too.

use std::fs::File;
use std::path::Path;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::{array, fmt, io};

use crate::shared::mapped::{Access, Mapped};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    Append,
    Truncation,
    Store,
    /// stat(2), fstat(2), lseek(2) or access(2).
    Query,
    /// chmod(2) or futimens(3). The reply also has the size.
    Setattr,
    /// link(2) or unlink(2).
    Link,
}

const OPERATIONS: usize = Operation::Link as usize + 1;

/// An operation was running when one of another process returned, so its reply may have been outdated before
/// the kernel applied it.
#[derive(Clone, Copy, Debug)]
pub struct Race {
    running: Operation,
    returned: Operation,
}

impl fmt::Display for Race {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}/{:?}", self.running, self.returned)
    }
}

const RACES: [Race; 7] = {
    use Operation::{Append, Link, Query, Setattr, Store, Truncation};
    [
        Race { running: Append, returned: Append },
        Race { running: Store, returned: Append },
        Race { running: Query, returned: Append },
        Race { running: Setattr, returned: Append },
        Race { running: Query, returned: Truncation },
        Race { running: Query, returned: Setattr },
        Race { running: Link, returned: Link },
    ]
};

/// How often each race has occurred.
#[derive(Clone, Copy, Debug, Default)]
pub struct RaceCounts([u64; RACES.len()]);

impl RaceCounts {
    /// Returns the rarest race, unless each has occurred `wanted` times.
    pub fn lacking(&self, wanted: u64) -> Option<Race> {
        let lacking = RACES.into_iter().zip(self.0).filter(|(_, count)| *count < wanted);
        lacking.min_by_key(|(_, count)| *count).map(|(race, _)| race)
    }

    pub fn add(&mut self, other: Self) {
        for (own, other) in self.0.iter_mut().zip(other.0) {
            *own += other;
        }
    }
}

impl fmt::Display for RaceCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let describe = |(race, count): (&Race, u64)| format!("{count} {race}");
        f.write_str(&RACES.iter().zip(self.0).map(describe).collect::<Vec<_>>().join(", "))
    }
}

/// Local memory that all workers of a round share. It has a counter of returns for each operation, followed
/// by a counter for each race.
pub(super) struct RaceDetector(Mapped);

impl RaceDetector {
    pub(super) fn open(directory: &Path) -> io::Result<Self> {
        let bytes = (OPERATIONS + RACES.len()) * size_of::<u64>();
        let path = directory.join("races");
        let file = File::options().read(true).write(true).create(true).truncate(false).open(path)?;
        file.set_len(bytes as u64)?;
        Ok(Self(Mapped::shared(file, bytes, Access::ReadWrite)?))
    }

    /// Runs an operation, and counts the races in which it was the running one.
    pub(super) fn watch<T>(&self, operation: Operation, run: impl FnOnce() -> T) -> T {
        let before = RACES.map(|race| self.returns(race.returned).load(SeqCst));
        let result = run();
        for (index, race) in RACES.iter().enumerate() {
            if race.running == operation && self.returns(race.returned).load(SeqCst) > before[index] {
                self.counter(OPERATIONS + index).fetch_add(1, SeqCst);
            }
        }
        self.returns(operation).fetch_add(1, SeqCst);
        result
    }

    pub(super) fn counts(&self) -> RaceCounts {
        RaceCounts(array::from_fn(|index| self.counter(OPERATIONS + index).load(SeqCst)))
    }

    fn returns(&self, operation: Operation) -> &AtomicU64 {
        self.counter(operation as usize)
    }

    fn counter(&self, index: usize) -> &AtomicU64 {
        self.0.word(index * size_of::<u64>())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_operation_that_returns_during_another_is_a_race() {
        let directory = tempfile::tempdir().unwrap();
        let [first, second] = [(); 2].map(|()| RaceDetector::open(directory.path()).unwrap());
        first.watch(Operation::Append, || ());
        second.watch(Operation::Append, || ());
        assert_eq!(first.counts().0, [0; RACES.len()]);
        first.watch(Operation::Store, || second.watch(Operation::Append, || ()));
        assert_eq!(second.counts().0, [0, 1, 0, 0, 0, 0, 0]);
    }
}
