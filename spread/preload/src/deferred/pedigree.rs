//! Decides which tasks a waiting thread may run.
//!
//! OpenMP lets a thread interrupt a task only for its descendants, because the task may hold a lock. All that a
//! thread creates while a task is on its stack therefore descends from that task. So it is enough to know, for
//! each thread, when it last created one of a task's ancestors. Following pointers to the ancestors would
//! instead take their pages from other ranks.

use std::sync::Arc;

/// The creator of a task, and the number of tasks that it had deferred before in the region.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Birth {
    pub(crate) thread: usize,
    pub(crate) serial: u64,
}

/// The latest birth on each thread among the ancestors that have run on another thread than their creator.
#[derive(Clone, Debug, Default)]
pub(crate) struct Lineage(Option<Arc<[Birth]>>);

impl Lineage {
    fn births(&self) -> impl Iterator<Item = &Birth> {
        self.0.as_deref().unwrap_or_default().iter()
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Pedigree {
    pub(crate) birth: Birth,
    pub(crate) lineage: Lineage,
    /// The number of barriers that the team had passed.
    pub(crate) barriers: u64,
}

impl Pedigree {
    /// Returns the lineage of the task's children, if it runs on this thread.
    pub(crate) fn into_lineage(self, thread: usize) -> Lineage {
        if thread == self.birth.thread {
            return self.lineage;
        }
        let others = self.lineage.births().filter(|birth| birth.thread != self.birth.thread);
        Lineage(Some(others.copied().chain([self.birth]).collect()))
    }

    pub(super) fn suits(&self, thread: usize, wish: Wish) -> bool {
        match wish {
            Wish::AnyAfter { barriers } => self.barriers == barriers,
            Wish::Descendant { first_serial } => (self.lineage.births().chain([&self.birth]))
                .any(|birth| birth.thread == thread && birth.serial >= first_serial),
        }
    }
}

/// The tasks that a thread may run while it waits.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Wish {
    /// The thread is at a barrier. Others may already have left that, and it must not take their new tasks.
    AnyAfter { barriers: u64 },
    /// The thread is in a task, which began when this was its next serial number.
    Descendant { first_serial: u64 },
}

impl Wish {
    /// The encoding of no wish.
    pub(super) const NONE: u64 = 0;

    pub(super) fn encode(self) -> u64 {
        match self {
            Self::AnyAfter { barriers } => 2 * barriers + 1,
            Self::Descendant { first_serial } => 2 * first_serial + 2,
        }
    }

    pub(super) fn decode(word: u64) -> Option<Self> {
        let value = word.checked_sub(1)? / 2;
        Some(if word % 2 == 1 {
            Self::AnyAfter { barriers: value }
        } else {
            Self::Descendant { first_serial: value }
        })
    }
}
