//! Cluster-wide futexes on words in the library's own mappings. Each call is an ioctl on the mapped file.

use std::sync::atomic::{Ordering, fence};
use std::time::Duration;

use rustix::io::Errno;
use scifs_abi::{FOREVER, Notify, Wait};

use super::lazy;
use crate::error::Error;
use crate::{process, sys};

/// Encodes a timeout for the daemon.
pub(super) fn nanoseconds(timeout: Option<Duration>) -> u64 {
    match timeout {
        Some(timeout) => u64::try_from(timeout.as_nanos()).unwrap_or(FOREVER).min(FOREVER - 1),
        None => FOREVER,
    }
}

/// Sleeps until notified, provided that the futex word equals `expected`.
pub fn wait(address: usize, expected: u64, width: usize, timeout: Option<Duration>) -> Result<(), Error> {
    if !matches!(width, 4 | 8) || !address.is_multiple_of(width) {
        return Err(Error::Word);
    }
    let word = process::current().resolve(address, width)?;
    lazy::pin(address, width)?;
    let timeout_ns = nanoseconds(timeout);
    let request = Wait { offset: word.offset, expected, width: width as u32, reserved: 0, timeout_ns };
    let reply = word.mapping.descriptor().and_then(|file| sys::ioctl::wait(file, &request));
    fence(Ordering::SeqCst);
    match reply {
        Ok(_) => Ok(()),
        Err(Errno::AGAIN) => Err(Error::OtherValue),
        Err(errno) => Err(Error::ioctl("futex wait")(errno)),
    }
}

/// Wakes up to `count` waiters on the futex word and returns the number woken.
pub fn notify(address: usize, count: u32) -> Result<u32, Error> {
    if !address.is_multiple_of(4) {
        return Err(Error::Word);
    }
    let word = process::current().resolve(address, 4)?;
    lazy::pin(address, 4)?;
    fence(Ordering::SeqCst);
    let request = Notify { offset: word.offset, count, reserved: 0 };
    let woken = word.mapping.descriptor().and_then(|file| sys::ioctl::notify(file, &request));
    woken.map_err(Error::ioctl("futex notify"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_missing_timeout_encodes_as_forever() {
        assert_eq!(nanoseconds(None), FOREVER);
        assert_eq!(nanoseconds(Some(Duration::from_nanos(5))), 5);
        assert_eq!(nanoseconds(Some(Duration::MAX)), FOREVER - 1);
    }

    #[test]
    fn invalid_arguments_are_rejected_locally() {
        assert_eq!(wait(8, 0, 3, None), Err(Error::Word));
        assert_eq!(wait(6, 0, 4, None), Err(Error::Word));
        assert_eq!(wait(8, 0, 4, None), Err(Error::NotMapped { address: 8 }));
        assert_eq!(notify(8, 1), Err(Error::NotMapped { address: 8 }));
    }
}
