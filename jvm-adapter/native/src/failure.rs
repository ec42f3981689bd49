//! Ends the JVM at once when it cannot continue, and tells the launcher why.

#![allow(unsafe_code)]

use std::ffi::c_void;
use std::fmt::Display;
use std::ops::Range;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicI32, Ordering};

static REPORT: AtomicI32 = AtomicI32::new(libc::STDERR_FILENO);
/// The heap's addresses, and the JVM's handler for all others.
static GUARDED: OnceLock<(Range<usize>, libc::sigaction)> = OnceLock::new();

pub(crate) fn report_to(descriptor: i32) {
    REPORT.store(descriptor, Ordering::Relaxed);
}

/// Reports a reason and kills the process. Async-signal-safe.
fn abort(line: &str) -> ! {
    // SAFETY: the buffer is valid, and the other calls take no pointers.
    unsafe {
        libc::write(REPORT.load(Ordering::Relaxed), line.as_ptr().cast(), line.len());
        libc::kill(libc::getpid(), libc::SIGKILL);
        libc::_exit(1)
    }
}

pub(crate) fn fail(reason: impl Display) -> ! {
    abort(&format!("{reason}\n"))
}

/// Handles SIGBUS within the heap. The JVM would write a crash dump, or skip the access and continue with a
/// wrong value until it throws an `InternalError`.
pub(crate) fn guard(heap: Range<usize>) {
    // SAFETY: zero is a valid `sigaction`, and the handler has the signature that SA_SIGINFO requires.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        libc::sigaction(libc::SIGBUS, std::ptr::null(), &mut action);
        GUARDED.get_or_init(|| (heap, action));
        action.sa_sigaction = on_bus_error as *const () as usize;
        action.sa_flags |= libc::SA_SIGINFO;
        libc::sigaction(libc::SIGBUS, &action, std::ptr::null_mut());
    }
}

extern "C" fn on_bus_error(signal: i32, info: *mut libc::siginfo_t, context: *mut c_void) {
    type Handler = extern "C" fn(i32, *mut libc::siginfo_t, *mut c_void);
    // SAFETY: the kernel passes a valid `siginfo_t`, which has an address for SIGBUS.
    let address = unsafe { (*info).si_addr() } as usize;
    match GUARDED.get() {
        Some((heap, previous)) if !heap.contains(&address) && previous.sa_flags & libc::SA_SIGINFO != 0 => {
            // SAFETY: with SA_SIGINFO, the field holds a function of this type.
            let handler = unsafe { std::mem::transmute::<usize, Handler>(previous.sa_sigaction) };
            handler(signal, info, context);
        }
        _ => abort(
            "a page of the shared heap is unavailable, because a node has failed or the cluster is out of \
             memory; add memory, or set a --heap that fits\n",
        ),
    }
}
