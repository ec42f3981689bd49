//! Replaces this process with a program, which finds it as the caller of `scifs` has left it.

#![allow(unsafe_code)]

use std::ffi::{CStr, CString, OsStr, OsString, c_char};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::sync::atomic::{AtomicBool, Ordering};

use super::interceptor::pointers;

unsafe extern "C" {
    static environ: *const *const c_char;
}

static INHERITS_IGNORED_SIGPIPE: AtomicBool = AtomicBool::new(false);

/// The standard library ignores SIGPIPE before it calls `main`.
#[used]
#[unsafe(link_section = ".init_array")]
static RECORD_SIGPIPE: extern "C" fn() = record_sigpipe;

extern "C" fn record_sigpipe() {
    // SAFETY: all zeros is a valid `sigaction`, and the call only fills it.
    let action = unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        libc::sigaction(libc::SIGPIPE, std::ptr::null(), &raw mut action);
        action
    };
    INHERITS_IGNORED_SIGPIPE.store(action.sa_sigaction == libc::SIG_IGN, Ordering::Relaxed);
}

/// Converts one of this process's arguments, which cannot contain a NUL.
pub(super) fn c_string(text: &OsStr) -> CString {
    CString::new(text.as_bytes()).unwrap_or_default()
}

/// Sets or removes a variable for the program and its interceptor.
pub(super) fn set_variable(name: &str, value: Option<&OsStr>) {
    // SAFETY: `scifs exec` has no other thread.
    unsafe {
        match value {
            Some(value) => std::env::set_var(name, value),
            None => std::env::remove_var(name),
        }
    }
}

/// Works like execvp(3) with a path. Returns only on failure.
pub(super) fn exec(path: &CStr, arguments: &[OsString]) -> io::Error {
    let mut arguments: Vec<_> = arguments.iter().map(|argument| c_string(argument)).collect();
    let error = execve(path, &arguments);
    if error.raw_os_error() != Some(libc::ENOEXEC) {
        return error;
    }
    // A script without a `#!` line.
    arguments.splice(..1, [c"/bin/sh".to_owned(), path.to_owned()]);
    execve(c"/bin/sh", &arguments)
}

/// Bypasses the preload library, which would start `scifs` again for a program that has got no interceptor.
fn execve(path: &CStr, arguments: &[CString]) -> io::Error {
    let disposition =
        if INHERITS_IGNORED_SIGPIPE.load(Ordering::Relaxed) { libc::SIG_IGN } else { libc::SIG_DFL };
    let arguments = pointers(arguments);
    // SAFETY: no handler is installed, and both arrays are null-terminated.
    unsafe {
        libc::signal(libc::SIGPIPE, disposition);
        libc::syscall(libc::SYS_execve, path.as_ptr(), arguments.as_ptr(), environ);
    }
    io::Error::last_os_error()
}
