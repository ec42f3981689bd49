//! Monotonic timestamps that are comparable across processes, and precise waits.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// Longest wait that spins. Longer waits yield, because tests may have more threads than CPUs.
const SPIN_NS_MAX: u64 = 3_000;
/// Allowance for late wakeup from a sleep. Only waits over twice this long sleep, and they wake this early.
pub const WAKEUP_SLACK_NS: u64 = 150_000;

pub fn now_ns() -> u64 {
    let now = clock_gettime(ClockId::Monotonic);
    // Never negative: the clock starts at boot.
    now.tv_sec.unsigned_abs() * 1_000_000_000 + now.tv_nsec.unsigned_abs()
}

/// Waits until the deadline by sleeping, then yielding, then spinning as it approaches.
pub fn wait_until(deadline_ns: u64) {
    loop {
        let left_ns = deadline_ns.saturating_sub(now_ns());
        match left_ns {
            0 => return,
            1..=SPIN_NS_MAX => std::hint::spin_loop(),
            _ if left_ns > 2 * WAKEUP_SLACK_NS => sleep_ns(left_ns - WAKEUP_SLACK_NS),
            _ => std::thread::yield_now(),
        }
    }
}

pub fn sleep_ns(ns: u64) {
    std::thread::sleep(Duration::from_nanos(ns));
}
