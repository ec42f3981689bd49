//! The threads of this process that run the program, on any rank. This module measures and pauses them.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::sync::{Arc, Mutex, MutexGuard};

use scifs_spread_policy::ThreadId;
use serde::{Deserialize, Serialize};

use crate::clocks::{self, SECOND};
use crate::cpu::{self, Call, Context, Core, Cpu, Stop};
use crate::lock;
use crate::samples::{self, Access};

/// The weight of the latest interruption in the share of the time that a thread spins.
const SPIN_WEIGHT: f64 = 0.3;
/// The user time of one round of a loop that calls sched_yield(2), as the threads of OpenBLAS do.
const YIELD_NANOS: i64 = 2000;

/// What a thread has done on one rank since the last measurement, in nanoseconds.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Usage {
    pub(crate) active: i64,
    pub(crate) work: i64,
}

#[derive(Debug)]
struct Meter {
    core: Arc<Core>,
    thread: ThreadId,
    /// The time so far in which it was not idle, but for a constant.
    active: i64,
    /// The same when [`take_active_nanos`] was last called.
    taken_active: i64,
    user_nanos: i64,
    yields: i64,
    spin_share: f64,
    /// What its instruction accessed at the last interruption, if the user wants a profile.
    access: Option<Access>,
}

impl Meter {
    fn take_active(&mut self) -> i64 {
        let now = clocks::now();
        let active = now - self.core.idle_nanos(now);
        (active - std::mem::replace(&mut self.taken_active, active)).max(0)
    }

    fn read(&mut self) -> Usage {
        let now = clocks::now();
        let active = now - self.core.idle_nanos(now);
        let active = (active - std::mem::replace(&mut self.active, active)).max(0);
        if active == 0 {
            return Usage::default();
        }
        // Time in the kernel is mostly the cost of moving pages.
        let total = user_nanos(self.core.id()).max(self.user_nanos);
        let user = total - std::mem::replace(&mut self.user_nanos, total);
        let work = (user - std::mem::take(&mut self.yields) * YIELD_NANOS).max(0);
        Usage { active, work: (work as f64 * (1.0 - self.spin_share)) as i64 }
    }
}

fn user_nanos(thread: i32) -> i64 {
    // This is the kernel's `MAKE_THREAD_CPUCLOCK(thread, CPUCLOCK_VIRT)`.
    cpu_nanos(!thread << 3 | 5)
}

/// Reads a clock of CPU time.
pub(crate) fn cpu_nanos(clock: i32) -> i64 {
    let mut time = [0_i64; 2];
    let result = Call::new(libc::SYS_clock_gettime, &[clock as usize, time.as_mut_ptr() as usize]).make();
    result.map_or(0, |_| time[0] * SECOND + time[1])
}

#[derive(Debug)]
pub(crate) struct Registry {
    meters: Vec<Arc<Mutex<Meter>>>,
    /// The last usage of the runners that have ended.
    ended: Usage,
    /// Their part of the next [`take_active_nanos`].
    ended_active: i64,
}

static REGISTRY: Mutex<Registry> =
    Mutex::new(Registry { meters: Vec::new(), ended: Usage { active: 0, work: 0 }, ended_active: 0 });
pub(crate) static IS_PROFILING: AtomicBool = AtomicBool::new(false);
/// The length of the registry's list, for those who must not take its lock.
static COUNT: AtomicU32 = AtomicU32::new(0);
static IS_PAUSED: AtomicU32 = AtomicU32::new(0);

/// The ID under which [`measure`] reports the runners that have ended.
pub(crate) const ENDED: ThreadId = 0;

pub(crate) fn registry() -> MutexGuard<'static, Registry> {
    lock(&REGISTRY)
}

/// If the caller is that thread, no other can begin until the caller starts it.
pub(crate) fn has_single_thread() -> bool {
    COUNT.load(SeqCst) == 1
}

impl Registry {
    /// Forgets the threads that a forked child lacks.
    pub(crate) fn clear(&mut self) {
        std::mem::forget(std::mem::take(&mut self.meters));
        COUNT.store(0, SeqCst);
        self.ended_active = 0;
    }

