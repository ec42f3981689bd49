//! A timer thread that fires when the minimum hold time of a contended page expires.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fmt;
use std::sync::Arc;

use parking_lot::{Condvar, Mutex};
use scios::Nanos;
use scios::verbs::Fabric;

use crate::coherence::PageId;

pub(super) struct Timers(Arc<Shared>);

struct Shared {
    clock: Arc<dyn Fabric>,
    due: Mutex<Due>,
    changed: Condvar,
}

const SLACK_NS: u64 = 1_000;

#[derive(Default)]
struct Due {
    next: BinaryHeap<Reverse<(Nanos, usize, PageId)>>,
    stopped: bool,
}

impl Timers {
    /// Starts the thread, which calls `on_expiry` with the shard index and page of each expired timer.
    pub(super) fn start(clock: Arc<dyn Fabric>, on_expiry: impl Fn(usize, PageId) + Send + 'static) -> Self {
        let shared = Arc::new(Shared { clock, due: Mutex::default(), changed: Condvar::new() });
        let worker = Arc::clone(&shared);
        let thread =
            std::thread::Builder::new().name("page-timers".into()).spawn(move || worker.run(on_expiry));
        if let Err(error) = thread {
            tracing::error!(%error, "failed to start the timer thread; contended pages will not migrate");
        }
        Self(shared)
    }

    pub(super) fn set(&self, at: Nanos, shard: usize, page: PageId) {
        let mut due = self.0.due.lock();
        let first = due.next.peek().is_none_or(|Reverse((next, ..))| at < *next);
        due.next.push(Reverse((at, shard, page)));
        drop(due);
        if first {
            self.0.changed.notify_one();
        }
    }

    pub(super) fn stop(&self) {
        self.0.due.lock().stopped = true;
        self.0.changed.notify_all();
    }
}

impl Shared {
    fn run(&self, on_expiry: impl Fn(usize, PageId)) {
        // The default timer slack of 50 us is about as long as the hold time itself.
        if let Err(error) = rustix::thread::set_current_timer_slack(std::num::NonZero::new(SLACK_NS)) {
            tracing::debug!(%error, "failed to reduce timer slack");
        }
        while let Some((shard, page)) = self.wait() {
            on_expiry(shard, page);
        }
    }

    /// Blocks until a timer expires. Returns `None` after `stop`.
    fn wait(&self) -> Option<(usize, PageId)> {
        let mut due = self.due.lock();
        while !due.stopped {
            let now = self.clock.now();
            match due.next.peek().copied() {
                Some(Reverse((at, shard, page))) if at <= now => {
                    due.next.pop();
                    return Some((shard, page));
                }
                Some(Reverse((at, ..))) => {
                    self.changed.wait_for(&mut due, at.since(now));
                }
                None => self.changed.wait(&mut due),
            }
        }
        None
    }
}

impl Drop for Timers {
    fn drop(&mut self) {
        self.stop();
    }
}

impl fmt::Debug for Timers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Timers").field("waiting", &self.0.due.lock().next.len()).finish()
    }
}
