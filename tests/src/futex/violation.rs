//! Invariant violations specific to the futex protocol.

use scifs::sync::futex::{FutexWord, Key, Round, WaitError, WaiterId};
use thiserror::Error;

#[derive(Debug, Error)]
pub(super) enum Violation {
    #[error("{1:?} was woken on {0:?} before the earlier waiter {2:?}")]
    Overtaken(FutexWord, WaiterId, WaiterId),
    #[error("{1:?} was woken on {0:?} while still checking the value")]
    WokenWhileChecking(FutexWord, WaiterId),
    #[error("{1} waiters were woken on {0:?}, but notifications allowed only {2}")]
    TooMany(FutexWord, u64, u64),
    #[error("{1} waiters were woken on {0:?}, but notifications reported {2}")]
    Miscounted(FutexWord, u64, u64),
    #[error("{1:?} slept through a notification of all waiters on {0:?}")]
    LostWakeup(FutexWord, WaiterId),
    #[error("{1:?} still waits on {0:?} although the value changed and all waiters were notified")]
    MissedUpdate(FutexWord, WaiterId),
    #[error("{0:?} of {1:?} released some parties but not {2:?}")]
    PartialRelease(Round, Key, WaiterId),
    #[error("{0:?} of {1:?} was released with {2} of {3} parties")]
    Incomplete(Round, Key, usize, u32),
    #[error("{0:?} of {1:?} had {2} leaders")]
    LeaderCount(Round, Key, usize),
    #[error("all parties of {0:?} have arrived, but they still wait")]
    NotReleased(Key),
    #[error("{0:?} passed {1:?} without a complete round")]
    NoRound(WaiterId, Key),
    #[error("process {0} passed a round that not all members of its group had reached")]
    PassedEarly(usize),
    #[error("the barrier broke for process {0} although no party of its group had died")]
    FalseBreak(usize),
    #[error("process {0} waits forever at a barrier that should have been broken or released")]
    MissedBreak(usize),
    #[error("{0:?} failed unexpectedly: {1}")]
    UnexpectedError(WaiterId, WaitError),
}
