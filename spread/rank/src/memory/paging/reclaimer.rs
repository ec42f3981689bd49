//! The thread that gives up memory for the job's other processes, even while the program sleeps.

use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::thread::JoinHandle;

use super::{RESIDENT_BYTES_MIN, STATE, is_idle};
use crate::cpu::{self, Call};
use crate::memory::budget;
use crate::{lock, report};

/// This much is given up for each request.
const STEP_BYTES: usize = 2 * budget::REQUEST_BYTES;

/// The thread returns its ID. This is locked before the pager.
static THREAD: Mutex<Option<JoinHandle<i32>>> = Mutex::new(None);
static SHOULD_END: AtomicBool = AtomicBool::new(false);

pub(super) fn start() {
    // A thread that holds the lock is starting it, or does not want it for the moment.
    let Ok(mut thread) = THREAD.try_lock() else { return };
    if thread.is_none() {
        *thread = cpu::try_spawn_helper(serve).ok();
    }
    if thread.is_none() {
        report::warn("a process cannot give up memory for the others, because it cannot start a thread");
    }
}

/// Performs an action while the thread does not exist. It would keep privileges that the action gives up, and
/// the kernel refuses some namespaces to a process with several threads.
pub(crate) fn without_reclaimer<T>(action: impl FnOnce() -> T) -> T {
    let mut thread = lock(&THREAD);
    if let Some(running) = thread.take() {
        SHOULD_END.store(true, SeqCst);
        budget::wake_reclaimers();
        let id = running.join().expect("a panic ends the process");
        SHOULD_END.store(false, SeqCst);
        // The kernel wakes the joiner shortly before it removes the thread from its process.
        while Call::new(libc::SYS_tgkill, &[std::process::id() as usize, id as usize, 0]).make().is_ok() {
            std::thread::yield_now();
        }
    }
    action()
}

/// Makes a call that chooses or names the number of a descriptor. A program with a single thread may rely on
/// which numbers are free, and the reclaimer takes the lowest for a moment when it connects to a node.
pub(crate) fn number_descriptors<T>(call: impl FnOnce() -> T) -> T {
    lock(&STATE).numbering_calls += 1;
    let result = call();
    lock(&STATE).numbering_calls -= 1;
    result
}

/// Keeps the thread as it is during a fork.
pub(super) struct ForkLock(std::sync::MutexGuard<'static, Option<JoinHandle<i32>>>);

impl ForkLock {
    pub(super) fn take() -> Self {
        Self(lock(&THREAD))
    }

    pub(super) fn forget_thread(&mut self) {
        std::mem::forget(self.0.take());
    }
}

fn serve() -> i32 {
    let mut seen = budget::requests();
    while !SHOULD_END.load(SeqCst) {
        seen = budget::await_request(seen);
        if budget::is_request_of_other_process() {
            give_up_memory();
        }
    }
    cpu::thread_id()
}

/// Processes that run get equal shares. One that sleeps gives up all that is wanted.
fn give_up_memory() {
    let mut state = lock(&STATE);
    if state.numbering_calls > 0 {
        return;
    }
    let Some(pager) = &mut state.pager else { return };
    pager.frames.release_spares();
    let resident = pager.units.totals().resident();
    let floor = RESIDENT_BYTES_MIN.max(if is_idle() { 0 } else { budget::requester_bytes() + STEP_BYTES });
    let target = resident.saturating_sub(STEP_BYTES).max(floor);
    for _ in 0..STEP_BYTES / scifs_spread_abi::PAGE_BYTES {
        if pager.units.totals().resident() <= target || pager.room() >= 2 * STEP_BYTES as i64 {
            break;
        }
        pager.evict_next();
    }
    if pager.units.totals().resident() < resident {
        pager.drain();
        pager.frames.release_spares();
        pager.account.publish(pager.holding());
    }
    state.notify_waiters();
}
