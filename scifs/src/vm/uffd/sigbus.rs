//! Fails a page fault with SIGBUS.
//!
//! Linux 6.6 and later support UFFDIO_POISON. Older kernels need kill(2): the signal then carries no fault
//! address, and a process that blocks it waits until the page becomes available.

use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process};
use scios::limits::PAGE_BYTES;

use super::proc_maps;
use super::{PageFault, Span, Userfault};

/// Fails the access with SIGBUS, or with EFAULT in a system call. Errors are as for `Userfault::map`.
pub(crate) fn fail_fault(process: &Userfault, fault: &PageFault) -> Result<(), Errno> {
    let span = Span { start: fault.address, bytes: PAGE_BYTES as u64 };
    match process.poison(span) {
        // Punching a write-protected page leaves a PTE marker, which must be cleared first.
        Err(Errno::EXIST) => process.protect(span, true).and_then(|()| process.poison(span)),
        Err(Errno::INVAL) => send(fault),
        result => result,
    }
}

/// Signals the faulting thread. Fails with ESRCH if it cannot be identified.
fn send(fault: &PageFault) -> Result<(), Errno> {
    let Some(thread) = i32::try_from(fault.thread).ok().and_then(Pid::from_raw) else {
        // A synthetic fault that retries a poisoned page has no thread.
        return Ok(());
    };
    // The TID is relative to the process's PID namespace. Check that it does not name an unrelated process
    // here.
    if proc_maps::find(fault.thread, fault.address).is_none() {
        return Err(Errno::SRCH);
    }
    // Given a TID, the kernel prefers that thread unless it blocks the signal.
    kill_process(thread, Signal::BUS)
}
