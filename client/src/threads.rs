//! Connects the [`primitives`](crate::primitives) to the daemon and to the calling thread.
//!
//! Before a process first locks something in a file, it *enrols*: it picks a random [`ProcessId`] and holds a
//! claim on that number, which tells other processes that it is alive. Each thread lists the locks that it
//! holds, so that it can abandon them when it exits.

#![allow(unsafe_code)]

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ffi::c_void;
use std::mem::ManuallyDrop;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use rustix::io::Errno;
use rustix::rand::{GetRandomFlags, getrandom};

use crate::abi::{self, KeyedNotify, KeyedWait, Notify, Wait};
use crate::attach::page_bytes;
use crate::primitives::{
    Acquired, Condvar, Host, Limit, Mutex, ProcessId, Robustness, RwLock, Share, ThreadId,
};
use crate::ranges::{self, File, Range};
use crate::{Error, Woken, control, lazy, sys};

/// Distinguishes claims on file offsets from claims on process IDs.
const OFFSET_CLAIM: u64 = 1 << 61;
/// Mappings per thread in which a lock operation needs no lookup.
const CACHED_MAX: usize = 4;
/// Other destructors of a thread may still unlock. POSIX guarantees four rounds of them.
const DESTRUCTOR_ROUNDS: usize = 3;

/// The [`Host`] for the objects in one mapping.
#[derive(Clone, Copy, Debug)]
pub struct Context(Range);

impl Context {
    /// Finds the mapping that contains an object. Call [`Self::pin`] before using the object.
    /// Async-signal-safe.
    #[inline]
    pub fn find<T>(object: *const T) -> Option<Self> {
        ranges::find(object as usize).map(Self)
    }

    /// Finds the mapping that must contain an object, and pins the object.
    #[inline]
    pub fn of<T>(object: *const T) -> Result<Self, Error> {
        let context = Self(ranges::require(object as usize)?);
        context.pin(object).map(|()| context)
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
        let File { device, key, write_secret, .. } = self.0.file;
        let (key, offset) = (abi::FileKey { secret: write_secret, ..key }, self.0.offset_of(object as usize));
        let request = abi::KeyedBarrier { key, offset, parties, reserved: 0 };
        let arrive = || control::call(device, |control| sys::ioctl::keyed_barrier(control, &request));
        rustix::io::retry_on_intr(arrive).map(|leader| leader == 1).map_err(failed("barrier wait"))
    }

    /// Publishes the stores to an object that is not pinned.
    pub fn publish(&self) -> Result<(), Error> {
        if self.0.file.is_lazy { crate::lazy::release_through(self.0.file, None) } else { Ok(()) }
    }

    /// Returns the calling thread's identity within the mapped file.
    #[inline]
    pub fn thread(&self) -> Result<ThreadId, Error> {
        THREAD.with(|thread| thread.locate(self.0.start)).map(|(me, _)| me)
    }
}

fn failed(what: &'static str) -> impl Fn(Errno) -> Error {
    move |errno| Error::Node { what, errno }
}

impl Host for Context {
    fn wait(&self, address: usize, expected: u32, timeout: Duration) -> Result<Woken, Error> {
        let (offset, timeout_ns) =
            (self.0.offset_of(address), timeout.as_nanos().try_into().unwrap_or(abi::FOREVER));
        let wait = Wait { offset, expected: expected.into(), width: 4, reserved: 0, timeout_ns };
        let request = KeyedWait { key: self.0.file.key, wait };
        match control::call(self.0.file.device, |control| sys::ioctl::keyed_wait(control, &request)) {
            Ok(_) => Ok(Woken::Notified),
            Err(Errno::AGAIN) => Ok(Woken::OtherValue),
            Err(Errno::TIMEDOUT) => Ok(Woken::TimedOut),
            Err(Errno::INTR) => Ok(Woken::Interrupted),
            Err(errno) => Err(failed("futex wait")(errno)),
        }
    }

    fn wake(&self, address: usize, count: u32) -> Result<u32, Error> {
        let notify = Notify { offset: self.0.offset_of(address), count, reserved: 0 };
        let request = KeyedNotify { key: self.0.file.key, notify };
        let notify =
            || control::call(self.0.file.device, |control| sys::ioctl::keyed_notify(control, &request));
        rustix::io::retry_on_intr(notify).map_err(failed("futex notify"))
    }

    fn is_alive(&self, process: ProcessId) -> Result<bool, Error> {
        control::is_claimed(self.0.file, process.get()).map_err(failed("checking a lock's owner"))
    }

