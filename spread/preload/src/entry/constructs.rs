//! Regions, barriers, sections, `single`, `ordered`, `critical` and `atomic`.

use std::sync::atomic::AtomicPtr;
use std::sync::atomic::Ordering::SeqCst;

use scifs_spread_abi::OwnPage;

use super::loops::provide_scratch;
use super::tasks::share_reductions;
use crate::deferred::Outlined;
use crate::loops::Work;
use crate::reductions::Clauses;
use crate::sync::Lock;
use crate::{frame, parallel};

static CRITICAL: OwnPage<Lock> = OwnPage(Lock::new());
static ATOMIC: OwnPage<Lock> = OwnPage(Lock::new());

/// The compiler's variable for a named critical section. The lock itself would disturb the variables beside
/// it.
type Name = AtomicPtr<OwnPage<Lock>>;

fn lock_of(name: &Name) -> &Lock {
    if name.load(SeqCst).is_null() {
        ATOMIC.acquire();
        if name.load(SeqCst).is_null() {
            name.store(Box::into_raw(Box::default()), SeqCst);
        }
        ATOMIC.release();
    }
    // SAFETY: the pointer is from a box that is never freed.
    unsafe { &*name.load(SeqCst) }
}

export! {
    fn GOMP_parallel(function: Outlined, variables: usize, threads: u32) {
        parallel::run(function, variables, threads, None);
    }

    fn GOMP_parallel_sections(function: Outlined, variables: usize, threads: u32, count: u32) {
        parallel::run(function, variables, threads, Some(Work::sections(count)));
    }

    fn GOMP_barrier | GOMP_loop_end | GOMP_sections_end() {
        frame::with(|frame| frame.barrier());
    }

    fn GOMP_loop_end_nowait | GOMP_sections_end_nowait() {}

    // Cancellation is off unless OMP_CANCELLATION is set, which is refused.
    fn GOMP_cancel | GOMP_cancellation_point() -> bool {
        false
    }

    fn GOMP_barrier_cancel | GOMP_loop_end_cancel | GOMP_sections_end_cancel() -> bool {
        GOMP_barrier();
        false
    }

    fn GOMP_sections_start(count: u32) -> u32 {
        frame::with(|frame| frame.begin(Work::sections(count)));
        GOMP_sections_next()
    }

    fn GOMP_sections2_start(count: u32, reductions: Option<Clauses>, scratch: Option<&mut usize>) -> u32 {
        share_reductions(reductions);
        provide_scratch(scratch);
        GOMP_sections_start(count)
    }

    fn GOMP_sections_next() -> u32 {
        frame::with(|frame| frame.next_chunk()).map_or(0, |sections| sections.start as u32)
    }

    fn GOMP_single_start() -> bool {
        frame::with(|frame| frame.member.is_none_or(|member| member.is_first()))
    }

    fn GOMP_single_copy_start() -> usize {
        frame::with(|frame| match frame.member {
            Some(member) if !member.is_first() => member.broadcast(None, || frame.barrier()),
            _ => 0,
        })
    }

    fn GOMP_single_copy_end(variables: usize) {
        frame::with(|frame| {
            if let Some(member) = frame.member {
                member.broadcast(Some(variables), || frame.barrier());
            }
        });
    }

    // An iteration can depend only on earlier ones, so it is enough to wait for all of them.
    fn GOMP_ordered_start | GOMP_doacross_wait | GOMP_doacross_ull_wait() {
        frame::with(|frame| frame.await_turn());
    }

    // The turn passes when the thread asks for its next chunk.
    fn GOMP_ordered_end | GOMP_doacross_post | GOMP_doacross_ull_post() {}

    fn GOMP_critical_start() {
        CRITICAL.acquire();
    }

    fn GOMP_critical_end() {
        CRITICAL.release();
    }

    fn GOMP_critical_name_start(name: &Name) {
        lock_of(name).acquire();
    }

    fn GOMP_critical_name_end(name: &Name) {
        lock_of(name).release();
    }

    fn GOMP_atomic_start() {
        ATOMIC.acquire();
    }

    fn GOMP_atomic_end() {
        ATOMIC.release();
    }
}
