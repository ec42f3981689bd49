//! Ties the name of an abstract socket to a network namespace.

#![allow(unsafe_code)]

use std::os::fd::{AsRawFd, BorrowedFd};

use rustix::io::Errno;

/// Identifies a socket's network namespace. A client must not connect to a name with another suffix than that
/// of its own socket, because any process in its namespace could have bound that name.
pub fn namespace_suffix(socket: BorrowedFd<'_>) -> Result<String, Errno> {
    let cookie = netns_cookie(socket)?;
    Ok(format!("@{cookie:x}"))
}

/// Returns the ID of the socket's network namespace, which is never reused. Requires Linux 5.14.
fn netns_cookie(socket: BorrowedFd<'_>) -> Result<u64, Errno> {
    let mut cookie = 0_u64;
    let mut length = size_of::<u64>() as libc::socklen_t;
    let value = (&raw mut cookie).cast();
    // Neither rustix nor nix wraps this option.
    // SAFETY: `value` points to `length` writable bytes.
    let result = unsafe {
        libc::getsockopt(socket.as_raw_fd(), libc::SOL_SOCKET, libc::SO_NETNS_COOKIE, value, &mut length)
    };
    if result != 0 {
        return Err(Errno::from_raw_os_error(nix::errno::Errno::last_raw()));
    }
    Ok(cookie)
}
