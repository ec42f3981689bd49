//! The clocks of rank 0, as each rank knows them.
//!
//! Every message from rank 0 has its readings. They are in the past when they arrive, so the estimate of
//! another rank lags. A thread's time therefore never runs backwards when it returns to rank 0. Nor does it
//! when the thread leaves, because the readings that travel with it are later than all that it has seen.
//!
//! A page can bring a later time than the estimate, which another thread has read. The daemon therefore counts
//! the *arrivals* of pages. After one, the estimate is not used until rank 0 has sent newer readings. Ranks
//! that share a node see each other's stores without an arrival, so they always ask rank 0. So does a worker
//! with the copy of a shared mapping.
//!
//! The kernel stamps files with its *coarse* clock, which lags by an unknown time. An estimate could be ahead of
//! it, so the program gets only values that rank 0 has read.

use std::sync::OnceLock;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64};

use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

pub(crate) const SECOND: i64 = 1_000_000_000;
/// The monotonic clock is first.
const CLOCKS: [ClockId; 4] =
    [ClockId::Monotonic, ClockId::Realtime, ClockId::MonotonicRaw, ClockId::Boottime];
/// NTP slews each of two clocks by at most 500 parts per million.
const DRIFT_DIVISOR: i64 = 1000;
/// A clock that falls back this far against the monotonic one has been set.
const STEP_NANOS_MIN: i64 = SECOND / 10;

fn read(clock: ClockId) -> i64 {
    let time = clock_gettime(clock);
    time.tv_sec * SECOND + time.tv_nsec
}

/// Reads this machine's monotonic clock, in nanoseconds.
pub(crate) fn now() -> i64 {
    read(ClockId::Monotonic)
}

pub(crate) fn seconds(nanos: i64) -> f64 {
    nanos as f64 / SECOND as f64
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Readings {
    fine: [i64; CLOCKS.len()],
    coarse: i64,
}

impl Readings {
    pub(crate) fn now() -> Self {
        Self { fine: CLOCKS.map(read), coarse: read(ClockId::RealtimeCoarse) }
    }
}

/// One clock of rank 0 as a function of the local monotonic clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Estimate {
    offset: i64,
    /// What the estimate had reached when the offset was last lowered.
    floor: i64,
}

impl Estimate {
    fn at(self, local: i64) -> i64 {
        (local + self.offset).max(self.floor)
    }
}

/// Maintains the estimates of a rank other than 0.
#[derive(Debug, Default)]
pub(crate) struct Follower {
    estimates: [Estimate; CLOCKS.len()],
    /// The latest readings, and the local time of their arrival.
    latest: Option<(Readings, i64)>,
}

/// The follower's estimates, as an offset and a floor each. The version is odd while they change, and zero on
/// rank 0.
static VERSION: AtomicU64 = AtomicU64::new(0);
static PUBLISHED: [[AtomicI64; 2]; CLOCKS.len()] = [const { [const { AtomicI64::new(0) }; 2] }; _];
/// The latest reading of the coarse clock.
static COARSE: AtomicI64 = AtomicI64::new(0);

impl Follower {
    pub(crate) fn follow(&mut self, home: Readings) {
        COARSE.store(home.coarse, SeqCst);
        VERSION.fetch_add(1, SeqCst);
        self.update(home, now());
        for ([offset, floor], estimate) in PUBLISHED.iter().zip(self.estimates) {
            offset.store(estimate.offset, SeqCst);
            floor.store(estimate.floor, SeqCst);
        }
        VERSION.fetch_add(1, SeqCst);
    }

    fn update(&mut self, home: Readings, local: i64) {
        let before = self.latest.replace((home, local));
        for (clock, estimate) in self.estimates.iter_mut().enumerate() {
            let offset = home.fine[clock] - local;
            let lead = |readings: Readings| readings.fine[clock] - readings.fine[0];
            *estimate = match before {
                // The quickest message so far gives the best offset, but the clocks may have drifted since.
                Some((readings, arrival)) if lead(readings) - lead(home) < STEP_NANOS_MIN => Estimate {
                    offset: offset.max(estimate.offset - (local - arrival) / DRIFT_DIVISOR),
                    floor: estimate.at(local),
                },
                _ => Estimate { offset, floor: 0 },
            };
        }
    }
}

/// The daemon's count of arrivals. Rank 0 has none.
static ARRIVALS: OnceLock<&AtomicU64> = OnceLock::new();
/// The count of those arrivals that have preceded the readings behind the estimates.
static COVERED_ARRIVALS: AtomicU64 = AtomicU64::new(0);
static IS_DISTRUSTED: AtomicBool = AtomicBool::new(false);

pub(crate) fn distrust_estimates() {
    IS_DISTRUSTED.store(true, SeqCst);
}

pub(crate) fn are_estimates_distrusted() -> bool {
    IS_DISTRUSTED.load(SeqCst)
}

