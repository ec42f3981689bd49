//! The table in shared memory through which the processes of a job see each other.
//!
//! Time is divided into epochs, and a ring has a cell for each rank in each of the next ones. A process adds
//! its load to the cells from now until its claim ends. The load of a rank is thus a single cell, and nobody
//! has to clean up after a process that dies. Each cell is changed atomically and on its own, so a process
//! may stop between any two. A wrong value is gone when its epoch has passed.

use std::ops::Range;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

const EPOCH_SECONDS: f64 = 0.05;
const RING_EPOCHS: usize = 64;
/// A claim ends before the end of the ring, because others may still be reading the previous epoch.
const CLAIM_EPOCHS_MAX: u64 = RING_EPOCHS as u64 - 2;
/// Loads are stored as integers, so that a withdrawal cancels its claim exactly.
const UNITS_PER_CPU: f64 = 1024.0;

type Epoch = u64;

fn epoch_at(time: f64) -> Epoch {
    // The limit keeps sums of epochs from overflowing.
    ((time / EPOCH_SECONDS) as Epoch).min(Epoch::MAX / 2)
}

fn load_of(units: u32) -> f64 {
    f64::from(units) / UNITS_PER_CPU
}

/// The load that one process has added to one rank. The default is no claim.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Claim {
    rank: usize,
    units: u32,
    /// The first epoch that it does not cover.
    end: Epoch,
}

impl Claim {
    pub(super) fn new(rank: usize, load: f64, now: f64, seconds: f64) -> Self {
        let end = (epoch_at(now + seconds) + 1).min(epoch_at(now) + CLAIM_EPOCHS_MAX);
        Self { rank, units: (load * UNITS_PER_CPU).round() as u32, end }
    }

    fn units_in(self, rank: usize, epoch: Epoch) -> u32 {
        if rank == self.rank && epoch < self.end { self.units } else { 0 }
    }

    fn epochs_from(self, first: Epoch) -> Range<Epoch> {
        first..self.end.min(first + CLAIM_EPOCHS_MAX)
    }
}

/// A cell holds the low half of its epoch's number, and below that the sum of the claims.
fn pack(epoch: Epoch, units: u32) -> u64 {
    epoch << 32 | u64::from(units)
}

fn unpack(cell: u64, epoch: Epoch) -> u32 {
    if (cell >> 32) as u32 == epoch as u32 { cell as u32 } else { 0 }
}

/// The number of CPUs that the job's processes want on each rank, and the number that it has.
#[derive(Clone, Copy, Debug)]
pub struct Loads<'a> {
    cells: &'a [AtomicU64],
    cpus: &'a [u32],
}

impl<'a> Loads<'a> {
    /// Returns the length of the table for this many ranks.
    pub const fn cells(ranks: usize) -> usize {
        ranks * RING_EPOCHS
    }

    /// Takes the table, which starts as zeros, and the CPUs of each rank. Ranks for which the table is too
    /// short are not used.
    pub fn new(cells: &'a [AtomicU64], cpus: &'a [u32]) -> Self {
        Self { cells, cpus: &cpus[..cpus.len().min(cells.len() / RING_EPOCHS)] }
    }

    pub(super) fn ranks(self) -> Range<usize> {
        0..self.cpus.len()
    }

    pub(super) fn cpus(self, rank: usize) -> f64 {
        self.cpus[rank].into()
    }

    /// Returns the load of a rank without the caller's own claim.
    pub(super) fn others(self, rank: usize, own: Claim, now: f64) -> f64 {
        let epoch = epoch_at(now);
        let units = self.cell(rank, epoch).map_or(0, |cell| unpack(cell.load(Relaxed), epoch));
        load_of(units.saturating_sub(own.units_in(rank, epoch)))
    }

    /// Replaces a claim. If the rank is the same, others never see it without either of the two.
    pub(super) fn replace(self, old: Claim, new: Claim, now: f64) {
        let first = epoch_at(now);
        for epoch in new.epochs_from(first) {
            self.change(new.rank, epoch, old.units_in(new.rank, epoch), new.units);
        }
        let rest = if old.rank == new.rank { first.max(new.end) } else { first };
        for epoch in old.epochs_from(rest) {
            self.change(old.rank, epoch, old.units, 0);
        }
    }

    /// Returns the load that is left on the claim's rank. Of several processes that withdraw at once, only
    /// one is told that all the others are still there.
    pub(super) fn withdraw(self, claim: Claim, now: f64) -> f64 {
        let first = epoch_at(now);
        let left = self.change(claim.rank, first, claim.units_in(claim.rank, first), 0);
        for epoch in claim.epochs_from(first + 1) {
            self.change(claim.rank, epoch, claim.units, 0);
        }
        load_of(left)
    }

    /// Adds a claim only if the load that it joins is acceptable. That is tested in every cell, because a
    /// rival's clock may already be in the next epoch.
    pub(super) fn claim_if(self, claim: Claim, now: f64, accepts: impl Fn(f64) -> bool) -> bool {
        for epoch in claim.epochs_from(epoch_at(now)) {
            let add = |cell| {
                let units = unpack(cell, epoch);
                accepts(load_of(units)).then(|| pack(epoch, units.saturating_add(claim.units)))
            };
            let cell = self.cell(claim.rank, epoch);
            if cell.is_none_or(|cell| cell.try_update(Relaxed, Relaxed, add).is_err()) {
                self.withdraw(Claim { end: epoch, ..claim }, now);
                return false;
            }
        }
        true
    }

    /// The cells of an epoch are adjacent, because a review reads all of them.
    fn cell(self, rank: usize, epoch: Epoch) -> Option<&'a AtomicU64> {
        let row = (epoch % RING_EPOCHS as Epoch) as usize;
        self.ranks().contains(&rank).then(|| &self.cells[row * self.cpus.len() + rank])
    }

    /// Returns the new sum. A cell that would keep its sum is not written, so a late withdrawal cannot harm
    /// the epoch that has the cell by then.
    fn change(self, rank: usize, epoch: Epoch, removed: u32, added: u32) -> u32 {
        let Some(cell) = self.cell(rank, epoch) else { return 0 };
        let sum = |cell| unpack(cell, epoch).saturating_sub(removed).saturating_add(added);
        let update = |cell| (sum(cell) != unpack(cell, epoch)).then(|| pack(epoch, sum(cell)));
        let (Ok(before) | Err(before)) = cell.try_update(Relaxed, Relaxed, update);
        sum(before)
    }
}
