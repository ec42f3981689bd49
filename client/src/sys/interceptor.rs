//! What the libraries and the seccomp filter of `scifs exec` agree on. The filter passes system calls to the
//! *interceptor*, a process that gives the fast path to programs that do not call the preload library.

#![allow(unsafe_code)]

/// The filter ignores a call of mmap(2) that has these bits in its descriptor argument, and other calls that
/// have them in their sixth. The kernel does not look at them.
pub const MARK: u64 = 0x5c1f_5e8c << 32;
/// The filter answers msync(2) with these invalid flags with [`PROBE_ERRNO`] instead of EINVAL.
pub const PROBE_FLAGS: u32 = 0x5c1f_5000;
pub const PROBE_ERRNO: i32 = libc::EALREADY;
/// The environment variable with the path of the `scifs` command.
pub const COMMAND_VARIABLE: &str = "SCIFS_EXEC";

/// Returns whether the calling thread has the filter. Async-signal-safe.
pub fn is_active() -> bool {
    // SAFETY: the range is empty.
    let result = unsafe { libc::syscall(libc::SYS_msync, 0_usize, 0_usize, PROBE_FLAGS) };
    result < 0 && nix::errno::Errno::last_raw() == PROBE_ERRNO
}

/// Returns the descriptor argument for a mapping whose path has been chosen already.
pub fn marked(file: i32) -> u64 {
    MARK | u64::from(file.cast_unsigned())
}
