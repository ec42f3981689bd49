//! Records the first failure or termination signal, which ends every wait.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use super::Result;

/// Anything that takes longer counts as hung. It exceeds the longest backoff of a rejoining node.
const HANG_TIMEOUT: Duration = Duration::from_secs(90);
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone, Default)]
pub(crate) struct Abort {
    interrupted: Arc<AtomicBool>,
    failure: Arc<OnceLock<String>>,
}

impl Abort {
    pub(crate) fn catch_signals(&self) -> Result {
        for signal in [SIGINT, SIGTERM, SIGHUP] {
            signal_hook::flag::register(signal, Arc::clone(&self.interrupted))?;
        }
        Ok(())
    }

    pub(super) fn fail(&self, failure: String) {
        self.failure.get_or_init(|| failure);
    }

    pub(super) fn check(&self) -> Result {
        if self.interrupted.load(Ordering::Relaxed) {
            return Err("interrupted".into());
        }
        self.failure.get().map_or(Ok(()), |failure| Err(failure.as_str().into()))
    }

    pub(crate) fn sleep(&self, duration: Duration) -> Result {
        let end = Instant::now() + duration;
        while let Some(left) = end.checked_duration_since(Instant::now()) {
            self.check()?;
            std::thread::sleep(left.min(POLL_INTERVAL));
        }
        self.check()
    }

    /// Calls `attempt` once per poll interval until it succeeds. On a timeout, reports its last error.
    pub(super) fn retry<T>(&self, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
        let deadline = Instant::now() + HANG_TIMEOUT;
        loop {
            let start = Instant::now();
            match attempt() {
                Ok(value) => return Ok(value),
                Err(error) if start > deadline => {
                    return Err(format!("{error} after {HANG_TIMEOUT:?}").into());
                }
                Err(_) => self.sleep(POLL_INTERVAL.saturating_sub(start.elapsed()))?,
            }
        }
    }
}
