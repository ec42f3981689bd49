//! Lets a remote thread read the clocks of rank 0 without going there each time.

use rustix::io::Result;
use serde::{Deserialize, Serialize};

use crate::cpu::Call;
use crate::memory;
use crate::report::OrFail;

const SECOND: i64 = 1_000_000_000;
const CLOCKS: [i32; 4] =
    [libc::CLOCK_MONOTONIC, libc::CLOCK_REALTIME, libc::CLOCK_MONOTONIC_RAW, libc::CLOCK_BOOTTIME];
/// The calling process's CPU time in user mode. Time in the kernel is mostly the cost of moving pages.
pub(crate) const USER_TIME: i32 = -7;
/// Within this time, two clocks drift apart by less than a visit to rank 0 takes.
const VALID_NANOS: i64 = SECOND;

/// Reads a local clock, in nanoseconds.
pub(crate) fn read(clock: i32) -> i64 {
    let mut time = [0_i64; 2];
    Call::new(libc::SYS_clock_gettime, &[clock as usize, time.as_mut_ptr() as usize])
        .make()
        .or_fail("read a clock");
    time[0] * SECOND + time[1]
}

/// Adds the CPU time of other ranks to the result of a successful call. `process` and `thread` supply it.
pub(crate) fn add_remote_cpu_time(call: Call, process: impl FnOnce() -> i64, thread: i64) -> Result<()> {
    const NANOS_PER_TICK: i64 = SECOND / 100;
    let [first, second, ..] = call.arguments;
    // A timespec and a timeval differ only in the unit of their second field.
    let add = |nanos: i64, unit: i64| {
        let [seconds, fraction] = memory::read::<[i64; 2]>(second)?;
        let total = seconds * SECOND + fraction * unit + nanos;
        memory::write(second, &[total / SECOND, total % SECOND / unit])
    };
    match (call.number, first as i32) {
        (libc::SYS_clock_gettime, libc::CLOCK_PROCESS_CPUTIME_ID) => add(process(), 1),
        (libc::SYS_clock_gettime, libc::CLOCK_THREAD_CPUTIME_ID) => add(thread, 1),
        (libc::SYS_getrusage, libc::RUSAGE_SELF) => add(process(), 1000),
        (libc::SYS_getrusage, libc::RUSAGE_THREAD) => add(thread, 1000),
        (libc::SYS_times, _) if first != 0 => {
            memory::write(first, &(memory::read::<i64>(first)? + process() / NANOS_PER_TICK))
        }
        _ => Ok(()),
    }
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Readings([i64; CLOCKS.len()]);

impl Readings {
    pub(crate) fn now() -> Self {
        Self(CLOCKS.map(read))
    }
}

/// An estimate of the clocks of rank 0. They count as equal to the local ones until a reading refutes that.
#[derive(Debug, Default)]
pub(crate) struct HomeClocks {
    offsets: [i64; CLOCKS.len()],
    /// The local monotonic time at which the thread has to ask rank 0 again.
    expiry: i64,
}

impl HomeClocks {
    /// Takes readings of rank 0 that were made between two local ones.
    pub(crate) fn update(&mut self, before: Readings, home: Readings, after: Readings) {
        for (clock, offset) in self.offsets.iter_mut().enumerate() {
            // An estimate that lags never makes the thread's time run backwards when it returns to rank 0.
            if *offset != 0 || !(before.0[clock]..=after.0[clock]).contains(&home.0[clock]) {
                *offset = home.0[clock] - after.0[clock];
            }
        }
        self.expiry = after.0[0] + VALID_NANOS;
    }

    fn read(&self, clock: i32) -> Option<i64> {
        let index = CLOCKS.iter().position(|known| *known == clock)?;
        (read(libc::CLOCK_MONOTONIC) < self.expiry).then(|| read(clock) + self.offsets[index])
    }

    /// Answers a system call if it only reads a clock.
    pub(crate) fn answer(&self, call: Call) -> Option<Result<usize>> {
        match (call.number, call.arguments) {
            (libc::SYS_clock_gettime, [clock, result, ..]) => {
                let time = self.read(clock as i32)?;
                Some(memory::write(result, &[time / SECOND, time % SECOND]).map(|()| 0))
            }
            (libc::SYS_gettimeofday, [result, 0, ..]) => {
                let time = self.read(libc::CLOCK_REALTIME)?;
                Some(memory::write_optional(result, &[time / SECOND, time % SECOND / 1000]).map(|()| 0))
            }
            (libc::SYS_time, [result, ..]) => {
                let seconds = self.read(libc::CLOCK_REALTIME)? / SECOND;
                Some(memory::write_optional(result, &seconds).map(|()| seconds as usize))
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_that_agrees_is_kept_and_any_other_is_estimated_from_below() {
        let mut clocks = HomeClocks::default();
        clocks.update(Readings([100; 4]), Readings([150, 5000, 20, 200]), Readings([200; 4]));
        assert_eq!(clocks.offsets, [0, 4800, -180, 0]);
        clocks.update(Readings([300; 4]), Readings([950, 5800, 820, 1000]), Readings([1000; 4]));
        assert_eq!(clocks.offsets, [0, 4800, -180, 0]);
    }
}
