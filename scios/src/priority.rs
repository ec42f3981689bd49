//! Real-time priority for the threads on the path of a page fault.
//!
//! A job that uses every core makes an ordinary thread wait for the end of a time slice, which takes ten times
//! as long as moving a page. Neither a low nice value nor a short slice prevents that. A thread must
//! [`lower`] its priority before it polls, or it would starve the process for which it is waiting.

use std::cell::Cell;
use std::sync::{Once, OnceLock};

use rustix::process::{Resource, getrlimit};
use thiserror::Error;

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

thread_local! {
    static IS_RAISED: Cell<bool> = const { Cell::new(false) };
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

/// Lets this thread preempt all ordinary ones. The threads and processes that it starts do not inherit that.
pub fn raise() {
    if status().is_ok() && !IS_RAISED.replace(true) {
        static WARNING: Once = Once::new();
        // The process may have been moved to a cgroup without real-time bandwidth.
        if !set_policy(true) {
            WARNING.call_once(|| {
                tracing::warn!(
                    "real-time priority is no longer permitted, so busy CPUs will delay page faults"
                )
            });
        }
    }
}

/// Returns this thread to its ordinary priority, after which it may lose the CPU at once.
pub fn lower() {
    if IS_RAISED.replace(false) {
        set_policy(false);
    }
}

/// Runs `work` with raised priority, and then returns to the previous one.
pub fn while_raised(work: impl FnOnce()) {
    let was_raised = IS_RAISED.get();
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
