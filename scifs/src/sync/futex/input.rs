//! Local inputs of the futex protocol and their results.

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::ids::{BarrierName, FutexWord, Token};

/// An input from this node. `Wait`, `Notify`, `Gather`, `Arrive` and `Leave` each complete exactly once.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Input {
    /// Sleeps until notified, provided that the futex word has the expected value. The driver checks the
    /// value when it receives an upcall.
    Wait { word: FutexWord, token: Token },
    /// Wakes up to `count` waiters in FIFO order.
    Notify { word: FutexWord, count: u32, token: Token },
    /// Waits until all other parties of a barrier have arrived or are gathering too. This is only a hint: it may
    /// complete earlier, and the driver must cancel it after a while. `Arrive` follows in any case.
    Gather { name: BarrierName, token: Token },
    /// Waits at a barrier until `parties` waiters have arrived. Unless the arrival is anonymous, `process`
    /// becomes a participant, whose death breaks the barrier.
    Arrive { name: BarrierName, parties: u32, process: Option<u64>, token: Token },
    /// Ends a process's participation in barriers without breaking them.
    Leave { process: u64, token: Token },
    /// Breaks the barriers that a process has not left.
    Died { process: u64 },
    /// Delivers the result of the value check that an upcall requested.
    Checked { token: Token, check: u64, result: CheckResult },
    /// Cancels a wait. It fails with `reason` unless a wake-up wins the race.
    Cancel { token: Token, reason: WaitError },
}

/// The result of comparing a futex word with its expected value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum CheckResult {
    Match,
    Mismatch,
    /// The futex word could not be read.
    Failed,
}

/// The result of a request. On success, a wait returns 0, a notification returns the number of woken waiters,
/// and a barrier returns 1 to the round's leader and 0 to the other parties.
pub type WaitResult = Result<u32, WaitError>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Error, Serialize, Deserialize)]
pub enum WaitError {
    #[error("the futex word does not have the expected value")]
    ValueChanged,
    #[error("the wait timed out")]
    TimedOut,
    #[error("the wait was interrupted")]
    Interrupted,
    #[error("failed to read the futex word")]
    Unreadable,
    #[error("the barrier's party count is zero, too large, or differs from that of the other waiters")]
    InvalidParties,
    #[error("the wait queue is full; try again later")]
    TooManyWaiters,
    #[error("a party of the barrier has died")]
    PartyDied,
}
