//! Real-time priority for the threads on the path of a page fault.
//!
//! A job that uses every core makes an ordinary thread wait for the end of a time slice, which takes ten times
//! as long as moving a page. Neither a low nice value nor a short slice prevents that. A thread must
//! [`lower`] its priority before it polls, or it would starve the process for which it is waiting.
//!
//! Any user can give these threads endless work, so the CPU time of raised threads has a budget. While that
//! is used up, they compete like ordinary threads. They are still charged, or they would get the budget on
//! top of their fair share. A raised thread must call [`raise`] or [`check_budget`] between its pieces of
//! work.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{LazyLock, Once, OnceLock};
use std::time::Duration;

use rustix::process::{Resource, getrlimit};
use rustix::time::{ClockId, clock_gettime};
use thiserror::Error;

use crate::Nanos;
use crate::limits::{REALTIME_BURST_MS, REALTIME_CHARGE_MS, REALTIME_SHARE_DIVISOR};
use crate::metrics::{Counter, Registry};

/// Why threads run at their ordinary priority.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub enum NoPriority {
    #[error("realtime=off")]
    Disabled,
    #[error(
        "real-time priority is not permitted; add `USER - rtprio 1` to /etc/security/limits.conf and log in \
         again, or leave one core free"
    )]
    Denied,
    #[error("real-time threads would be killed after a time limit; remove it with `ulimit -R unlimited`")]
    TimeLimit,
    #[error("the process has been given its own scheduling policy; start it without chrt")]
    OtherPolicy,
}

static STATE: OnceLock<Result<(), NoPriority>> = OnceLock::new();

static BUDGET: LazyLock<Budget> =
    LazyLock::new(|| Budget::new(std::thread::available_parallelism().map_or(1, |cpus| cpus.get() as u32)));

thread_local! {
    /// This is set for as long as the thread is raised.
    static LAST_CHARGE: Cell<Option<Charge>> = const { Cell::new(None) };
}

/// The point up to which a thread's CPU time has been charged to the budget.
#[derive(Clone, Copy)]
struct Charge {
    at: Nanos,
    cpu_time: Duration,
    /// The budget permitted real-time priority at that point.
    is_real_time: bool,
}

/// A token bucket for the CPU time that the threads of this process use while they are raised.
struct Budget {
    cpus: u32,
    /// The monotonic time at which the bucket will be full again.
    full_at: AtomicU64,
    throttled: Counter,
}

impl Budget {
    fn new(cpus: u32) -> Self {
        Self { cpus, full_at: AtomicU64::new(0), throttled: Counter::default() }
    }

    fn charge(&self, cpu_time: Duration, now: Nanos) {
        let refill = cpu_time * REALTIME_SHARE_DIVISOR / self.cpus;
        self.full_at.fetch_max(now.0, Ordering::Relaxed);
        self.full_at.fetch_add(refill.as_nanos() as u64, Ordering::Relaxed);
        // The debt is limited, so that priority returns soon after an overload.
        self.full_at.fetch_min((now + 2 * Duration::from_millis(REALTIME_BURST_MS)).0, Ordering::Relaxed);
    }

    fn is_used_up(&self, now: Nanos) -> bool {
        Nanos(self.full_at.load(Ordering::Relaxed)).since(now) > Duration::from_millis(REALTIME_BURST_MS)
    }

    fn raise_thread(&self) {
        if LAST_CHARGE.get().is_some() {
            return self.check_thread();
        }
        self.choose_policy(Charge {
            at: Nanos::monotonic(),
            cpu_time: thread_cpu_time(),
            is_real_time: false,
        });
    }

    /// Gives this thread the policy that the budget permits, and records `charge` as its last.
    fn choose_policy(&self, charge: Charge) {
        let is_real_time = !self.is_used_up(charge.at);
        LAST_CHARGE.set(Some(Charge { is_real_time, ..charge }));
        if !is_real_time {
            self.throttled.increment();
        }
        // The process may have been moved to a cgroup without real-time bandwidth.
        if is_real_time != charge.is_real_time && !set_policy(is_real_time) {
            static WARNING: Once = Once::new();
            WARNING.call_once(|| {
                tracing::warn!(
                    "real-time priority is no longer permitted, so busy CPUs will delay page faults"
                )
            });
        }
    }

    fn check_thread(&self) {
        let Some(last) = LAST_CHARGE.get() else { return };
        let now = Nanos::monotonic();
        if now.since(last.at) < Duration::from_millis(REALTIME_CHARGE_MS) {
            return;
        }
        let cpu_time = thread_cpu_time();
        self.charge(cpu_time.saturating_sub(last.cpu_time), now);
        self.choose_policy(Charge { at: now, cpu_time, ..last });
    }