    fn claim(&self, address: usize) -> Result<usize, Error> {
        let _no_forks = enrolments();
        let pin = control::claim(self.0.file, OFFSET_CLAIM | self.0.offset_of(address), abi::claim::SHARED);
        pin.map(|pin| ManuallyDrop::new(pin).address()).map_err(failed("registering a reader"))
    }

    fn unclaim(&self, claim: usize) {
        // SAFETY: `claim` created this inaccessible mapping, and its result is passed here once.
        drop(unsafe { sys::Range::from_raw(claim, page_bytes()) });
    }

    fn is_claimed(&self, address: usize) -> Result<bool, Error> {
        let number = OFFSET_CLAIM | self.0.offset_of(address);
        control::is_claimed(self.0.file, number).map_err(failed("checking for readers"))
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

#[derive(Debug)]
struct Enrolment {
    process: ProcessId,
    /// The version of the range table at which the claim was known to exist.
    version: u64,
    _claim: sys::Range,
}

/// Keyed by the secret of the file's key, which differs between files and between mounts.
type Enrolments = BTreeMap<u64, Enrolment>;

static ENROLMENTS: std::sync::Mutex<Enrolments> = std::sync::Mutex::new(BTreeMap::new());
static FORKS: AtomicU64 = AtomicU64::new(0);

/// Locks the enrolments, which also blocks fork(2).
fn enrolments() -> MutexGuard<'static, Enrolments> {
    ENROLMENTS.lock().unwrap_or_else(PoisonError::into_inner)
}

fn enrol(file: File, version: u64) -> Result<ProcessId, Errno> {
    let mut enrolments = enrolments();
    // An expulsion ends the claim and fences the existing mappings. A later mapping needs a new identity.
    if let Some(enrolment) = enrolments.get_mut(&file.key.secret)
        && (enrolment.version >= version || control::is_claimed(file, enrolment.process.get())?)
    {
        enrolment.version = enrolment.version.max(version);
        return Ok(enrolment.process);
    }
    loop {
        let mut random = [0; 8];
        getrandom(&mut random, GetRandomFlags::empty())?;
        let Some(process) = ProcessId::new(u64::from_ne_bytes(random)) else { continue };
        match control::claim(file, process.get(), abi::claim::EXCLUSIVE) {
            Ok(claim) => {
                enrolments.insert(file.key.secret, Enrolment { process, version, _claim: claim });
                return Ok(process);
            }
            Err(Errno::AGAIN) => {}
            Err(errno) => return Err(errno),
        }
    }
}

/// Releases what the process keeps for files that it no longer maps. Other processes then treat it as dead,
/// except in files where the calling thread holds a lock: it is presumably about to map them again.
pub fn release_unmapped() {
    let is_held =
        |file| THREAD.with(|thread| thread.held.borrow().iter().any(|held| held.place.file == file));
    enrolments()
        .retain(|file, _| is_held(*file) || ranges::search(|range| range.file.key.secret == *file).is_some());
    control::close_unused();
}

/// Returns a number that differs between a process and its forked children.
#[inline]
pub fn fork_generation() -> u64 {
    FORKS.load(Ordering::Relaxed)
}

/// Registers the fork and thread exit handlers, and returns the key of the latter. Idempotent.
pub fn init() -> libc::pthread_key_t {
    static KEY: OnceLock<libc::pthread_key_t> = OnceLock::new();
    *KEY.get_or_init(|| {
        ranges::init();
        let mut key = libc::pthread_key_t::MAX;
        // SAFETY: the handlers belong to this library, which is never unloaded.
        unsafe {
            libc::pthread_atfork(Some(before_fork), Some(after_fork), Some(in_child));
            libc::pthread_key_create(&mut key, Some(on_thread_exit));
        }
        key
    })
}

extern "C" fn before_fork() {
    THREAD.with(|thread| **thread.fork_guard.borrow_mut() = Some(enrolments()));
    ranges::own_table().lock();
}

extern "C" fn after_fork() {
    ranges::own_table().unlock();
    THREAD.with(|thread| thread.fork_guard.borrow_mut().take());
}

/// Forgets the parent's identity and locks. Its claims are not mapped in the child.
extern "C" fn in_child() {
    FORKS.fetch_add(1, Ordering::Relaxed);
    THREAD.with(|thread| {
        thread.cache.iter().for_each(|entry| entry.set(None));
        thread.held.borrow_mut().clear();
        if let Some(enrolments) = thread.fork_guard.borrow_mut().as_mut() {
            std::mem::take(&mut **enrolments).into_values().for_each(std::mem::forget);
        }
    });
    after_fork();
}

fn arm_thread_exit(round: usize) {
    // SAFETY: the value is only a counter. An invalid key makes the call fail.
    unsafe { libc::pthread_setspecific(init(), round as *const c_void) };
}

extern "C" fn on_thread_exit(round: *mut c_void) {
    if (round as usize) < DESTRUCTOR_ROUNDS {
        return arm_thread_exit(round as usize + 1);
    }
    for Held { place, hold } in THREAD.with(|thread| std::mem::take(&mut **thread.held.borrow_mut())) {
        let covers = |range: &Range| {
            range.file.key.secret == place.file
                && (range.offset..range.offset_of(range.end)).contains(&place.offset)
        };
        // Prefer the mapping that was used for locking, because others may be read-only.
        let Some(range) = ranges::find(place.address).filter(covers).or_else(|| ranges::search(covers))
        else {
            continue;
        };
        let (address, context) = (range.start + (place.offset - range.offset) as usize, Context(range));
        // A failure leaves the lock held until the process exits.
        let _ = match hold {
            Hold::Exclusive(Robustness::Stalled) => Ok(()),
            Hold::Exclusive(Robustness::Robust) => {
                // SAFETY: the thread locked a mutex at this place, or an rwlock, which starts with one.
                let mutex = unsafe { &*(address as *const Mutex) };
                context.pin(mutex).and_then(|()| context.thread()).and_then(|me| mutex.abandon(&context, me))
            }
            // SAFETY: the thread locked an rwlock of the matching type at this place.
            Hold::Shared { share, release, .. } => unsafe { release(address, &context, share) },
        };
    }
}

/// The location of a lock. Places are equal regardless of where the file is mapped.
#[derive(Clone, Copy, Debug)]
struct Place {
    file: u64,
    offset: u64,
    address: usize,
}

impl PartialEq for Place {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        (self.file, self.offset) == (other.file, other.offset)
    }
}

