//! Lets a TCP connection outlast an outage, and continue soon after it.

#![allow(unsafe_code)]

use std::os::fd::{AsFd, AsRawFd};
use std::time::Duration;

/// Linux has this option since 6.15.
const TCP_RTO_MAX_MS: i32 = 44;
/// By default, the pauses between retransmissions double up to two minutes.
const SHORT_PAUSE: Duration = Duration::from_secs(2);
const DEFAULT_PAUSE: Duration = Duration::from_secs(120);
/// For about this long does the kernel retransmit by default.
pub const DEFAULT_PATIENCE: Duration = Duration::from_secs(15 * 60);

/// Keeps the pauses between retransmissions short, if the kernel can. The connection ends once the other end has
/// acknowledged or read nothing for the time `patience`.
pub fn outlast_outages(socket: impl AsFd, patience: Duration) {
    // Without its own limit, the kernel counts the retransmissions, and would give up after half a minute.
    set_milliseconds(&socket, libc::TCP_USER_TIMEOUT, patience);
    set_milliseconds(&socket, TCP_RTO_MAX_MS, SHORT_PAUSE);
}

/// Undoes [`outlast_outages`]. The other end may then go without reading for any time.
pub fn restore_defaults(socket: impl AsFd) {
    set_milliseconds(&socket, TCP_RTO_MAX_MS, DEFAULT_PAUSE);
    set_milliseconds(&socket, libc::TCP_USER_TIMEOUT, Duration::ZERO);
}

/// This fails only if the kernel lacks the option.
fn set_milliseconds(socket: &impl AsFd, option: i32, time: Duration) {
    let value = i32::try_from(time.as_millis()).unwrap_or(i32::MAX);
    let descriptor = socket.as_fd().as_raw_fd();
    // SAFETY: the pointer and the length describe `value`.
    unsafe {
        libc::setsockopt(
            descriptor,
            libc::IPPROTO_TCP,
            option,
            (&raw const value).cast(),
            size_of::<i32>() as u32,
        )
    };
}
