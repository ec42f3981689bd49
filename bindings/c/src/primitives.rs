//! The mutexes, condition variables and reader-writer locks of `scifs.h`. Like their pthread counterparts,
//! these functions return an error number.

#![allow(unsafe_code)]
// The safety contracts are in scifs.h.
#![allow(clippy::missing_safety_doc)]

use std::ffi::c_int;

use scifs_client::Error;
use scifs_client::primitives::Robustness::Robust;
use scifs_client::primitives::{self, Acquired, Condvar, Limit, Mutex};

use crate::errors::errno_call;

/// The slots that fill a `scifs_rwlock_t`.
type RwLock = primitives::RwLock<14>;
const _: () = assert!(size_of::<RwLock>() == 128);

/// # Safety
/// The pointer must be null, misaligned, or point to a `T`.
#[inline]
unsafe fn borrow<'a, T>(object: *const T) -> Result<&'a T, Error> {
    // SAFETY: guaranteed by the caller.
    let object = if object.is_aligned() { unsafe { object.as_ref() } } else { None };
    object.ok_or(Error::Argument { what: "the pointer is null or not aligned to 8 bytes" })
}

fn after(timeout_ns: i64) -> Limit {
    Limit::after(crate::arguments::timeout(timeout_ns))
}

#[inline]
fn report(acquired: Result<Acquired, Error>) -> Result<(), Error> {
    if acquired? == Acquired::Clean { Ok(()) } else { Err(Error::OwnerDied) }
}

macro_rules! export {
    ($($name:ident($($object:ident: $type:ty),+ $(; $timeout:ident)?) $body:block)*) => {$(
        #[unsafe(no_mangle)]
        pub unsafe extern "C" fn $name($($object: *const $type),+ $(, $timeout: i64)?) -> c_int {
            errno_call(|| {
                // SAFETY: the C API requires pointers to these types.
                $(let $object = unsafe { borrow($object) }?;)+
                $body
            })
        }
    )*};
}

export! {
    scifs_mutex_lock(mutex: Mutex) { report(mutex.lock(Limit::Forever, Robust)) }
    scifs_mutex_trylock(mutex: Mutex) { report(mutex.lock(Limit::Try, Robust)) }
    scifs_mutex_timedlock(mutex: Mutex; timeout) { report(mutex.lock(after(timeout), Robust)) }
    scifs_mutex_unlock(mutex: Mutex) { mutex.unlock() }

    scifs_cond_wait(cond: Condvar, mutex: Mutex) { report(cond.wait(mutex, Limit::Forever)) }
    scifs_cond_timedwait(cond: Condvar, mutex: Mutex; timeout) { report(cond.wait(mutex, after(timeout))) }
    scifs_cond_signal(cond: Condvar) { cond.notify(1) }
    scifs_cond_broadcast(cond: Condvar) { cond.notify(u32::MAX) }

    scifs_rwlock_rdlock(lock: RwLock) { report(lock.read(Limit::Forever, Robust)) }
    scifs_rwlock_tryrdlock(lock: RwLock) { report(lock.read(Limit::Try, Robust)) }
    scifs_rwlock_timedrdlock(lock: RwLock; timeout) { report(lock.read(after(timeout), Robust)) }
    scifs_rwlock_wrlock(lock: RwLock) { report(lock.write(Limit::Forever, Robust)) }
    scifs_rwlock_trywrlock(lock: RwLock) { report(lock.write(Limit::Try, Robust)) }
    scifs_rwlock_timedwrlock(lock: RwLock; timeout) { report(lock.write(after(timeout), Robust)) }
    scifs_rwlock_unlock(lock: RwLock) { lock.unlock() }
}
