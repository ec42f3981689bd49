//! Connects the [`primitives`](crate::primitives) to the daemon, gives each thread its identity in a file,
//! and abandons the locks of a thread that exits.

#![allow(unsafe_code)]

use std::ffi::c_void;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rustix::io::{Errno, retry_on_intr};
use scifs_abi::{self as abi, FileKey, KeyedBarrier, KeyedNotify, KeyedWait, Notify, Wait};

use super::lazy;
use crate::error::Error;
use crate::mapping::control;
use crate::mapping::table::{self, Range};
use crate::primitives::{Host, Mutex, ProcessId, Robustness, ThreadId, Woken};
use crate::process::thread::{Cached, Held, Hold, THREAD, Thread};
use crate::{process, sys};

/// Distinguishes claims on file offsets from claims on process IDs.
const OFFSET_CLAIM: u64 = 1 << 61;
/// Other destructors of a thread may still unlock. POSIX guarantees four rounds of them.
const DESTRUCTOR_ROUNDS: usize = 3;

/// The [`Host`] for the objects in one mapping.
#[derive(Clone, Copy, Debug)]
pub struct Context(pub(super) Range);

impl Context {
    /// Finds the mapping that contains an object. Call [`Self::pin`] before using the object.
    /// Async-signal-safe.
    #[inline]
    pub fn find<T>(object: *const T) -> Option<Self> {
        table::find(object as usize).map(Self)
    }

    /// Finds the mapping that must contain an object, and pins the object.
    #[inline]
    pub fn of<T>(object: *const T) -> Result<Self, Error> {
        let context = Self(process::require_range(object as usize)?);
        context.pin(object)?;
        Ok(context)
    }

    /// Returns whether an object is known to need no [`Self::pin`]. Async-signal-safe.
    #[inline]
    pub fn is_strict<T>(&self, object: *const T) -> bool {
        lazy::is_strict(&self.0, object as usize, size_of::<T>().max(1))
    }

    /// Makes atomic instructions on an object work across nodes, even in a lazy file. Async-signal-safe.
    #[inline]
    pub fn pin<T>(&self, object: *const T) -> Result<(), Error> {
        if self.is_strict(object) {
            return Ok(());
        }
        lazy::request_pin(&self.0, object as usize, size_of::<T>().max(1), None)
    }

    /// Blocks until `parties` threads have arrived at the barrier that an object stands for. Returns true in
    /// one of them. The daemon counts the arrivals, which takes fewer messages than moving a counter's page.
    pub fn arrive<T>(&self, object: *const T, parties: u32) -> Result<bool, Error> {
        retry_on_intr(|| self.arrive_once(object, parties)).map_err(Error::node("barrier wait"))
    }

    /// Works like [`Self::arrive`], but a signal withdraws the arrival, which then fails with `EINTR`.
    pub fn arrive_once<T>(&self, object: *const T, parties: u32) -> Result<bool, Errno> {
        let file = self.0.file;
        let key = FileKey { secret: file.write_secret, ..file.key };
        let request = KeyedBarrier { key, offset: self.0.offset_of(object as usize), parties, reserved: 0 };
        let leader = control::call(file.device, |control| sys::ioctl::keyed_barrier(control, &request))?;
        Ok(leader == 1)
    }

    /// Publishes the stores to an object that is not pinned.
    pub fn publish(&self) -> Result<(), Error> {
        if self.0.file.is_lazy { lazy::release_through(self.0.file, None) } else { Ok(()) }
    }

    /// Returns the calling thread's identity within the mapped file.
    #[inline]
    pub fn thread(&self) -> Result<ThreadId, Error> {
        THREAD.with(|thread| Ok(locate(thread, self.0.start)?.me))
    }
}

impl Host for Context {
    fn wait(&self, address: usize, expected: u32, timeout: Duration) -> Result<Woken, Error> {
        let offset = self.0.offset_of(address);
        let timeout_ns = timeout.as_nanos().try_into().unwrap_or(abi::FOREVER);
        let wait = Wait { offset, expected: expected.into(), width: 4, reserved: 0, timeout_ns };
        let request = KeyedWait { key: self.0.file.key, wait };
        match control::call(self.0.file.device, |control| sys::ioctl::keyed_wait(control, &request)) {
            Ok(_) => Ok(Woken::Notified),
            Err(Errno::AGAIN) => Ok(Woken::OtherValue),
            Err(Errno::TIMEDOUT) => Ok(Woken::TimedOut),
            Err(Errno::INTR) => Ok(Woken::Interrupted),
            Err(errno) => Err(Error::node("futex wait")(errno)),
        }
    }

    fn wake(&self, address: usize, count: u32) -> Result<u32, Error> {
        let notify = Notify { offset: self.0.offset_of(address), count, reserved: 0 };
        let request = KeyedNotify { key: self.0.file.key, notify };
        let notify =
            || control::call(self.0.file.device, |control| sys::ioctl::keyed_notify(control, &request));
        retry_on_intr(notify).map_err(Error::node("futex notify"))
    }

