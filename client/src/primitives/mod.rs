//! Mutexes, condition variables, reader-writer locks and semaphores that are stored in shared
//! memory. All are valid when zeroed, and make system calls only to sleep or to wake a sleeper.
//!
//! The algorithms use nothing but atomic instructions and a [`Host`], so the tests run them under a
//! deterministic scheduler that kills processes at any step. `client/PRIMITIVES.md` explains the design.
//! [`crate::threads`] connects them to the calling thread and to the daemon.

mod condvar;
mod host;
mod mutex;
mod rwlock;
mod semaphore;
#[cfg(test)]
mod tests;
mod word;

pub use condvar::{Condvar, Ticket};
pub use host::{Clock, Host, Limit, ProcessId, ThreadId, Woken};
pub use mutex::{Acquired, Mutex, Robustness};
pub use rwlock::{RwLock, Share};
pub use semaphore::Semaphore;

/// A type that consists only of atomic words, so that any shared memory can be borrowed as one.
pub trait Object: sealed::Sealed {}

impl<T: sealed::Sealed> Object for T {}

mod sealed {
    pub trait Sealed {}

    impl Sealed for super::Condvar {}
    impl Sealed for super::Mutex {}
    impl<const SLOTS: usize> Sealed for super::RwLock<SLOTS> {}
    impl Sealed for super::Semaphore {}
    impl Sealed for std::sync::atomic::AtomicU8 {}
    impl Sealed for std::sync::atomic::AtomicU32 {}
    impl Sealed for std::sync::atomic::AtomicU64 {}
}
