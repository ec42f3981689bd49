//! Replaces this process with a program, which finds it as the caller of `scifs` has left it.

#![allow(unsafe_code)]

use std::ffi::{CStr, CString, OsStr, OsString, c_char};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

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

/// Sets or removes a variable for the program.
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
    // SAFETY: `scifs exec` has no other thread that could change the variable.
    let environment = unsafe { environ };
    let error = execve(path, &arguments, environment);
    if error.raw_os_error() != Some(libc::ENOEXEC) {
        return error;
    }
    // A script without a `#!` line.
    arguments.splice(..1, [c"/bin/sh".to_owned(), path.to_owned()]);
    execve(c"/bin/sh", &arguments, environment)
}

/// Executes a program with another environment. Returns only on failure.
pub(super) fn exec_with(path: &Path, arguments: &[OsString], environment: &[Vec<u8>]) -> io::Error {
    let arguments: Vec<_> = arguments.iter().map(|argument| c_string(argument)).collect();
    let environment: Vec<_> = environment.iter().map(|entry| c_string(OsStr::from_bytes(entry))).collect();
    execve(&c_string(path.as_os_str()), &arguments, pointers(&environment).as_ptr())
}

fn pointers(texts: &[CString]) -> Vec<*const c_char> {
    texts.iter().map(|text| text.as_ptr()).chain([std::ptr::null()]).collect()
}

/// Bypasses the preload library, which would start `scifs` again for a program that the runtime cannot run.
fn execve(path: &CStr, arguments: &[CString], environment: *const *const c_char) -> io::Error {
    let disposition =
        if INHERITS_IGNORED_SIGPIPE.load(Ordering::Relaxed) { libc::SIG_IGN } else { libc::SIG_DFL };
    let arguments = pointers(arguments);
    // SAFETY: no handler is installed, and both arrays are null-terminated.
    unsafe {
        libc::signal(libc::SIGPIPE, disposition);
        libc::syscall(libc::SYS_execve, path.as_ptr(), arguments.as_ptr(), environment);
    }
    io::Error::last_os_error()
}
