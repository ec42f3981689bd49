//! Detects a signal handler that calls mmap(2) or fork(2) while its thread is already in one of them. The
//! thread may then hold the lock on the sessions, and locking it again would deadlock.

use std::cell::Cell;

thread_local! {
    static IS_ENTERED: Cell<bool> = const { Cell::new(false) };
}

/// Marks this thread as creating a mapping or forking.
pub(crate) struct ReentryGuard;

/// Returns `None` on re-entry.
pub(crate) fn enter() -> Option<ReentryGuard> {
    // Construct the guard only on success, because dropping one clears the flag.
    if IS_ENTERED.replace(true) { None } else { Some(ReentryGuard) }
}

impl Drop for ReentryGuard {
    fn drop(&mut self) {
        IS_ENTERED.set(false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rejected_reentry_leaves_the_guard_in_effect() {
        let outer = enter().unwrap();
        assert!(enter().is_none());
        assert!(enter().is_none());
        drop(outer);
        assert!(enter().is_some());
    }
}