pub(crate) fn watch_arrivals(count: &'static AtomicU64) {
    ARRIVALS.get_or_init(|| count);
}

pub(crate) fn arrivals() -> u64 {
    ARRIVALS.get().map_or(0, |count| count.load(SeqCst))
}

/// Records that the follower has readings which rank 0 has taken after this many arrivals.
pub(crate) fn cover(arrivals: u64) {
    COVERED_ARRIVALS.fetch_max(arrivals, SeqCst);
}

/// Whether the program has used an estimate since rank 0 last sent it a thread.
static HAS_BEEN_READ: AtomicBool = AtomicBool::new(false);

pub(crate) fn has_been_read() -> bool {
    HAS_BEEN_READ.load(SeqCst)
}

pub(crate) fn forget_readings() {
    HAS_BEEN_READ.store(false, SeqCst);
}

/// Tells the vDSO to ask rank 0.
pub(crate) const OUTDATED: i64 = -2;
/// The clock of time(2), which is the coarse one. Only its whole seconds count. No `clockid_t` has this value.
pub(crate) const WHOLE_SECONDS: i64 = 1 << 32;

/// Works like [`estimate`], but returns [`OUTDATED`] if the thread may already know of a later time. `clock` is
/// a `clockid_t` or [`WHOLE_SECONDS`].
///
/// The vDSO calls this with the program's FS base, so it must use neither libc nor thread-local variables.
pub(crate) extern "C" fn read_for_program(clock: i64) -> i64 {
    let is_coarse = clock == WHOLE_SECONDS || clock as i32 == libc::CLOCK_REALTIME_COARSE;
    if VERSION.load(SeqCst) == 0 {
        return if is_coarse { read(ClockId::RealtimeCoarse) } else { estimate(clock as i32) };
    }
    let is_covered = !IS_DISTRUSTED.load(SeqCst) && arrivals() <= COVERED_ARRIVALS.load(SeqCst);
    if clock == WHOLE_SECONDS {
        let reading = COARSE.load(SeqCst);
        let is_current = estimate(libc::CLOCK_REALTIME) / SECOND == reading / SECOND;
        return if is_covered && is_current { reading } else { OUTDATED };
    }
    let time = estimate(clock as i32);
    if is_covered || time < 0 { time } else { OUTDATED }
}

/// Returns the time of a clock of rank 0 in nanoseconds, or -1 if only that rank's kernel knows it.
pub(crate) fn estimate(clock: i32) -> i64 {
    let index = match clock {
        libc::CLOCK_MONOTONIC | libc::CLOCK_MONOTONIC_COARSE => 0,
        libc::CLOCK_REALTIME => 1,
        libc::CLOCK_MONOTONIC_RAW => 2,
        libc::CLOCK_BOOTTIME => 3,
        _ => return -1,
    };
    loop {
        let version = VERSION.load(SeqCst);
        if version == 0 {
            return read(CLOCKS[index]);
        }
        // Threads that only read the flag share its cache line.
        if !has_been_read() {
            HAS_BEEN_READ.store(true, SeqCst);
        }
        let [offset, floor] = &PUBLISHED[index];
        let time = Estimate { offset: offset.load(SeqCst), floor: floor.load(SeqCst) }.at(now());
        if version.is_multiple_of(2) && VERSION.load(SeqCst) == version {
            return time;
        }
        rustix::thread::sched_yield();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn estimate_is_monotonic_and_lies_between_the_latest_reading_and_the_truth() {
        const MESSAGE_INTERVAL: i64 = 1_000_000;
        for parts_per_million in [-900, 0, 900] {
            let truth = |local: i64| 77 * SECOND + local + local * parts_per_million / 1_000_000;
            let mut follower = Follower::default();
            for step in 1..5000 {
                let local = step * MESSAGE_INTERVAL;
                let reading = truth(local - 20_000 - step * 7919 % 500_000);
                let before = follower.estimates[0].at(local);
                follower.update(Readings { fine: [reading; _], coarse: 0 }, local);
                let after = follower.estimates[0].at(local);
                assert!(after >= before && (reading..=truth(local)).contains(&after), "step {step}");
            }
        }
    }

    #[test]
    fn estimate_follows_a_clock_that_is_set_back_but_not_a_late_message() {
        let mut follower = Follower::default();
        let readings = |monotonic: i64, real: i64| Readings {
            fine: [monotonic, real, 0, 0].map(|it| it * SECOND),
            coarse: 0,
        };
        follower.update(readings(10, 1000), 0);
        follower.update(readings(11, 1001), 5 * SECOND);
        assert_eq!(follower.estimates[1].at(5 * SECOND), 1005 * SECOND);
        follower.update(readings(16, 500), 6 * SECOND);
        assert_eq!(follower.estimates[1].at(6 * SECOND), 500 * SECOND);
    }
}
