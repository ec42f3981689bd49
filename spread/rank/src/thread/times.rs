//! Adds the CPU time on other ranks to what the kernel of rank 0 reports.

use std::sync::atomic::Ordering::SeqCst;

use rustix::io::Result;
use rustix::process::{Resource, getrlimit};

use super::Thread;
use crate::clocks::SECOND;
use crate::cpu::Call;
use crate::{memory, report};

const NANOS_PER_TICK: i64 = SECOND / 100;
const NANOS_PER_MICROSECOND: i64 = 1000;
/// A negative clock has the complement of an ID above this many bits, one of which marks a thread's clock.
const CLOCK_KIND_BITS: i32 = 3;
const THREAD_CLOCK: i32 = 4;
const DESCRIPTOR_CLOCK: i32 = 3;

/// Each departure checks this, because the limit may be inherited, or set by another process.
pub(super) fn warn_of_cpu_limit() {
    if getrlimit(Resource::Cpu).current.is_some() {
        report::warn("`ulimit -t` counts only the CPU time on rank 0; use timeout(1) to bound the job");
    }
}

impl Thread {
    /// Keeps the thread on rank 0 if a successful call has set up a timer of CPU time. The kernel counts only
    /// the time on its own machine, so the timer might otherwise never expire.
    pub(super) fn stay_for_cpu_timer(&self, call: Call) {
        let [kind, setting, ..] = call.arguments;
        let counts_cpu_time = match (call.number, kind as i32) {
            (libc::SYS_setitimer, libc::ITIMER_VIRTUAL | libc::ITIMER_PROF) => {
                memory::read::<[[i64; 2]; 2]>(setting).is_ok_and(|[_, value]| value != [0, 0])
            }
            (libc::SYS_timer_create, libc::CLOCK_PROCESS_CPUTIME_ID | libc::CLOCK_THREAD_CPUTIME_ID) => true,
            (libc::SYS_timer_create, clock @ ..0) => clock & DESCRIPTOR_CLOCK != DESCRIPTOR_CLOCK,
            _ => false,
        };
        if counts_cpu_time
            && self.process.settings.size > 1
            && let Some(seat) = &self.seat
        {
            report::warn(
                "a timer of CPU time counts only the time on rank 0, so the thread that has set it stays \
                 there; use a timer of real time",
            );
            seat.confine();
        }
    }

    /// Corrects the result of a successful call.
    pub(super) fn add_remote_cpu_time(&self, call: Call) -> Result<()> {
        let Some(peers) = self.peers() else { return Ok(()) };
        let of_thread = |id| self.process.seats.find(id).map_or(0, |seat| seat.remote_nanos.load(SeqCst));
        let [subject, result, ..] = call.arguments;
        // A timespec and a timeval differ only in the unit of their second field.
        let add = |nanos: i64, unit: i64| {
            let [seconds, fraction] = memory::read::<[i64; 2]>(result)?;
            let total = seconds * SECOND + fraction * unit + nanos;
            memory::write(result, &[total / SECOND, total % SECOND / unit])
        };
        match (call.number, subject as i32) {
            (libc::SYS_clock_gettime, libc::CLOCK_PROCESS_CPUTIME_ID) => add(peers.cpu_nanos(), 1),
            (libc::SYS_clock_gettime, libc::CLOCK_THREAD_CPUTIME_ID) => add(of_thread(self.id()), 1),
            (libc::SYS_clock_gettime, clock @ ..0) if clock & DESCRIPTOR_CLOCK != DESCRIPTOR_CLOCK => {
                match (!clock >> CLOCK_KIND_BITS, clock & THREAD_CLOCK != 0) {
                    (0, true) => add(of_thread(self.id()), 1),
                    (id, true) => add(of_thread(id), 1),
                    (id, false) if id == 0 || id as u32 == std::process::id() => add(peers.cpu_nanos(), 1),
                    _ => Ok(()),
                }
            }
            (libc::SYS_getrusage, libc::RUSAGE_SELF) => add(peers.cpu_nanos(), NANOS_PER_MICROSECOND),
            (libc::SYS_getrusage, libc::RUSAGE_THREAD) => add(of_thread(self.id()), NANOS_PER_MICROSECOND),
            (libc::SYS_times, _) if subject != 0 => {
                memory::write(subject, &(memory::read::<i64>(subject)? + peers.cpu_nanos() / NANOS_PER_TICK))
            }
            _ => Ok(()),
        }
    }
}
