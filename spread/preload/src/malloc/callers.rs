//! Finds the functions that are allocating an object, for a profile.

use std::ffi::{c_int, c_void};

use scifs_spread_abi::sites::{CALLERS_MAX, Callers};

/// The values of `_Unwind_Reason_Code` that continue and end a backtrace.
const CONTINUE: c_int = 0;
const STOP: c_int = 5;
/// All code of libgcc is at most this far from any of its functions.
const UNWINDER_BYTES: usize = 128 << 10;

unsafe extern "C" {
    fn _Unwind_Backtrace(
        visit: extern "C" fn(*mut c_void, *mut c_void) -> c_int,
        trace: *mut c_void,
    ) -> c_int;
    fn _Unwind_GetIP(frame: *mut c_void) -> usize;
}

struct Trace {
    callers: Callers,
    /// This is zero while the frames are still those of this library.
    found: usize,
}

/// Returns `caller`, to which malloc will return, and the return addresses beyond it.
pub(super) fn starting_at(caller: usize) -> Callers {
    let mut trace = Trace { callers: [0; _], found: 0 };
    trace.callers[0] = caller;
    // The unwinder holds its lock when it allocates a table for code that a JIT compiler has registered.
    if caller.abs_diff(_Unwind_Backtrace as *const () as usize) > UNWINDER_BYTES {
        // SAFETY: `visit` expects this type.
        unsafe { _Unwind_Backtrace(visit, (&raw mut trace).cast()) };
    }
    trace.callers
}

extern "C" fn visit(frame: *mut c_void, trace: *mut c_void) -> c_int {
    // SAFETY: the unwinder passes its own frame, and the pointer that `starting_at` has given it.
    let (address, trace) = unsafe { (_Unwind_GetIP(frame), &mut *trace.cast::<Trace>()) };
    if trace.found > 0 || address == trace.callers[0] {
        trace.callers[trace.found] = address;
        trace.found += 1;
    }
    if trace.found == CALLERS_MAX { STOP } else { CONTINUE }
}
