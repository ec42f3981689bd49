//! Defines functions that replace those of glibc and can still call them.

use std::ffi::{CStr, c_void};

/// Defines exported functions. In each body, `NAME::glibc` calls the function that is being replaced.
///
/// The functions may unwind, because that is how pthread_cancel(3) ends a thread. No value with a destructor
/// may be live across a cancellation point.
macro_rules! interpose {
    ($(fn $name:ident($($argument:ident: $type:ty),*) -> $result:ty $body:block)*) => {$(
        // The standard library declares `read` without unwinding. This library cancels none of its threads.
        #[allow(invalid_runtime_symbol_definitions)]
        #[unsafe(no_mangle)]
        unsafe extern "C-unwind" fn $name($($argument: $type),*) -> $result $body

        mod $name {
            use std::sync::atomic::{AtomicPtr, Ordering::Relaxed};

            use super::*;

            static NEXT: AtomicPtr<std::ffi::c_void> = AtomicPtr::new(std::ptr::null_mut());

            /// dlsym is not async-signal-safe, takes the loader's lock and clears dlerror, so it runs at load
            /// time. Only other constructors and a starting allocator can call the function earlier.
            #[used]
            #[unsafe(link_section = ".init_array")]
            static INIT: extern "C" fn() = resolve;

            #[cold]
            extern "C" fn resolve() {
                NEXT.store($crate::interpose::find_next(concat!(stringify!($name), "\0")), Relaxed);
            }

            #[inline]
            pub(super) fn glibc($($argument: $type),*) -> $result {
                if NEXT.load(Relaxed).is_null() {
                    resolve();
                }
                // SAFETY: the symbol has this signature, and gets the arguments of the application's call.
                unsafe {
                    let next: unsafe extern "C-unwind" fn($($type),*) -> $result =
                        std::mem::transmute(NEXT.load(Relaxed));
                    next($($argument),*)
                }
            }
        }
    )*};
}

pub(crate) use interpose;

/// Finds the next definition of a NUL-terminated name. Since glibc 2.34, this neither allocates nor calls an
/// interposed function, so an allocator may lock a mutex while it starts.
pub(crate) fn find_next(name: &str) -> *mut c_void {
    let symbol = CStr::from_bytes_until_nul(name.as_bytes()).unwrap_or_default().as_ptr();
    // SAFETY: the name is NUL-terminated.
    let next = unsafe { libc::dlsym(libc::RTLD_NEXT, symbol) };
    // SAFETY: both strings are NUL-terminated.
    let version = |version: &CStr| unsafe { libc::dlvsym(libc::RTLD_NEXT, symbol, version.as_ptr()) };
    // Before glibc 2.36, dlsym returns the oldest version, whose condition variables have another layout.
    let has_two_layouts =
        cfg!(target_arch = "x86_64") && name.starts_with("pthread_cond_") && !name.contains("clockwait");
    if has_two_layouts && next == version(c"GLIBC_2.2.5") { version(c"GLIBC_2.3.2") } else { next }
}
