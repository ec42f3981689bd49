//! Keeps this process alive if a client truncates a file that could not be sealed.
//!
//! Root can open such a file again through /proc, even in a container from which it cannot signal the daemon.
//! Our next access to a window then raises SIGBUS. The handler restores the file's size, so the client has
//! achieved no more than by punching a hole, which it may do anyway.

use std::collections::BTreeMap;
use std::ffi::{c_int, c_void};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, Once, PoisonError};

use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, Signal, raise, sigaction, signal};

use super::file::MemoryFile;

struct Window {
    end: usize,
    file: Arc<MemoryFile>,
    file_offset: u64,
}

/// Returns the guarded windows by their first address. The handler may take this lock, because a thread that
/// holds it accesses no window.
fn windows() -> MutexGuard<'static, BTreeMap<usize, Window>> {
    static WINDOWS: Mutex<BTreeMap<usize, Window>> = Mutex::new(BTreeMap::new());
    WINDOWS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Guards one window. It must be dropped before the window is unmapped.
pub(super) struct TruncationGuard {
    start: usize,
}

impl TruncationGuard {
    pub(super) fn new(addresses: Range<usize>, file: &Arc<MemoryFile>, file_offset: u64) -> Self {
        static INSTALL: Once = Once::new();
        INSTALL.call_once(|| {
            let action = SigAction::new(SigHandler::SigAction(on_sigbus), SaFlags::empty(), SigSet::empty());
            // SAFETY: the handler allocates nothing, and takes no lock but that of `windows`.
            if let Err(error) = unsafe { sigaction(Signal::SIGBUS, &action) } {
                tracing::error!(%error, "failed to handle SIGBUS");
            }
        });
        windows().insert(addresses.start, Window { end: addresses.end, file: Arc::clone(file), file_offset });
        Self { start: addresses.start }
    }
}

impl Drop for TruncationGuard {
    fn drop(&mut self) {
        windows().remove(&self.start);
    }
}

extern "C" fn on_sigbus(_: c_int, info: *mut libc::siginfo_t, _: *mut c_void) {
    // SAFETY: the kernel passes a valid structure. The address is used only with a code that has one.
    let (code, address) = unsafe { ((*info).si_code, (*info).si_addr().addr()) };
    if code == libc::BUS_ADRERR
        && let Some((start, window)) = windows().range(..=address).next_back()
        && address < window.end
        && window.file.restore_size(window.file_offset + (address - start) as u64)
    {
        return;
    }
    // SAFETY: the default action runs none of our code.
    let _ = unsafe { signal(Signal::SIGBUS, SigHandler::SigDfl) };
    let _ = raise(Signal::SIGBUS);
}