    fn cores(&self) -> Vec<Arc<Core>> {
        self.meters.iter().map(|meter| Arc::clone(&lock(meter).core)).collect()
    }
}

/// Returns what the program's threads have used and accessed since the last call. It then interrupts each,
/// which takes a sample of what it is doing.
pub(crate) fn measure() -> (BTreeMap<ThreadId, Usage>, Vec<Access>) {
    let mut registry = registry();
    let mut accesses = Vec::new();
    let mut usages = BTreeMap::from([(ENDED, std::mem::take(&mut registry.ended))]);
    for meter in &registry.meters {
        let mut meter = lock(meter);
        usages.entry(meter.thread).or_default().add(meter.read());
        accesses.extend(meter.access.take());
        meter.core.kick();
    }
    (usages, accesses)
}

/// Returns the sum of the times in which the threads were not idle since the last call.
pub(crate) fn take_active_nanos() -> i64 {
    let mut registry = registry();
    let running: i64 = registry.meters.iter().map(|meter| lock(meter).take_active()).sum();
    running + std::mem::take(&mut registry.ended_active)
}

impl Usage {
    pub(crate) fn add(&mut self, other: Self) {
        self.active += other.active;
        self.work += other.work;
    }
}

/// Returns when no thread is in the program, and keeps them out until [`resume`]. The caller must prevent a
/// second pause meanwhile.
pub(crate) fn pause() {
    IS_PAUSED.store(1, SeqCst);
    let cores = registry().cores();
    for core in &cores {
        core.kick();
    }
    for core in &cores {
        core.await_stop();
    }
}

pub(crate) fn resume() {
    IS_PAUSED.store(0, SeqCst);
    cpu::wake_all(&IS_PAUSED);
}

pub(crate) struct Runner {
    pub(crate) cpu: Cpu,
    /// The child of a vfork has none, because nothing moves it.
    meter: Option<Arc<Mutex<Meter>>>,
}

impl Runner {
    pub(crate) fn new() -> Self {
        Self { cpu: Cpu::new(), meter: None }
    }

    /// Lets [`measure`] and [`pause`] find the calling thread, which runs one of the program's.
    pub(crate) fn enlist(&mut self, thread: ThreadId) {
        let core = Arc::clone(self.cpu.core());
        let now = clocks::now();
        let active = now - core.idle_nanos(now);
        let user_nanos = user_nanos(core.id());
        let meter = Arc::new(Mutex::new(Meter {
            core,
            thread,
            active,
            taken_active: active,
            user_nanos,
            yields: 0,
            spin_share: 0.0,
            access: None,
        }));
        registry().meters.push(Arc::clone(&meter));
        COUNT.fetch_add(1, SeqCst);
        self.meter = Some(meter);
    }

    /// Runs the program with a signal mask, unless `should_stop` is true.
    pub(crate) fn run(
        &mut self,
        context: &mut Context,
        mask: u64,
        should_stop: impl FnOnce() -> bool,
    ) -> Stop {
        let Some(meter) = &self.meter else { return self.cpu.run(context, mask, should_stop) };
        cpu::wait_while(&IS_PAUSED, |is_paused| is_paused != 0);
        let stop = self.cpu.run(context, mask, || IS_PAUSED.load(SeqCst) != 0 || should_stop());
        match stop {
            Stop::Interrupted => {
                let is_spinning = samples::is_spinning(context);
                let access = IS_PROFILING.load(SeqCst).then(|| Access::at(context)).flatten();
                let mut meter = lock(meter);
                meter.spin_share += SPIN_WEIGHT * (f64::from(u8::from(is_spinning)) - meter.spin_share);
                meter.access = access;
            }
            Stop::Call if context.call().number == libc::SYS_sched_yield => lock(meter).yields += 1,
            _ => {}
        }
        stop
    }
}

impl Drop for Runner {
    fn drop(&mut self) {
        if let Some(meter) = &self.meter {
            let mut registry = registry();
            registry.meters.retain(|other| !Arc::ptr_eq(other, meter));
            COUNT.fetch_sub(1, SeqCst);
            registry.ended.add(lock(meter).read());
            registry.ended_active += lock(meter).take_active();
        }
    }
}
