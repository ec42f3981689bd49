//! The methods with which the calling thread locks and unlocks the [`primitives`](crate::primitives) in a
//! SciFS mapping.

#![allow(unsafe_code)]

use super::context::{Context, locate};
use super::lazy;
use crate::error::Error;
use crate::mapping::table::Range;
use crate::primitives::{Acquired, Condvar, Limit, Mutex, Robustness, RwLock, Share};
use crate::process::thread::{Cached, Hold, THREAD, Thread};

/// Locates a mutex if using it needs no system call.
#[inline]
fn locate_fast(thread: &Thread, address: usize) -> Option<Cached> {
    thread.cached(address).filter(|entry| lazy::is_strict(&entry.range, address, 1))
}

fn address_of<T>(object: &T) -> usize {
    std::ptr::from_ref(object) as usize
}

fn relock_error(limit: Limit) -> Error {
    if limit == Limit::Try { Error::Busy } else { Error::Deadlock }
}

impl Mutex {
    /// Locks a mutex in a SciFS mapping for the calling thread.
    #[inline]
    pub fn lock(&self, limit: Limit, robustness: Robustness) -> Result<Acquired, Error> {
        // The common case avoids `Result`, which is costly to move.
        let is_locked = THREAD.with(|thread| {
            if let Some(entry) = locate_fast(thread, address_of(self))
                && self.acquire_fast(entry.me)
            {
                thread.push(entry.place(address_of(self)), Hold::Exclusive(robustness));
                return true;
            }
            false
        });
        if is_locked { Ok(Acquired::Clean) } else { self.lock_slow(limit, robustness) }
    }

    #[cold]
    fn lock_slow(&self, limit: Limit, robustness: Robustness) -> Result<Acquired, Error> {
        let context = Context::of(self)?;
        THREAD.with(|thread| {
            let entry = locate(thread, address_of(self))?;
            let place = entry.place(address_of(self));
            if thread.get(place).is_some() && self.is_owned_by(entry.me) {
                return Err(relock_error(limit));
            }
            let acquired = self.acquire(&context, entry.me, limit, robustness)?;
            thread.push(place, Hold::Exclusive(robustness));
            Ok(acquired)
        })
    }

    /// Unlocks a mutex that the calling thread has locked.
    #[inline]
    pub fn unlock(&self) -> Result<(), Error> {
        let is_unlocked = THREAD.with(|thread| {
            if let Some(entry) = locate_fast(thread, address_of(self))
                && self.release_fast(entry.me)
            {
                thread.pop(entry.place(address_of(self)));
                return true;
            }
            false
        });
        if is_unlocked { Ok(()) } else { self.unlock_slow() }
    }

    #[cold]
    fn unlock_slow(&self) -> Result<(), Error> {
        let context = Context::of(self)?;
        THREAD.with(|thread| {
            let entry = locate(thread, address_of(self))?;
            let place = entry.place(address_of(self));
            let was_held = thread.pop(place).is_some();
            if !was_held || !self.is_owned_by(entry.me) {
                return Err(Error::NotOwner);
            }
            self.release(&context)
        })
    }
}

impl Condvar {
    /// Unlocks a robust mutex, waits for a notification and locks the mutex again. The mutex is also held
    /// after [`Error::TimedOut`].
    pub fn wait(&self, mutex: &Mutex, limit: Limit) -> Result<Acquired, Error> {
        let context = Context::of(self)?;
        let ticket = self.prepare(&context);
        mutex.unlock()?;
        let woken = self.sleep(&context, ticket, limit);
        match mutex.lock(Limit::Forever, Robustness::Robust)? {
            Acquired::Clean => woken.map(|()| Acquired::Clean),
            Acquired::OwnerDied => Ok(Acquired::OwnerDied),
        }
    }

    /// Wakes at least `count` waiters, or all if there are fewer.
    pub fn notify(&self, count: u32) -> Result<(), Error> {
        self.wake(&Context::of(self)?, count)
    }
}

impl<const SLOTS: usize> RwLock<SLOTS> {
    /// Takes a read lock for the calling thread, which may already have one.
    pub fn read(&self, limit: Limit, robustness: Robustness) -> Result<Acquired, Error> {
        THREAD.with(|thread| {
            let entry = locate(thread, address_of(self))?;
            let place = entry.place(address_of(self));
            match thread.get(place) {
                Some(Hold::Exclusive(_)) => Err(relock_error(limit)),
                // A recursive read lock must not queue behind a waiting writer, so it is only counted.
                Some(Hold::Shared { share, depth, release }) => {
                    thread.pop(place);
                    thread.push(place, Hold::Shared { share, depth: depth + 1, release });
                    Ok(Acquired::Clean)
                }
                None => {
                    let (share, acquired) =
                        self.acquire_shared(&Context::of(self)?, entry.me, limit, robustness)?;
                    thread.push(place, Hold::Shared { share, depth: 1, release: Self::release_at });
                    Ok(acquired)
                }
            }
        })
    }

    /// Takes the write lock for the calling thread.
    pub fn write(&self, limit: Limit, robustness: Robustness) -> Result<Acquired, Error> {
        THREAD.with(|thread| {
            let entry = locate(thread, address_of(self))?;
            let place = entry.place(address_of(self));
            if thread.get(place).is_some() {
                return Err(relock_error(limit));
            }
            let acquired = self.acquire(&Context::of(self)?, entry.me, limit, robustness)?;
            thread.push(place, Hold::Exclusive(robustness));
            Ok(acquired)
        })
    }

    /// Releases one read lock, or the write lock, of the calling thread.
    pub fn unlock(&self) -> Result<(), Error> {
        let context = Context::of(self)?;
        THREAD.with(|thread| {
            let entry = locate(thread, address_of(self))?;
            let place = entry.place(address_of(self));
            match thread.pop(place).ok_or(Error::NotOwner)? {
                Hold::Exclusive(_) => self.release(&context),
                Hold::Shared { share, depth: 1, .. } => self.release_shared(&context, share),
                Hold::Shared { share, depth, release } => {
                    thread.push(place, Hold::Shared { share, depth: depth - 1, release });
                    Ok(())
                }
            }
        })
    }

    /// # Safety
    /// There must be a lock of this type at `address`.
    unsafe fn release_at(address: usize, range: Range, share: Share) -> Result<(), Error> {
        // SAFETY: guaranteed by the caller.
        let lock = unsafe { &*(address as *const Self) };
        let context = Context(range);
        context.pin(lock)?;
        lock.release_shared(&context, share)
    }
}
