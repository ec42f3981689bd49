//! `pthread_spinlock_t`. glibc's implementation works across nodes, provided that the page is strict.

use std::ffi::c_int;

use libc::pthread_spinlock_t;

use super::find_pinned;
use crate::interpose::interpose;

fn pinned(lock: *mut pthread_spinlock_t) -> *mut pthread_spinlock_t {
    find_pinned(lock);
    lock
}

interpose! {
    fn pthread_spin_init(lock: *mut pthread_spinlock_t, is_shared: c_int) -> c_int {
        pthread_spin_init::glibc(pinned(lock), is_shared)
    }

    fn pthread_spin_lock(lock: *mut pthread_spinlock_t) -> c_int {
        pthread_spin_lock::glibc(pinned(lock))
    }

    fn pthread_spin_trylock(lock: *mut pthread_spinlock_t) -> c_int {
        pthread_spin_trylock::glibc(pinned(lock))
    }

    fn pthread_spin_unlock(lock: *mut pthread_spinlock_t) -> c_int {
        pthread_spin_unlock::glibc(pinned(lock))
    }
}
