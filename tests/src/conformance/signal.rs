//! An event count that lets a test wait for a condition. Recorders notify it after every event.

use std::time::Duration;
use std::time::Instant;

use parking_lot::{Condvar, Mutex};

#[derive(Debug, Default)]
pub struct Signal {
    events: Mutex<u64>,
    changed: Condvar,
}

impl Signal {
    pub fn notify(&self) {
        *self.events.lock() += 1;
        self.changed.notify_all();
    }

    /// Waits until `done` holds, rechecking after each event. Returns false on timeout.
    pub fn wait(&self, timeout: Duration, done: &mut dyn FnMut() -> bool) -> bool {
        let deadline = Instant::now() + timeout;
        loop {
            let before = *self.events.lock();
            if done() {
                return true;
            }
            let mut events = self.events.lock();
            // Recheck without sleeping if an event arrived while `done` was running.
            if *events == before && self.changed.wait_until(&mut events, deadline).timed_out() {
                drop(events);
                return done();
            }
        }
    }
}
