//! Threads and locks within one process. Tests replace them with simulated ones.

use std::sync::{Mutex, MutexGuard};

use crate::Error;

#[cfg(not(test))]
#[inline]
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

#[cfg(test)]
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    loop {
        match mutex.try_lock() {
            Ok(guard) => return guard,
            Err(std::sync::TryLockError::Poisoned(poisoned)) => return poisoned.into_inner(),
            Err(_) if std::thread::panicking() => std::thread::yield_now(),
            Err(_) => {
                scifs_interleave::sleep(std::time::Duration::from_micros(1 + scifs_interleave::random(200)))
            }
        }
    }
}

#[cfg(not(test))]
pub(crate) fn spawn(name: &str, body: impl FnOnce() + Send + 'static) -> Result<Join, Error> {
    let thread = std::thread::Builder::new().name(name.into()).spawn(body);
    let errno = |error| scifs_client::Errno::from_io_error(&error).unwrap_or(scifs_client::Errno::AGAIN);
    let thread = thread.map_err(|error| Error::Thread(errno(error)))?;
    Ok(Box::new(|| drop(thread.join())))
}

#[cfg(test)]
pub(crate) fn spawn(_: &str, body: impl FnOnce() + Send + 'static) -> Result<Join, Error> {
    let thread = scifs_interleave::spawn(scifs_interleave::identity().0, body);
    Ok(Box::new(|| thread.join()))
}

/// Waits for a thread to exit.
pub(crate) type Join = Box<dyn FnOnce() + Send + Sync>;

/// Returns whether a destructor must leave shared state alone: the simulator ends threads by unwinding them.
pub(crate) fn is_stopping() -> bool {
    cfg!(test) && std::thread::panicking()
}