    fn is_alive(&self, process: ProcessId) -> Result<bool, Error> {
        control::is_claimed(self.0.file, process.get()).map_err(Error::node("checking a lock's owner"))
    }

    fn claim(&self, address: usize) -> Result<usize, Error> {
        // A child's duplicate of the descriptor would keep the claim alive.
        let _no_fork = process::current().enrolments.lock();
        let number = OFFSET_CLAIM | self.0.offset_of(address);
        let claim = control::claim(self.0.file, number, abi::claim::SHARED)
            .map_err(Error::node("registering a reader"))?;
        let address = claim.address();
        claim.leak();
        Ok(address)
    }

    fn unclaim(&self, claim: usize) {
        // SAFETY: `claim` created this inaccessible mapping, and its result is passed here once.
        drop(unsafe { sys::Range::from_raw(claim, sys::page_bytes()) });
    }

    fn is_claimed(&self, address: usize) -> Result<bool, Error> {
        let number = OFFSET_CLAIM | self.0.offset_of(address);
        control::is_claimed(self.0.file, number).map_err(Error::node("checking for readers"))
    }

    fn on_stall(&self, address: usize) {
        static IS_REPORTED: AtomicBool = AtomicBool::new(false);
        if !IS_REPORTED.swap(true, Ordering::Relaxed) {
            let line = format!(
                "scifs[{}]: the owner of the lock at {address:#x} has died, and the lock stays locked; use a \
                 PTHREAD_MUTEX_ROBUST mutex to recover from that\n",
                std::process::id()
            );
            let _ = rustix::io::write(rustix::stdio::stderr(), line.as_bytes());
        }
    }
}

/// Returns the mapping at an address and the calling thread's identity in its file.
#[inline]
pub(super) fn locate(thread: &Thread, address: usize) -> Result<Cached, Error> {
    match thread.cached(address) {
        Some(entry) => Ok(entry),
        None => fill_cache(thread, address),
    }
}

#[cold]
fn fill_cache(thread: &Thread, address: usize) -> Result<Cached, Error> {
    // Read the version first, so that a concurrent change invalidates the entry.
    let version = table::version();
    let range = process::require_range(address)?;
    let enrolled = process::current().enrolments.lock().enrol(range.file, version);
    let process = enrolled.map_err(Error::node("registering the process"))?;
    let tid = rustix::thread::gettid().as_raw_nonzero().get().unsigned_abs();
    let entry = Cached { version, range, me: ThreadId::new(process, tid) };
    // A thread with a full cache has armed the handler before.
    if !thread.is_cache_full() {
        arm_thread_exit(1);
    }
    thread.add_to_cache(entry);
    Ok(entry)
}

/// Registers the handler for thread exit on first use, and returns its key.
pub(crate) fn thread_exit_key() -> libc::pthread_key_t {
    static KEY: OnceLock<libc::pthread_key_t> = OnceLock::new();
    *KEY.get_or_init(|| {
        let mut key = libc::pthread_key_t::MAX;
        // SAFETY: the handler belongs to this library, which is never unloaded.
        unsafe { libc::pthread_key_create(&mut key, Some(on_thread_exit)) };
        key
    })
}

fn arm_thread_exit(round: usize) {
    // SAFETY: the value is only a counter. An invalid key makes the call fail.
    unsafe { libc::pthread_setspecific(thread_exit_key(), round as *const c_void) };
}

extern "C" fn on_thread_exit(round: *mut c_void) {
    let round = round as usize;
    if round < DESTRUCTOR_ROUNDS {
        arm_thread_exit(round + 1);
        return;
    }
    for held in THREAD.with(Thread::take_all) {
        // A failure leaves the lock held until the process exits.
        let _ = abandon(held);
    }
}

/// Gives up a lock of the exiting thread, provided that it is still mapped somewhere.
fn abandon(Held { place, hold }: Held) -> Result<(), Error> {
    let covers = |range: &Range| {
        range.file.key.secret == place.file
            && (range.offset..range.offset_of(range.end)).contains(&place.offset)
    };
    // Prefer the mapping that was used for locking, because others may be read-only.
    let original = table::find(place.address).filter(covers);
    let Some(range) = original.or_else(|| table::search(covers)) else { return Ok(()) };
    let address = range.start + (place.offset - range.offset) as usize;
    match hold {
        Hold::Exclusive(Robustness::Stalled) => Ok(()),
        Hold::Exclusive(Robustness::Robust) => {
            // SAFETY: the thread locked a mutex at this place, or an rwlock, which starts with one.
            let mutex = unsafe { &*(address as *const Mutex) };
            let context = Context(range);
            context.pin(mutex)?;
            mutex.abandon(&context, context.thread()?)
        }
        // SAFETY: the thread locked an rwlock of the matching type at this place.
        Hold::Shared { share, release, .. } => unsafe { release(address, range, share) },
    }
}
