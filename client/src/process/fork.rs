//! The fork handler. It holds every lock across fork(2), so that the child never inherits one that another
//! thread holds. The child then discards what belongs to the parent.
//!
//! The lock order is:
//!
//! 1. [`HOOKS`], and the embedding library's locks. libscifs maps a file while it has locked its heaps.
//! 2. `sessions`. A thread holds it while it adds a barrier's descriptor to `files`.
//! 3. `files`.
//! 4. `enrolments`. Holders of the earlier locks allocate memory, and malloc may call the interposed munmap.
//! 5. `anchors`.
//! 6. The writer's lock of the mapping table, whose holder calls nothing else.

use std::cell::Cell;
use std::mem::ManuallyDrop;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard};

use super::anchors::Anchors;
use super::enrolments::Enrolments;
use super::state::{Files, PROCESS};
use super::thread::{THREAD, Thread};
use crate::mapping::inherit::Inheritance;
use crate::mapping::reentry::{self, ReentryGuard};
use crate::mapping::session::Session;
use crate::mapping::table;
use crate::sys::{self, Lock};

/// The part of the fork handler that belongs to libscifs or to the preload library. The hooks run while none
/// of the state of this crate is locked. They are skipped if a signal handler forks during mmap or fork.
#[derive(Clone, Copy, Debug)]
pub struct ForkHooks {
    pub prepare: fn(),
    pub parent: fn(),
    pub child: fn(),
}

/// Held across fork, so that hooks that are set meanwhile do not miss `prepare`.
static HOOKS: Lock<Option<ForkHooks>> = Lock::new(None);
static GENERATION: AtomicU64 = AtomicU64::new(0);

thread_local! {
    /// It has no destructor, so it remains available to a thread that forks while it exits.
    static LOCKS: Cell<Option<ManuallyDrop<Locks>>> = const { Cell::new(None) };
}

/// What the forking thread holds.
struct Locks {
    /// `None` if a signal handler forks during mmap or fork. The interrupted code may hold these locks.
    mappings: Option<MappingLocks>,
    enrolments: MutexGuard<'static, Enrolments>,
    anchors: MutexGuard<'static, Anchors>,
    table: table::Writer<'static>,
}

struct MappingLocks {
    hooks: MutexGuard<'static, Option<ForkHooks>>,
    sessions: MutexGuard<'static, Vec<Session>>,
    files: MutexGuard<'static, Files>,
    inheritance: Inheritance,
    /// Last, so that it is dropped after the locks.
    reentry: ReentryGuard,
}

/// Returns a number that differs between a process and its forked children.
#[inline]
pub fn fork_generation() -> u64 {
    GENERATION.load(Ordering::Relaxed)
}

pub(super) fn install_handler() {
    sys::record_pid();
    sys::at_fork(prepare, in_parent, in_child);
}

pub(super) fn set_hooks(hooks: ForkHooks) {
    let _reentry = reentry::enter();
    *HOOKS.lock() = Some(hooks);
}

extern "C" fn prepare() {
    let mappings = lock_mappings();
    let enrolments = PROCESS.enrolments.lock();
    let anchors = PROCESS.anchors.lock();
    // If the preload library's table is in use instead, that library's handler locks it.
    let table = table::own_table().lock();
    LOCKS.set(Some(ManuallyDrop::new(Locks { mappings, enrolments, anchors, table })));
}

fn lock_mappings() -> Option<MappingLocks> {
    let reentry = reentry::enter()?;
    let hooks = HOOKS.lock();
    if let Some(hooks) = *hooks {
        (hooks.prepare)();
    }
    let mut sessions = PROCESS.sessions.lock();
    // This waits for the daemon, so it precedes the other locks.
    let inheritance = Inheritance::prepare(&mut sessions);
    let files = PROCESS.files.lock();
    Some(MappingLocks { hooks, sessions, files, inheritance, reentry })
}

extern "C" fn in_parent() {
    let Some(locks) = LOCKS.take() else { return };
    let Locks { mappings, enrolments, anchors, table } = ManuallyDrop::into_inner(locks);
    drop(table);
    drop(anchors);
    drop(enrolments);
    let Some(mappings) = mappings else { return };
    let hooks = *mappings.hooks;
    drop(mappings);
    if let Some(hooks) = hooks {
        (hooks.parent)();
    }
}

extern "C" fn in_child() {
    sys::record_pid();
    GENERATION.fetch_add(1, Ordering::Relaxed);
    let Some(locks) = LOCKS.take() else { return };
    let Locks { mappings, mut enrolments, anchors, table } = ManuallyDrop::into_inner(locks);
    drop(table);
    drop(anchors);

    // The child is a new process to the other users of a file, and holds none of the parent's locks.
    enrolments.forget_in_child();
    drop(enrolments);
    THREAD.with(Thread::forget_in_child);

    let Some(mappings) = mappings else { return };
    let hooks = *mappings.hooks;
    restore_mappings(mappings);
    if let Some(hooks) = hooks {
        (hooks.child)();
    }
}

/// Gives the child its own sessions, and recreates the mappings that it did not inherit.
fn restore_mappings(locks: MappingLocks) {
    let MappingLocks { hooks, mut sessions, mut files, inheritance, reentry } = locks;
    sessions.clear();
    inheritance.restore(&mut sessions);
    files.range_locks.close_in_child();
    files.barriers.close_in_child();
    let lost = files.mappings.not_inherited();

    // Creating a mapping takes these again.
    drop(files);
    drop(sessions);
    drop(hooks);
    drop(reentry);
    for mapping in lost {
        if let Some(mapping) = mapping.recreate(&PROCESS.sessions) {
            PROCESS.files.lock().mappings.insert(Arc::new(mapping));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fork_that_interrupts_the_preparation_of_another_does_not_deadlock() {
        fn run_handlers() {
            prepare();
            in_parent();
        }
        // The hook stands in for a signal handler.
        set_hooks(ForkHooks { prepare: run_handlers, parent: || {}, child: || {} });
        run_handlers();
        *HOOKS.lock() = None;
    }
}