    fn lower_thread(&self) {
        if let Some(last) = LAST_CHARGE.take() {
            self.charge(thread_cpu_time().saturating_sub(last.cpu_time), Nanos::monotonic());
            if last.is_real_time {
                set_policy(false);
            }
        }
    }
}

fn thread_cpu_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}

pub(crate) fn register_metrics(registry: &Registry) {
    let help = "Times that a thread was denied real-time priority because the budget was used up.";
    registry.register_counter("scifs_realtime_throttled_total", help, &[], &BUDGET.throttled);
}

/// Lets [`raise`] take effect in this process, if that is permitted.
pub fn enable() -> Result<(), NoPriority> {
    *STATE.get_or_init(|| {
        if !has_ordinary_policy() {
            return Err(NoPriority::OtherPolicy);
        }
        if getrlimit(Resource::Rttime).current.is_some() {
            return Err(NoPriority::TimeLimit);
        }
        if set_policy(true) && set_policy(false) { Ok(()) } else { Err(NoPriority::Denied) }
    })
}

/// Returns whether [`raise`] has an effect.
pub fn status() -> Result<(), NoPriority> {
    STATE.get().copied().unwrap_or(Err(NoPriority::Disabled))
}

/// Lets this thread preempt all ordinary ones while the budget lasts. The threads and processes that it
/// starts do not inherit that.
pub fn raise() {
    if status().is_ok() {
        BUDGET.raise_thread();
    }
}

/// Suspends or resumes the priority of this thread according to the budget, if it is raised.
pub fn check_budget() {
    BUDGET.check_thread();
}

/// Returns this thread to its ordinary priority, after which it may lose the CPU at once.
pub fn lower() {
    BUDGET.lower_thread();
}

/// Runs `work` with raised priority, and then returns to the previous one.
pub fn while_raised(work: impl FnOnce()) {
    let was_raised = LAST_CHARGE.get().is_some();
    raise();
    work();
    if !was_raised {
        lower();
    }
}

/// Reports that a thread keeps finding all CPUs busy. If priority is lacking, this logs the remedy once.
pub(crate) fn on_starved() {
    static ADVICE: Once = Once::new();
    if let Some(Err(reason)) = STATE.get() {
        ADVICE.call_once(|| tracing::warn!("all CPUs are busy, which delays page faults: {reason}"));
    }
}

#[allow(unsafe_code)]
fn has_ordinary_policy() -> bool {
    // SAFETY: the call takes no pointers.
    let policy = unsafe { libc::sched_getscheduler(0) };
    policy & !libc::SCHED_RESET_ON_FORK == libc::SCHED_OTHER
}

#[allow(unsafe_code)]
fn set_policy(is_real_time: bool) -> bool {
    // The lowest priority is enough, and leaves other real-time work alone.
    let (policy, sched_priority) = if is_real_time { (libc::SCHED_RR, 1) } else { (libc::SCHED_OTHER, 0) };
    let parameters = libc::sched_param { sched_priority };
    // SAFETY: the kernel only reads the parameters, and changes only this thread.
    unsafe { libc::sched_setscheduler(0, policy | libc::SCHED_RESET_ON_FORK, &raw const parameters) == 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_has_priority_only_while_it_stays_within_its_share_of_the_cpus() {
        const STEPS: u64 = 10_000;
        for cpus in [1, 8] {
            let budget = Budget::new(cpus);
            let mut now = Nanos::from_millis(3_600_000);
            let mut ms_with_priority = |percent: u32| {
                let mut total = 0;
                for _ in 0..STEPS {
                    now = now + Duration::from_millis(1);
                    budget.charge(Duration::from_millis(1) * cpus * percent / 100, now);
                    total += u64::from(!budget.is_used_up(now));
                }
                total
            };
            assert_eq!(ms_with_priority(20), STEPS);
            assert!(ms_with_priority(100) < REALTIME_BURST_MS);
            assert!(ms_with_priority(10) > STEPS - 2 * REALTIME_BURST_MS);
        }
    }

    #[test]
    fn thread_that_never_sleeps_loses_its_priority_and_gets_it_back_after_a_rest() {
        let budget = Budget::new(1);
        let run_until = |pause, is_real_time| {
            crate::timer::poll_until(pause, Duration::from_secs(120), || {
                budget.raise_thread();
                LAST_CHARGE.get().unwrap().is_real_time == is_real_time
            })
        };
        assert!(run_until(Duration::ZERO, true));
        // Without the permission for real-time priority, a busy machine may never let the thread exceed its
        // share.
        if !has_ordinary_policy() {
            assert!(run_until(Duration::ZERO, false) && has_ordinary_policy());
            assert!(run_until(Duration::from_millis(10), true) && !has_ordinary_policy());
        }
        budget.lower_thread();
        assert!(has_ordinary_policy());
    }
}
