//! Waits for a condition by polling.

use std::time::{Duration, Instant};

use crate::{Error, or_panic};

/// A generous upper bound for any wait on a loaded host. It only detects hangs.
pub const TIMEOUT: Duration = Duration::from_secs(60);

const INTERVAL_MIN: Duration = Duration::from_millis(1);
const INTERVAL_MAX: Duration = Duration::from_millis(20);

/// Polls until `poll` returns a value. Fails after [`TIMEOUT`].
pub fn try_wait_for<T>(what: &str, mut poll: impl FnMut() -> Option<T>) -> Result<T, Error> {
    let deadline = Instant::now() + TIMEOUT;
    let mut interval = INTERVAL_MIN;
    loop {
        if let Some(value) = poll() {
            return Ok(value);
        }
        if Instant::now() > deadline {
            return Err(Error::Timeout { what: what.into(), timeout: TIMEOUT });
        }
        // Short waits end promptly, and long ones leave the CPU to the daemons.
        std::thread::sleep(interval);
        interval = INTERVAL_MAX.min(2 * interval);
    }
}

/// Polls until `poll` returns a value. Panics after [`TIMEOUT`].
#[track_caller]
pub fn wait_for<T>(what: &str, poll: impl FnMut() -> Option<T>) -> T {
    or_panic(try_wait_for(what, poll))
}
