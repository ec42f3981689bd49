//! Calls to the rank, the kernel and libc.

#![allow(unsafe_code)]

use std::arch::asm;
use std::ffi::{CStr, c_void};
use std::sync::OnceLock;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicPtr, AtomicU32};
use std::time::Duration;
use std::{io, ptr};

use scifs_spread_abi::{Board, LOCAL_GATE, RANK_NUMBER, call};

/// Makes one of the calls in [`call`].
pub(crate) fn ask_rank(number: i64, given: &[usize]) -> usize {
    let argument = |index: usize| given.get(index).copied().unwrap_or(0);
    // SAFETY: these calls change no memory except for atomics.
    unsafe { libc::syscall(number, argument(0), argument(1), argument(2), argument(3), argument(4)) as usize }
}

pub(crate) fn is_spread() -> bool {
    board().is_spread.load(Relaxed)
}

/// Returns the rank on which the thread happens to run.
pub(crate) fn rank() -> usize {
    // SAFETY: every rank maps this word.
    unsafe { (RANK_NUMBER as *const usize).read_volatile() }
}

pub(crate) fn board() -> &'static Board {
    static BOARD: OnceLock<&Board> = OnceLock::new();
    BOARD.get_or_init(|| {
        let address = ask_rank(call::BOARD, &[]);
        if address == usize::MAX {
            eprintln!("libscifs_spread_preload.so works only in a program that `scifs spread` has started");
            std::process::abort();
        }
        // SAFETY: the rank keeps a board at this address.
        unsafe { &*(address as *const Board) }
    })
}

/// Shows a message to the user, unless it has been shown before.
pub(crate) fn warn(message: &str) {
    ask_rank(call::WARN, &[message.as_ptr() as usize, message.len()]);
}

/// Ends the job.
pub(crate) fn fail(message: &str) -> ! {
    ask_rank(call::FAIL, &[message.as_ptr() as usize, message.len()]);
    std::process::abort()
}

/// Makes a call in the kernel of the rank on which the thread happens to run.
///
/// # Safety
/// The argument must be valid for the system call.
unsafe fn through_gate(number: i64, argument: usize) {
    // SAFETY: the gate makes a system call and returns.
    unsafe {
        asm!(
            "call {}", in(reg) LOCAL_GATE, inout("rax") number => _, in("rdi") argument, in("rsi") 0,
            out("rcx") _, out("r11") _,
        );
    }
}

pub(crate) fn yield_cpu() {
    // SAFETY: the call has no arguments.
    unsafe { through_gate(libc::SYS_sched_yield, 0) };
}

/// Sleeps without a message to rank 0. It may return early.
pub(crate) fn pause(time: Duration) {
    let timespec = [time.as_secs(), time.subsec_nanos().into()];
    // SAFETY: the call only reads the time.
    unsafe { through_gate(libc::SYS_nanosleep, timespec.as_ptr() as usize) };
}

fn futex(word: &AtomicU32, operation: i32, value: u32, bits: u32) {
    let operation = operation | libc::FUTEX_PRIVATE_FLAG;
    // SAFETY: the callers' operations only read the word. The program must not see errno change.
    unsafe {
        let errno = *libc::__errno_location();
        libc::syscall(libc::SYS_futex, word.as_ptr(), operation, value, 0_usize, 0_usize, bits);
        *libc::__errno_location() = errno;
    }
}

/// Sleeps while a word has a value. It may return early.
pub(crate) fn futex_wait(word: &AtomicU32, value: u32, bits: u32) {
    futex(word, libc::FUTEX_WAIT_BITSET, value, bits);
}

/// Wakes sleepers that have any of these bits.
pub(crate) fn futex_wake(word: &AtomicU32, count: i32, bits: u32) {
    futex(word, libc::FUTEX_WAKE_BITSET, count as u32, bits);
}

/// Fetches the page of a byte for writing, without changing it.
///
/// # Safety
/// The byte must be writable.
pub(crate) unsafe fn claim(address: usize) {
    // SAFETY: guaranteed by the caller.
    unsafe { asm!("lock or byte ptr [{}], 0", in(reg) address, options(nostack)) };
}

