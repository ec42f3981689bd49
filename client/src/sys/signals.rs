//! Keeps signal handlers out of critical sections.

use nix::sys::signal::{SigSet, SigmaskHow};

/// Runs `call` with all signals blocked in the calling thread.
pub(crate) fn without_signals<T>(call: impl FnOnce() -> T) -> T {
    let old_mask = SigSet::all().thread_swap_mask(SigmaskHow::SIG_BLOCK);
    let result = call();
    if let Ok(old_mask) = old_mask {
        let _ = old_mask.thread_set_mask();
    }
    result
}
