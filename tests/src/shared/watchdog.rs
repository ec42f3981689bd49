//! Terminates a hung test runner and reports what it was doing. A broken mount can block the runner itself,
//! not only its workers.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Exit status after a hang.
pub const EXIT_HUNG: i32 = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Clone, Debug)]
pub struct Watchdog(Arc<Mutex<(Instant, String)>>);

impl Watchdog {
    /// Starts a watchdog thread that runs until the process exits.
    pub fn start(timeout: Duration) -> Self {
        let watchdog = Self(Arc::new(Mutex::new((Instant::now(), "starting".into()))));
        let watched = watchdog.clone();
        std::thread::spawn(move || {
            loop {
                std::thread::sleep(POLL_INTERVAL);
                let (since, operation) = watched.0.lock().clone();
                if since.elapsed() > timeout {
                    println!("HUNG for {} s while {operation}", timeout.as_secs());
                    println!("0 passed, 1 failed");
                    std::process::exit(EXIT_HUNG);
                }
            }
        });
        watchdog
    }

    /// Records the current activity and restarts the timeout.
    pub fn set_progress(&self, detail: impl Into<String>) {
        *self.0.lock() = (Instant::now(), detail.into());
    }
}