/// Reads the monotonic clock of rank 0.
pub(crate) fn now() -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the pointer is valid.
    unsafe { libc::clock_gettime(libc::CLOCK_MONOTONIC, &raw mut time) };
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// Returns the size of the stack that a C program's thread gets by default.
pub(crate) fn default_stack_bytes() -> usize {
    let mut bytes = 0;
    // SAFETY: the attributes are initialized before they are read, and own nothing.
    unsafe {
        let mut attributes = std::mem::zeroed();
        libc::pthread_attr_init(&raw mut attributes);
        libc::pthread_attr_getstacksize(&raw const attributes, &raw mut bytes);
    }
    bytes
}

/// Returns the address of new zeroed memory.
pub(crate) fn map_anonymous(bytes: usize) -> io::Result<usize> {
    let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE;
    // SAFETY: the mapping replaces no other.
    match unsafe { libc::mmap(ptr::null_mut(), bytes, libc::PROT_READ | libc::PROT_WRITE, flags, -1, 0) } {
        libc::MAP_FAILED => Err(io::Error::last_os_error()),
        address => Ok(address as usize),
    }
}

/// A box that is filled at most once. Unlike a [`OnceLock`], it is a single word, which is null until then.
#[derive(Debug)]
#[repr(transparent)]
pub(crate) struct OnceBox<T: Send + Sync>(AtomicPtr<T>);

impl<T: Send + Sync> Default for OnceBox<T> {
    fn default() -> Self {
        Self(AtomicPtr::default())
    }
}

impl<T: Send + Sync> OnceBox<T> {
    pub(crate) fn get(&self) -> Option<&T> {
        // SAFETY: the pointer is null, or that of a box which lives as long as this value.
        unsafe { self.0.load(SeqCst).as_ref() }
    }

    /// Drops the value if another thread has been faster.
    pub(crate) fn set(&self, value: T) {
        let new = Box::into_raw(Box::new(value));
        if self.0.compare_exchange(ptr::null_mut(), new, SeqCst, SeqCst).is_err() {
            drop(Self(new.into()));
        }
    }
}

impl<T: Send + Sync> Drop for OnceBox<T> {
    fn drop(&mut self) {
        let pointer = *self.0.get_mut();
        if !pointer.is_null() {
            // SAFETY: the pointer is that of a box, which nothing else owns.
            drop(unsafe { Box::from_raw(pointer) });
        }
    }
}

/// A function of glibc that this library hides with its own.
pub(crate) struct Original {
    name: &'static CStr,
    address: AtomicPtr<c_void>,
}

impl Original {
    pub(crate) const fn new(name: &'static CStr) -> Self {
        Self { name, address: AtomicPtr::new(ptr::null_mut()) }
    }

    /// # Safety
    /// The function must take at most these four words, and return a `T`.
    pub(crate) unsafe fn call<T>(&self, [first, second, third, fourth]: [usize; 4]) -> T {
        type Function<T> = unsafe extern "C" fn(usize, usize, usize, usize) -> T;
        // SAFETY: guaranteed by the caller.
        unsafe {
            // A lock around dlsym could deadlock with the constructor of a library.
            if self.address.load(Relaxed).is_null() {
                self.address.store(libc::dlsym(libc::RTLD_NEXT, self.name.as_ptr()), Relaxed);
            }
            std::mem::transmute::<*mut c_void, Function<T>>(self.address.load(Relaxed))(
                first, second, third, fourth,
            )
        }
    }
}

/// A function that runs when a thread exits. Unlike the destructor of a thread-local variable, it does not
/// run in exit(3), whose handlers may still use the library.
pub(crate) struct ExitHook {
    key: OnceLock<libc::pthread_key_t>,
    function: extern "C" fn(*mut c_void),
}

impl ExitHook {
    pub(crate) const fn new(function: extern "C" fn(*mut c_void)) -> Self {
        Self { key: OnceLock::new(), function }
    }

    /// Makes it run for the calling thread.
    pub(crate) fn arm(&self) {
        let key = self.key.get_or_init(|| {
            let mut key = libc::pthread_key_t::MAX;
            // SAFETY: the function belongs to this library, which is never unloaded.
            unsafe { libc::pthread_key_create(&raw mut key, Some(self.function)) };
            key
        });
        // SAFETY: the value is never dereferenced. An invalid key makes the call fail.
        unsafe { libc::pthread_setspecific(*key, ptr::dangling()) };
    }
}
