//! Mutexes, condition variables, reader-writer locks, semaphores and barriers that are stored in shared
//! memory. All are valid when zeroed, and make system calls only to sleep or to wake a sleeper.
//!
//! The algorithms use nothing but atomic instructions and a [`Host`], so the tests run them under a
//! deterministic scheduler that kills processes at any step. `client/PRIMITIVES.md` explains the design.
//! [`crate::threads`] connects them to the calling thread and to the daemon.

mod barrier;
mod condvar;
mod host;
mod mutex;
mod rwlock;
mod semaphore;
#[cfg(test)]
mod tests;
mod word;

pub use barrier::Barrier;
pub use condvar::{Condvar, Ticket};
pub use host::{Clock, Host, Limit, ProcessId, ThreadId};
pub use mutex::{Acquired, Mutex, Robustness};
pub use rwlock::{RwLock, Share};
pub use semaphore::Semaphore;
