//! A set of deadlines, and the thread that acts on them.

use std::collections::BTreeSet;
use std::fmt;
use std::num::NonZero;
use std::sync::Arc;

use crate::sync::{Condvar, Mutex};
use crate::{Nanos, failpoint};

/// The kernel's default timer slack of 50 µs is about as long as the shortest timers.
const SLACK_NS: u64 = 1_000;

/// Calls a function with the key of each timer that expires, in order of their deadlines, which are on the clock
/// of [`Nanos::monotonic`]. Dropping this stops the thread.
pub struct Timers<K> {
    shared: Arc<Shared<K>>,
}

struct Shared<K> {
    state: Mutex<State<K>>,
    changed: Condvar,
}

struct State<K> {
    pending: BTreeSet<(Nanos, K)>,
    is_stopped: bool,
}

impl<K: Copy + Ord + Send + 'static> Timers<K> {
    /// Starts a thread called `name`. `on_expiry` runs on it without a lock, and may set and cancel timers.
    pub fn start(name: &str, on_expiry: impl Fn(K) + Send + 'static) -> Self {
        let state = Mutex::new(State { pending: BTreeSet::new(), is_stopped: false });
        let shared = Arc::new(Shared { state, changed: Condvar::new() });
        let worker = Arc::clone(&shared);
        let run = move || {
            if let Err(error) = rustix::thread::set_current_timer_slack(NonZero::new(SLACK_NS)) {
                tracing::debug!(%error, "failed to reduce timer slack");
            }
            while let Some(key) = worker.wait_for_expiry() {
                on_expiry(key);
            }
        };
        if let Err(error) = crate::sync::spawn(name, run) {
            tracing::error!(%error, "failed to start the {name} thread; its timers will not expire");
        }
        Self { shared }
    }

    /// Sets a timer. Setting the same key for the same time again has no effect.
    pub fn set(&self, at: Nanos, key: K) {
        let mut state = self.shared.state.lock();
        let is_earliest = state.pending.first().is_none_or(|(first, _)| at < *first);
        state.pending.insert((at, key));
        drop(state);
        if is_earliest {
            self.shared.changed.notify_one();
        }
    }

    /// Cancels a timer. If it has just expired, `on_expiry` is still called.
    pub fn cancel(&self, at: Nanos, key: K) {
        self.shared.state.lock().pending.remove(&(at, key));
    }
}

impl<K> Timers<K> {
    /// Lets the thread exit without waiting for it. No further timers expire.
    pub fn stop(&self) {
        self.shared.state.lock().is_stopped = true;
        self.shared.changed.notify_one();
    }
}

impl<K: Copy + Ord> Shared<K> {
    /// Blocks until a timer expires. Returns `None` once stopped.
    fn wait_for_expiry(&self) -> Option<K> {
        let mut state = self.state.lock();
        while !state.is_stopped {
            let Some(&(at, key)) = state.pending.first() else {
                self.changed.wait(&mut state);
                continue;
            };
            let now = Nanos::monotonic();
            if at <= now {
                state.pending.pop_first();
                return Some(key);
            }
            self.changed.wait_for(&mut state, failpoint::limit_sleep(at.since(now)));
        }
        None
    }
}

impl<K> Drop for Timers<K> {
    fn drop(&mut self) {
        self.stop();
    }
}

impl<K> fmt::Debug for Timers<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Timers").field("pending", &self.shared.state.lock().pending.len()).finish()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use crossbeam_channel::bounded;

    use super::*;

    #[test]
    fn timers_expire_in_order_unless_cancelled() {
        let (sender, expired) = bounded(0);
        let timers = Timers::start("test", move |key| sender.send(key).unwrap());
        // The thread gets no further than this timer until the test receives its key.
        timers.set(Nanos(1), 0);
        timers.set(Nanos(20), 1);
        timers.set(Nanos(10), 2);
        timers.set(Nanos(15), 3);
        timers.cancel(Nanos(15), 3);
        assert_eq!(Vec::from_iter(expired.iter().take(3)), [0, 2, 1]);
        drop(timers);
        assert!(expired.recv().is_err());
    }

    #[test]
    fn an_earlier_timer_wakes_the_thread_but_never_expires_early() {
        let (sender, expired) = bounded(1);
        let timers = Timers::start("test", move |key| sender.send((key, Nanos::monotonic())).unwrap());
        timers.set(Nanos::MAX, 1);
        let at = Nanos::monotonic() + Duration::from_millis(5);
        timers.set(at, 2);
        let (key, now) = expired.recv().unwrap();
        assert_eq!(key, 2);
        assert!(now >= at);
    }
}
