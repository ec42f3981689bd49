//! The command for which this process runs a program.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

static IS_EXEC: AtomicBool = AtomicBool::new(false);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// It is a part of a job of `scifs spread`, which keeps the program's addresses below the gate.
    Rank,
    /// It is the runtime of `scifs exec`. There is no job, and the kernel chooses the program's addresses.
    Exec,
}

impl Role {
    /// Signal handlers may call this.
    pub(crate) fn current() -> Self {
        if IS_EXEC.load(Relaxed) { Self::Exec } else { Self::Rank }
    }

    /// The process must not have started a thread or caught a signal yet.
    pub(crate) fn assume(self) {
        IS_EXEC.store(self == Self::Exec, Relaxed);
    }
}
