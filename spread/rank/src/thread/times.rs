//! Adds the CPU time and the memory on other ranks to what the kernel of rank 0 reports.

use std::mem::offset_of;
use std::sync::atomic::Ordering::SeqCst;

use rustix::io::Result;
use rustix::process::{Resource, getrlimit};

use super::Thread;
use crate::clocks::SECOND;
use crate::cpu::Call;
use crate::peers::Peers;
use crate::{job, memory, report};

const NANOS_PER_TICK: i64 = SECOND / 100;
const NANOS_PER_MICROSECOND: i64 = 1000;
/// A negative clock has the complement of an ID above this many bits, one of which marks a thread's clock.
const CLOCK_KIND_BITS: i32 = 3;
const THREAD_CLOCK: i32 = 4;
const DESCRIPTOR_CLOCK: i32 = 3;
/// The offset of `si_pid` in `siginfo_t`.
const SIGNAL_SENDER_OFFSET: usize = 16;

/// Each departure checks this, because the limit may be inherited, or set by another process.
pub(super) fn warn_of_cpu_limit() {
    if getrlimit(Resource::Cpu).current.is_some() {
        report::warn("`ulimit -t` counts only the CPU time on rank 0; use timeout(1) to bound the job");
    }
}

impl Thread {
    /// Keeps the thread on rank 0 if a call sets up a timer of CPU time. The kernel counts only the time on its
    /// own machine, so the timer might otherwise never expire.
    pub(super) fn stay_for_cpu_timer(&self, call: Call) -> Result<()> {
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
            self.confine()?;
            seat.confine();
        }
        Ok(())
    }

    /// Corrects the result of a successful call.
    pub(super) fn add_remote_cpu_time(&self, call: Call, result: usize) -> Result<()> {
        let table = job::table();
        let of_process = || table.own_usage().own.load(SeqCst) + self.peers().map_or(0, Peers::cpu_nanos);
        let of_children = || table.own_usage().children.load(SeqCst);
        let own_peak = || table.own_usage().peak_kibibytes.load(SeqCst);
        let of_thread = |id| self.process.seats.find(id).map_or(0, |seat| seat.remote_nanos.load(SeqCst));
        let [subject, output, ..] = call.arguments;
        match (call.number, subject as i32) {
            (libc::SYS_clock_gettime, libc::CLOCK_PROCESS_CPUTIME_ID) => {
                add_to_timespec(output, of_process())
            }
            (libc::SYS_clock_gettime, libc::CLOCK_THREAD_CPUTIME_ID) => {
                add_to_timespec(output, of_thread(self.id()))
            }
            (libc::SYS_clock_gettime, clock @ ..0) if clock & DESCRIPTOR_CLOCK != DESCRIPTOR_CLOCK => {
                let nanos = match (!clock >> CLOCK_KIND_BITS, clock & THREAD_CLOCK != 0) {
                    (0, true) => of_thread(self.id()),
                    (id, true) => of_thread(id),
                    (id, false) if id == 0 || id as u32 == std::process::id() => of_process(),
                    (id, false) if is_child(id) => table.usage_of(id as u32).own.load(SeqCst),
                    _ => 0,
                };
                add_to_timespec(output, nanos)
            }
            (libc::SYS_getrusage, libc::RUSAGE_SELF) => add_to_usage(output, of_process(), own_peak()),
            (libc::SYS_getrusage, libc::RUSAGE_CHILDREN) => {
                add_to_usage(output, of_children(), table.own_usage().peak_kibibytes_of_children.load(SeqCst))
            }
            (libc::SYS_getrusage, libc::RUSAGE_THREAD) => {
                add_to_usage(output, of_thread(self.id()), own_peak())
            }
            (libc::SYS_times, _) if subject != 0 => {
                let [user, system, children_user, children_system] = memory::read::<[i64; 4]>(subject)?;
                let user = user + of_process() / NANOS_PER_TICK;
                memory::write(
                    subject,
                    &[user, system, children_user + of_children() / NANOS_PER_TICK, children_system],
                )
            }
            (libc::SYS_wait4, _) => account_for_child(result as i32, call.arguments[3]),
            (libc::SYS_waitid, _) if call.arguments[2] != 0 => {
                account_for_child(memory::read(call.arguments[2] + SIGNAL_SENDER_OFFSET)?, call.arguments[4])
            }
            _ => Ok(()),
        }
    }
}

/// Returns whether a process is a child that has not been waited for.
fn is_child(id: i32) -> bool {
    let options = libc::WEXITED | libc::WNOHANG | libc::WNOWAIT | libc::__WALL;
    Call::new(libc::SYS_waitid, &[libc::P_PID as usize, id as usize, 0, options as usize]).make().is_ok()
}

/// Completes the usage of a child that a wait has reported, and takes over its time if it is gone.
fn account_for_child(id: i32, usage: usize) -> Result<()> {
    let table = job::table();
    if id <= 0 {
        return Ok(());
    }
    let child = table.usage_of(id as u32);
    let nanos = child.total();
    let peak = child.peak_kibibytes.load(SeqCst).max(child.peak_kibibytes_of_children.load(SeqCst));
    if nanos != 0 && !is_child(id) {
        table.own_usage().children.fetch_add(nanos, SeqCst);
        table.own_usage().peak_kibibytes_of_children.fetch_max(peak, SeqCst);
    }
    add_to_usage(usage, nanos, peak)
}

fn add_to_timespec(address: usize, nanos: i64) -> Result<()> {
    add(address, nanos, 1)
}

/// Corrects the user time and the peak of a `struct rusage`, unless the pointer is null.
fn add_to_usage(address: usize, nanos: i64, peak_kibibytes: i64) -> Result<()> {
    if address != 0 && peak_kibibytes != 0 {
        let field = address + offset_of!(libc::rusage, ru_maxrss);
        memory::write(field, &memory::read::<i64>(field)?.max(peak_kibibytes))?;
    }
    add(address, nanos, NANOS_PER_MICROSECOND)
}

/// A timespec and a timeval differ only in the unit of their second field.
fn add(address: usize, nanos: i64, unit: i64) -> Result<()> {
    if address == 0 || nanos == 0 {
        return Ok(());
    }
    let [seconds, fraction] = memory::read::<[i64; 2]>(address)?;
    let total = (seconds * SECOND + fraction * unit).saturating_add(nanos);
    memory::write(address, &[total / SECOND, total % SECOND / unit])
}
