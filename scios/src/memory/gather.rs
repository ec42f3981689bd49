//! Scatter-gather I/O directly on regions.
//!
//! These call libc because the nix and rustix wrappers take `&[u8]`, which must never point to shared memory.

use std::io;
use std::ops::Deref;
use std::os::fd::{AsRawFd, BorrowedFd};

use super::RegionSlice;
use crate::limits::GATHER_SLICES_MAX;

const EMPTY: libc::iovec = libc::iovec { iov_base: std::ptr::null_mut(), iov_len: 0 };

/// Sends `heads`, `slices` and `tail` with one non-blocking `sendmsg`, without raising SIGPIPE. Stops after
/// `GATHER_SLICES_MAX` slices if there are more. Returns the number of bytes sent.
pub fn send_gather(
    socket: BorrowedFd<'_>,
    heads: [&[u8]; 2],
    slices: &[RegionSlice],
    tail: &[u8],
) -> io::Result<usize> {
    let mut vectors = [EMPTY; GATHER_SLICES_MAX + 3];
    let mut used = 0;
    let mut add = |base: *mut u8, bytes: usize| {
        if bytes > 0
            && let Some(slot) = vectors.get_mut(used)
        {
            *slot = libc::iovec { iov_base: base.cast(), iov_len: bytes };
            used += 1;
        }
    };
    for head in heads.iter() {
        add(head.as_ptr().cast_mut(), head.len());
    }
    for slice in slices.iter().take(GATHER_SLICES_MAX) {
        add(slice.base(), slice.bytes());
    }
    if slices.len() <= GATHER_SLICES_MAX {
        add(tail.as_ptr().cast_mut(), tail.len());
    }
    // SAFETY: an all-zero msghdr is valid: no name, no control data.
    let mut message: libc::msghdr = unsafe { std::mem::zeroed() };
    message.msg_iov = vectors.as_mut_ptr();
    message.msg_iovlen = used as _;
    // SAFETY: every iovec points into `heads`, `tail` or a live slice, and the kernel only reads them.
    let sent =
        unsafe { libc::sendmsg(socket.as_raw_fd(), &message, libc::MSG_NOSIGNAL | libc::MSG_DONTWAIT) };
    let sent = usize::try_from(sent).map_err(|_| io::Error::last_os_error());
    if sent.as_ref().is_err_and(|error| error.raw_os_error() == Some(libc::EFAULT)) {
        // A client has truncated the file of a slice. Our own loads survive that; see `truncation`.
        let body: Vec<u8> = slices.iter().flat_map(RegionSlice::to_vec).collect();
        return send_gather(socket, heads, &[], &[&body, tail].concat());
    }
    sent
}

/// Receives into a slice with one blocking `recv`. Returns the number of bytes, or 0 at EOF.
pub fn recv_into(socket: BorrowedFd<'_>, into: &RegionSlice) -> io::Result<usize> {
    // SAFETY: the slice is mapped writable for the whole call and permits concurrent modification.
    let received = unsafe { libc::recv(socket.as_raw_fd(), into.base().cast(), into.bytes(), 0) };
    usize::try_from(received).map_err(|_| io::Error::last_os_error())
}

/// Concatenates `parts` into `buffer`, or returns `None` if they do not fit. For short messages, one buffer
/// is faster than several iovecs.
pub fn coalesce<'a>(parts: &[impl Deref<Target = [u8]>], buffer: &'a mut [u8]) -> Option<&'a [u8]> {
    let mut end = 0;
    for part in parts {
        let begin = end;
        end += part.len();
        buffer.get_mut(begin..end)?.copy_from_slice(part);
    }
    buffer.get(..end)
}

/// Writes `heads` and `slices` with one `writev`, for devices that need a whole message per call. Returns the
/// number of bytes written.
pub fn write_gather(file: BorrowedFd<'_>, heads: [&[u8]; 2], slices: &[RegionSlice]) -> io::Result<usize> {
    let part =
        |bytes: &[u8]| libc::iovec { iov_base: bytes.as_ptr().cast_mut().cast(), iov_len: bytes.len() };
    let slice = |slice: &RegionSlice| libc::iovec { iov_base: slice.base().cast(), iov_len: slice.bytes() };
    let vectors: Vec<_> = heads.into_iter().map(part).chain(slices.iter().map(slice)).collect();
    // SAFETY: every iovec points into `heads` or a live slice. The kernel only reads them, and returns EFAULT
    // if a page cannot be faulted in.
    let written = unsafe { libc::writev(file.as_raw_fd(), vectors.as_ptr(), vectors.len() as _) };
    usize::try_from(written).map_err(|_| io::Error::last_os_error())
}
