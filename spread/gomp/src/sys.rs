//! Calls to the rank, the kernel and libc.

#![allow(unsafe_code)]

use std::arch::asm;
use std::ffi::c_void;
use std::sync::OnceLock;
use std::sync::atomic::AtomicU32;
use std::time::Duration;
use std::{io, ptr};

use scifs_omp_abi::{Board, HOME_GATE, LOCAL_GATE, call};

/// The kernel in which a thread sleeps, or wakes others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kernel {
    /// That of rank 0, which all threads can reach.
    Home,
    /// That of the rank on which the caller happens to run.
    Local,
}

/// Makes one of the calls in [`call`].
pub(crate) fn ask_rank(number: i64, first: usize, second: usize) -> usize {
    // SAFETY: these calls change no memory except for atomics.
    unsafe { libc::syscall(number, first, second) as usize }
}

pub(crate) fn board() -> &'static Board {
    static BOARD: OnceLock<&Board> = OnceLock::new();
    BOARD.get_or_init(|| {
        let address = ask_rank(call::BOARD, 0, 0);
        if address == usize::MAX {
            eprintln!("libscifs_gomp.so works only in a program that `scifs omp` has started");
            std::process::abort();
        }
        // SAFETY: the rank keeps a board at this address.
        unsafe { &*(address as *const Board) }
    })
}

/// Shows a message to the user, unless it has been shown before.
pub(crate) fn warn(message: &str) {
    ask_rank(call::WARN, message.as_ptr() as usize, message.len());
}

/// Ends the job.
pub(crate) fn fail(message: &str) -> ! {
    ask_rank(call::FAIL, message.as_ptr() as usize, message.len());
    std::process::abort()
}

/// # Safety
/// The arguments must be valid for the system call.
unsafe fn through_gate(kernel: Kernel, number: i64, arguments: [usize; 4]) -> i64 {
    let gate = if kernel == Kernel::Home { HOME_GATE } else { LOCAL_GATE };
    let result;
    // SAFETY: a gate makes a system call and returns.
    unsafe {
        asm!(
            "call {}", in(reg) gate, inout("rax") number => result,
            in("rdi") arguments[0], in("rsi") arguments[1], in("rdx") arguments[2], in("r10") arguments[3],
            out("rcx") _, out("r11") _,
        );
    }
    result
}

/// Sleeps while a word has a value. It may return early.
pub(crate) fn futex_wait(kernel: Kernel, word: &AtomicU32, value: u32, timeout: Option<Duration>) {
    let timeout = timeout.map(|time| [time.as_secs(), time.subsec_nanos().into()]);
    let timespec = timeout.as_ref().map_or(0, |time| time.as_ptr() as usize);
    let operation = (libc::FUTEX_WAIT | libc::FUTEX_PRIVATE_FLAG) as usize;
    // SAFETY: the call only reads the word and the timeout.
    unsafe {
        through_gate(kernel, libc::SYS_futex, [word.as_ptr() as usize, operation, value as usize, timespec])
    };
}

pub(crate) fn futex_wake(kernel: Kernel, word: &AtomicU32, count: i32) {
    let operation = (libc::FUTEX_WAKE | libc::FUTEX_PRIVATE_FLAG) as usize;
    // SAFETY: the call accesses no memory.
    unsafe { through_gate(kernel, libc::SYS_futex, [word.as_ptr() as usize, operation, count as usize, 0]) };
}

pub(crate) fn yield_cpu() {
    // SAFETY: the call has no arguments.
    unsafe { through_gate(Kernel::Local, libc::SYS_sched_yield, [0; 4]) };
}

/// Reads the monotonic clock of rank 0.
pub(crate) fn now() -> Duration {
    loop {
        // This store fetches the page, without which the call fails.
        let mut time = [0_u64; 2];
        let arguments = [libc::CLOCK_MONOTONIC as usize, time.as_mut_ptr() as usize, 0, 0];
        // SAFETY: the array has the layout of a timespec.
        if unsafe { through_gate(Kernel::Home, libc::SYS_clock_gettime, arguments) } == 0 {
            return Duration::new(time[0], time[1] as u32);
        }
    }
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
