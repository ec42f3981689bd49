//! A lock-free log-linear histogram with a relative error of at most 1/32.
//!
//! The histogram in `prometheus-client` locks a mutex for every observation and provides neither quantiles
//! nor a maximum, which `scifs status --json` reports.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::snapshot::HistogramSummary;

/// Each power of two is split into 2^5 buckets of equal width.
const SUB_BUCKET_BITS: u32 = 5;
const SUB_BUCKETS: usize = 1 << SUB_BUCKET_BITS;

/// Values of 2^40 and above (18 minutes in nanoseconds, or 1 TiB) fall into the last bucket.
const VALUE_BITS: u32 = 40;
const BUCKETS: usize = SUB_BUCKETS * (VALUE_BITS - SUB_BUCKET_BITS + 1) as usize;

/// A distribution of values. The count, sum and maximum are exact.
#[derive(Clone, Debug, Default)]
pub struct Histogram(Arc<Cells>);

#[derive(Debug)]
struct Cells {
    /// The total count is derived from the buckets, which saves an atomic addition per observation.
    buckets: [AtomicU64; BUCKETS],
    sum: AtomicU64,
    max: AtomicU64,
}

impl Default for Cells {
    fn default() -> Self {
        Self {
            buckets: [const { AtomicU64::new(0) }; BUCKETS],
            sum: AtomicU64::new(0),
            max: AtomicU64::new(0),
        }
    }
}

impl Histogram {
    pub fn record(&self, value: u64) {
        let cells = &self.0;
        cells.buckets[bucket_of(value)].fetch_add(1, Ordering::Relaxed);
        cells.sum.fetch_add(value, Ordering::Relaxed);
        // A new maximum is rare, so check before paying for the read-modify-write.
        if value > cells.max.load(Ordering::Relaxed) {
            cells.max.fetch_max(value, Ordering::Relaxed);
        }
    }

    /// Records a duration in nanoseconds, for histograms named `*_ns`.
    pub fn record_duration(&self, duration: Duration) {
        self.record(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX));
    }

    /// Returns the inclusive upper bound and the count of each bucket that is not empty, in ascending order.
    pub fn buckets(&self) -> Vec<(u64, u64)> {
        let counts = self.0.buckets.iter().map(|bucket| bucket.load(Ordering::Relaxed)).enumerate();
        counts.filter(|(_, count)| *count > 0).map(|(at, count)| (bucket_upper_bound(at), count)).collect()
    }

    /// Summarizes the values recorded so far. Concurrent observations may be only partly included.
    pub fn summary(&self) -> HistogramSummary {
        let counts = self.0.buckets.each_ref().map(|bucket| bucket.load(Ordering::Relaxed));
        let sum = self.0.sum.load(Ordering::Relaxed);
        let max = self.0.max.load(Ordering::Relaxed);
        let count: u64 = counts.iter().sum();
        let quantile = |percent: u64| {
            // Nearest-rank method.
            let rank = (u128::from(count) * u128::from(percent)).div_ceil(100);
            let mut seen = 0u128;
            let bucket = counts.iter().position(|&n| {
                seen += u128::from(n);
                seen >= rank && seen > 0
            });
            bucket.map_or(
                0,
                |bucket| if bucket + 1 == BUCKETS { max } else { bucket_upper_bound(bucket).min(max) },
            )
        };
        HistogramSummary {
            count,
            sum,
            p50: quantile(50),
            p90: quantile(90),
            p99: quantile(99),
            max,
            powers: counts.chunks(SUB_BUCKETS).map(|power| power.iter().sum()).collect(),
        }
    }
}

/// Returns the bucket index for `value`, which is always below `BUCKETS`.
///
/// Values below 2^5 have their own bucket. Larger ones are indexed by the position of their most significant
/// bit and the five bits that follow it.
fn bucket_of(value: u64) -> usize {
    if value < SUB_BUCKETS as u64 {
        return value as usize;
    }
    let power = value.ilog2();
    if power >= VALUE_BITS {
        return BUCKETS - 1;
    }
    let step = (value >> (power - SUB_BUCKET_BITS)) as usize % SUB_BUCKETS;
    (power - SUB_BUCKET_BITS + 1) as usize * SUB_BUCKETS + step
}

fn bucket_upper_bound(bucket: usize) -> u64 {
    let group = bucket / SUB_BUCKETS;
    let step = (bucket % SUB_BUCKETS) as u64;
    match group.checked_sub(1) {
        None => step,
        Some(shift) => ((SUB_BUCKETS as u64 + step + 1) << shift) - 1,
    }
}

/// Returns the inclusive upper bound of entry `power` in [`HistogramSummary::powers`].
pub(super) fn power_upper_bound(power: usize) -> u64 {
    bucket_upper_bound((power + 1) * SUB_BUCKETS - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_error_is_at_most_one_thirty_second() {
        let powers = (0..VALUE_BITS).flat_map(|power| {
            let base = 1u64 << power;
            [base - 1, base, base + 1, base + base / 3, base + base / 2, 2 * base - 1]
        });
        for value in powers.chain(0..5000) {
            let bucket = bucket_of(value);
            let highest = bucket_upper_bound(bucket);
            assert!(highest >= value, "{value}");
            assert!((highest - value) as f64 <= value as f64 / 32.0, "{value} reported as {highest}");
            assert!(bucket == 0 || bucket_upper_bound(bucket - 1) < value, "{value}");
        }
        assert_eq!(bucket_of((1 << VALUE_BITS) - 1), BUCKETS - 1);
        assert_eq!(bucket_of(u64::MAX), BUCKETS - 1);
    }

    #[test]
    fn quantiles_agree_with_a_sorted_list() {
        let mut random = crate::testing::Random::new(7);
        for spread in [10, 1_000, 1_000_000, 1 << 39] {
            let histogram = Histogram::default();
            let mut values: Vec<u64> = (0..10_007).map(|_| random.below(spread)).collect();
            for &value in &values {
                histogram.record(value);
            }
            values.sort_unstable();
            let summary = histogram.summary();
            assert_eq!((summary.count, summary.sum), (10_007, values.iter().sum()));
            assert_eq!(summary.max, values[10_006]);
            for (percent, reported) in [(50, summary.p50), (90, summary.p90), (99, summary.p99)] {
                let exact = values[(10_007usize * percent).div_ceil(100) - 1];
                assert!(
                    reported >= exact && reported - exact <= exact / 32 + 1,
                    "p{percent}: {exact} reported as {reported}"
                );
            }
        }
    }

    #[test]
    fn summarizes_empty_and_single_value_histograms() {
        let histogram = Histogram::default();
        let empty = histogram.summary();
        assert_eq!((empty.count, empty.p50, empty.p99, empty.max), (0, 0, 0, 0));
        histogram.record(1_000);
        let one = histogram.summary();
        assert_eq!((one.count, one.sum, one.p50, one.p99, one.max), (1, 1_000, 1_000, 1_000, 1_000));
        histogram.record(u64::MAX);
        assert_eq!(histogram.summary().p99, u64::MAX);
    }

    #[test]
    fn concurrent_observations_are_not_lost() {
        let histogram = Histogram::default();
        std::thread::scope(|scope| {
            for thread in 0..4u64 {
                let histogram = histogram.clone();
                scope.spawn(move || (0..50_000).for_each(|n| histogram.record(n % 700 + thread)));
            }
        });
        let summary = histogram.summary();
        let expected: u64 = (0..4u64).map(|thread| (0..50_000).map(|n| n % 700 + thread).sum::<u64>()).sum();
        assert_eq!((summary.count, summary.sum, summary.max), (200_000, expected, 702));
    }
}