#[derive(Clone, Copy, Debug)]
enum Hold {
    Exclusive(Robustness),
    Shared { share: Share, depth: usize, release: unsafe fn(usize, &Context, Share) -> Result<(), Error> },
}

#[derive(Debug)]
struct Held {
    place: Place,
    hold: Hold,
}

#[derive(Clone, Copy, Debug)]
struct Cached {
    /// The version of the range table when the entry was made.
    version: u64,
    range: Range,
    me: ThreadId,
}

impl Cached {
    #[inline]
    fn locate(&self, address: usize) -> (ThreadId, Place) {
        (self.me, Place { file: self.range.file.key.secret, offset: self.range.offset_of(address), address })
    }
}

/// It has no destructor, because destructors of the main thread run before atexit handlers, which may unlock.
struct Thread {
    /// Most recent first.
    cache: [Cell<Option<Cached>>; CACHED_MAX],
    held: RefCell<ManuallyDrop<Vec<Held>>>,
    fork_guard: RefCell<ManuallyDrop<Option<MutexGuard<'static, Enrolments>>>>,
}

thread_local! {
    static THREAD: Thread = const {
        Thread {
            cache: [const { Cell::new(None) }; CACHED_MAX],
            held: RefCell::new(ManuallyDrop::new(Vec::new())),
            fork_guard: RefCell::new(ManuallyDrop::new(None)),
        }
    };
}

impl Thread {
    #[inline]
    fn cached(&self, address: usize) -> Option<Cached> {
        let version = ranges::version();
        let matches = |entry: &Cached| {
            entry.version == version && (entry.range.start..entry.range.end).contains(&address)
        };
        self.cache.iter().find_map(|entry| entry.get().filter(matches))
    }

    /// Locates a mutex if using it needs no system call.
    #[inline]
    fn locate_fast(&self, address: usize) -> Option<(ThreadId, Place)> {
        let entry = self.cached(address).filter(|entry| lazy::is_strict(&entry.range, address, 1))?;
        Some(entry.locate(address))
    }

    #[inline]
    fn locate(&self, address: usize) -> Result<(ThreadId, Place), Error> {
        Ok(self.cached(address).map_or_else(|| self.fill_cache(address), Ok)?.locate(address))
    }

