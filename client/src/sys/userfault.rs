//! Creates a userfaultfd through the system call or, if that is not permitted, through `/dev/userfaultfd`.
//! If neither is, the user can opt in to one that handles only user-mode faults.

#![allow(unsafe_code)]

use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::sync::OnceLock;

use linux_raw_sys::general::{UFFD_USER_MODE_ONLY, USERFAULTFD_IOC};
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use rustix::mm::UserfaultfdFlags;

const DEVICE: &str = "/dev/userfaultfd";
/// The environment variable that opts in to UFFD_USER_MODE_ONLY if its value is 1.
pub const USER_MODE_ONLY_VARIABLE: &str = "SCIFS_USER_MODE_ONLY";

static ALLOWED: OnceLock<bool> = OnceLock::new();

/// Opts in for a process that never passes its mappings to system calls. It must precede the first mapping.
pub fn allow_user_mode_only() {
    ALLOWED.get_or_init(|| true);
}

/// Returns whether the user has opted in. The first result is cached, so that forked children agree with
/// their parent.
pub fn allows_user_mode_only() -> bool {
    *ALLOWED.get_or_init(|| std::env::var_os(USER_MODE_ONLY_VARIABLE).is_some_and(|value| value == "1"))
}

/// Creates a non-blocking userfaultfd, if possible one that also handles kernel-mode faults. Fails with EPERM
/// if not permitted.
pub(crate) fn userfault() -> Result<OwnedFd, Errno> {
    let full = match create(UserfaultfdFlags::empty()) {
        Err(Errno::PERM) => open_through_device(),
        other => other,
    };
    match full {
        Err(Errno::PERM) if allows_user_mode_only() => {
            create(UserfaultfdFlags::from_bits_retain(UFFD_USER_MODE_ONLY))
        }
        other => other,
    }
}

fn create(flags: UserfaultfdFlags) -> Result<OwnedFd, Errno> {
    // SAFETY: only registered ranges are affected, and only this library's mappings are ever registered.
    unsafe { rustix::mm::userfaultfd(flags | UserfaultfdFlags::CLOEXEC | UserfaultfdFlags::NONBLOCK) }
}

fn open_through_device() -> Result<OwnedFd, Errno> {
    let device = rustix::fs::open(DEVICE, OFlags::RDWR | OFlags::CLOEXEC, Mode::empty());
    let device = device.map_err(|_| Errno::PERM)?;
    nix::ioctl_write_int_bad!(userfaultfd_ioc_new, nix::request_code_none!(USERFAULTFD_IOC, 0));
    // SAFETY: the argument is an integer, not a pointer.
    let new = unsafe { userfaultfd_ioc_new(device.as_raw_fd(), libc::O_CLOEXEC | libc::O_NONBLOCK) };
    let new = new.map_err(super::from_nix)?;
    // SAFETY: the ioctl returned a new descriptor that nothing else owns.
    Ok(unsafe { OwnedFd::from_raw_fd(new) })
}
