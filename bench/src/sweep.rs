//! Timed passes over the pages of a mapping. Every access verifies that it sees the latest store.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use serde::{Deserialize, Serialize};

pub(crate) const PAGE_BYTES: usize = 4096;
pub(crate) const WORD_BYTES: usize = size_of::<u64>();
pub(crate) const WORDS: usize = PAGE_BYTES / WORD_BYTES;

/// Odd, so a pass over a power-of-two page count visits each page once. Consecutive accesses are never
/// adjacent, which would trigger readahead.
const STRIDE: usize = 1597;

/// Nanoseconds per operation, or per byte for throughput workloads.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Measurement {
    pub(crate) typical: f64,
    pub(crate) p99: Option<f64>,
}

#[derive(Debug, thiserror::Error)]
#[error("page {page} contains {found}, expected {expected}")]
pub(crate) struct Mismatch {
    page: usize,
    found: u64,
    expected: u64,
}

/// A mapped file, viewed as 64-bit words.
pub(crate) trait Words {
    /// Returns word `index` of `page`. Panics if it is out of bounds.
    fn word(&self, page: usize, index: usize) -> &AtomicU64;

    /// Loads the first word of a page.
    fn load(&self, page: usize) -> u64 {
        self.word(page, 0).load(Ordering::Relaxed)
    }

    /// Swaps the first word of a page, so a single fault both stores and yields the old value to verify.
    fn swap(&self, page: usize, value: u64) -> u64 {
        self.word(page, 0).swap(value, Ordering::Relaxed)
    }

    /// Reads a whole page. Returns its first word and the sum of all words.
    fn read(&self, page: usize) -> (u64, u64) {
        let word = |index| self.word(page, index).load(Ordering::Relaxed);
        (word(0), (0..WORDS).fold(0, |sum: u64, index| sum.wrapping_add(word(index))))
    }
}

/// Returns the expected first word of a page after `stores` increments.
pub(crate) fn expected(page: usize, stores: u64) -> u64 {
    page as u64 + 1 + stores
}

pub(crate) fn check(page: usize, found: u64, expected: u64) -> Result<(), Mismatch> {
    if found == expected { Ok(()) } else { Err(Mismatch { page, found, expected }) }
}

pub(crate) fn strided(pages: usize) -> impl Iterator<Item = usize> {
    (0..pages).map(move |index| index * STRIDE % pages)
}

pub(crate) fn load_all(
    words: &impl Words,
    pages: impl Iterator<Item = usize>,
    stores: u64,
    times: &mut Samples,
) -> Result<(), Mismatch> {
    for page in pages {
        let found = times.time(|| words.load(page));
        check(page, found, expected(page, stores))?;
    }
    Ok(())
}

/// Increments the first word of each page, which must have been incremented `stores` times before.
pub(crate) fn store_all(
    words: &impl Words,
    pages: impl Iterator<Item = usize>,
    stores: u64,
    times: &mut Samples,
) -> Result<(), Mismatch> {
    for page in pages {
        let expected = expected(page, stores);
        let found = times.time(|| words.swap(page, expected + 1));
        check(page, found, expected)?;
    }
    Ok(())
}

/// Reads every byte of each page, without timing individual accesses.
pub(crate) fn read_all(
    words: &impl Words,
    pages: impl Iterator<Item = usize>,
    stores: u64,
) -> Result<(), Mismatch> {
    for page in pages {
        let (found, sum) = words.read(page);
        std::hint::black_box(sum);
        check(page, found, expected(page, stores))?;
    }
    Ok(())
}

/// Per-operation latency samples.
#[derive(Default)]
pub(crate) struct Samples {
    pub(crate) nanos: Vec<f64>,
}

impl Samples {
    pub(crate) fn new(repeats: usize) -> Self {
        Self { nanos: Vec::with_capacity(repeats) }
    }

    pub(crate) fn time<T>(&mut self, operation: impl FnOnce() -> T) -> T {
        let started = Instant::now();
        let result = operation();
        self.nanos.push(started.elapsed().as_nanos() as f64);
        result
    }

    pub(crate) fn measured(mut self) -> Measurement {
        self.nanos.sort_by(f64::total_cmp);
        let at = |percent: usize| self.nanos.get(self.nanos.len() * percent / 100).copied();
        Measurement { typical: at(50).unwrap_or(f64::NAN), p99: at(99) }
    }
}

/// Returns the time per byte for `pages` pages transferred since `started`.
pub(crate) fn per_byte(started: Instant, pages: usize) -> Measurement {
    Measurement { typical: started.elapsed().as_nanos() as f64 / (pages * PAGE_BYTES) as f64, p99: None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strided_order_visits_each_page_once_and_is_never_sequential() {
        for pages in [1, 64, 2048, 65_536] {
            let order: Vec<_> = strided(pages).collect();
            let mut sorted = order.clone();
            sorted.sort_unstable();
            assert!(sorted.into_iter().eq(0..pages));
            assert!(order.windows(2).all(|pair| pair[1].abs_diff(pair[0]) > 1));
        }
    }
}