    #[cold]
    fn fill_cache(&self, address: usize) -> Result<Cached, Error> {
        let version = ranges::version();
        let range = ranges::require(address)?;
        let process = enrol(range.file, version).map_err(failed("registering the process"))?;
        let tid = rustix::thread::gettid().as_raw_nonzero().get().unsigned_abs();
        let entry = Cached { version, range, me: ThreadId::new(process, tid) };
        if self.cache.iter().try_fold(entry, |newer, slot| slot.replace(Some(newer))).is_none() {
            arm_thread_exit(1);
        }
        Ok(entry)
    }

    #[inline]
    fn push(&self, place: Place, hold: Hold) {
        self.held.borrow_mut().push(Held { place, hold });
    }

    #[inline]
    fn pop(&self, place: Place) -> Option<Hold> {
        let mut held = self.held.borrow_mut();
        let index = held.iter().rposition(|held| held.place == place)?;
        if index + 1 == held.len() { held.pop() } else { Some(held.swap_remove(index)) }.map(|held| held.hold)
    }

    fn get(&self, place: Place) -> Option<Hold> {
        self.held.borrow().iter().rfind(|held| held.place == place).map(|held| held.hold)
    }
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
            let locked = thread.locate_fast(address_of(self)).filter(|(me, _)| self.acquire_fast(*me));
            locked.map(|(_, place)| thread.push(place, Hold::Exclusive(robustness))).is_some()
        });
        if is_locked { Ok(Acquired::Clean) } else { self.lock_slow(limit, robustness) }
    }

    #[cold]
    fn lock_slow(&self, limit: Limit, robustness: Robustness) -> Result<Acquired, Error> {
        let context = Context::of(self)?;
        THREAD.with(|thread| {
            let (me, place) = thread.locate(address_of(self))?;
            if thread.get(place).is_some() && self.is_owned_by(me) {
                return Err(relock_error(limit));
            }
            let acquired = self.acquire(&context, me, limit, robustness)?;
            thread.push(place, Hold::Exclusive(robustness));
            Ok(acquired)
        })
    }

    /// Unlocks a mutex that the calling thread has locked.
    #[inline]
    pub fn unlock(&self) -> Result<(), Error> {
        let is_unlocked = THREAD.with(|thread| {
            let unlocked = thread.locate_fast(address_of(self)).filter(|(me, _)| self.release_fast(*me));
            unlocked.map(|(_, place)| thread.pop(place)).is_some()
        });
        if is_unlocked { Ok(()) } else { self.unlock_slow() }
    }

    #[cold]
    fn unlock_slow(&self) -> Result<(), Error> {
        let context = Context::of(self)?;
        THREAD.with(|thread| {
            let (me, place) = thread.locate(address_of(self))?;
            thread.pop(place).filter(|_| self.is_owned_by(me)).ok_or(Error::NotOwner)?;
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
            let (me, place) = thread.locate(address_of(self))?;
            let (share, depth, acquired) = match thread.get(place) {
                Some(Hold::Exclusive(_)) => return Err(relock_error(limit)),
                Some(Hold::Shared { share, depth, .. }) => {
                    thread.pop(place);
                    (share, depth + 1, Acquired::Clean)
                }
                None => {
                    let (share, acquired) =
                        self.acquire_shared(&Context::of(self)?, me, limit, robustness)?;
                    (share, 1, acquired)
                }
            };
            thread.push(place, Hold::Shared { share, depth, release: Self::release_at });
            Ok(acquired)
        })
    }

    /// Takes the write lock for the calling thread.
    pub fn write(&self, limit: Limit, robustness: Robustness) -> Result<Acquired, Error> {
        THREAD.with(|thread| {
            let (me, place) = thread.locate(address_of(self))?;
            if thread.get(place).is_some() {
                return Err(relock_error(limit));
            }
            let acquired = self.acquire(&Context::of(self)?, me, limit, robustness)?;
            thread.push(place, Hold::Exclusive(robustness));
            Ok(acquired)
        })
    }

    /// Releases one read lock, or the write lock, of the calling thread.
    pub fn unlock(&self) -> Result<(), Error> {
        let context = Context::of(self)?;
        THREAD.with(|thread| {
            let (_, place) = thread.locate(address_of(self))?;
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
    unsafe fn release_at(address: usize, context: &Context, share: Share) -> Result<(), Error> {
        // SAFETY: guaranteed by the caller.
        let lock = unsafe { &*(address as *const Self) };
        context.pin(lock)?;
        lock.release_shared(context, share)
    }
}
