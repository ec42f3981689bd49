//! Creates a userfaultfd through the system call or, if that is not permitted, through `/dev/userfaultfd`.

#![allow(unsafe_code)]

use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};

use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use rustix::mm::UserfaultfdFlags;

const DEVICE: &str = "/dev/userfaultfd";

/// Creates a non-blocking userfaultfd that also handles kernel-mode faults. Fails with EPERM if not
/// permitted.
pub(crate) fn userfault() -> Result<OwnedFd, Errno> {
    // SAFETY: only registered ranges are affected, and only this library's mappings are ever registered.
    match unsafe { rustix::mm::userfaultfd(UserfaultfdFlags::CLOEXEC | UserfaultfdFlags::NONBLOCK) } {
        Err(Errno::PERM) => open_through_device(),
        other => other,
    }
}

fn open_through_device() -> Result<OwnedFd, Errno> {
    let device = rustix::fs::open(DEVICE, OFlags::RDWR | OFlags::CLOEXEC, Mode::empty());
    let device = device.map_err(|_| Errno::PERM)?;
    nix::ioctl_write_int_bad!(userfaultfd_ioc_new, nix::request_code_none!(0xAA, 0x00));
    // SAFETY: the argument is an integer, not a pointer.
    let new = unsafe { userfaultfd_ioc_new(device.as_raw_fd(), libc::O_CLOEXEC | libc::O_NONBLOCK) };
    let new = new.map_err(super::from_nix)?;
    // SAFETY: the ioctl returned a new descriptor that nothing else owns.
    Ok(unsafe { OwnedFd::from_raw_fd(new) })
}
