//! Tells when all requests that the kernel has queued before a given one have reached their handlers.
//!
//! close(2) queues a RELEASE and returns without waiting for it. The next request of the process can overtake
//! it on another worker, and find a lock that the process knows to be gone. The kernel numbers requests as it
//! queues them, so an overtaken request shows as a missing number.
//!
//! A number stays missing if its process is killed before a worker has read the request, or if `fuser`
//! answers it without a handler. Nothing reports that, so the wait has a timeout.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use crate::expiry;
use crate::fuse::limits::{MISSING_REQUEST_TIMEOUT, MISSING_REQUESTS_MAX};

/// The kernel's FUSE_REQ_ID_STEP. Odd numbers belong to interrupts.
const ID_STEP: u64 = 2;

#[derive(Default)]
pub(crate) struct Arrivals {
    ids: Mutex<Ids>,
    arrived: Condvar,
}

#[derive(Default)]
struct Ids {
    highest: u64,
    /// The requests that have been overtaken, and when that happened.
    missing: BTreeMap<u64, Instant>,
}

impl Arrivals {
    pub(crate) fn record(&self, id: u64) {
        let mut ids = self.ids.lock();
        if id <= ids.highest {
            ids.missing.remove(&id);
            self.arrived.notify_all();
            return;
        }
        let skipped = (ids.highest / ID_STEP + 1..id / ID_STEP).rev().take(MISSING_REQUESTS_MAX);
        ids.missing.extend(skipped.map(|number| (number * ID_STEP, Instant::now())));
        while ids.missing.len() > MISSING_REQUESTS_MAX {
            ids.missing.pop_first();
        }
        ids.highest = id;
    }

    pub(crate) fn has_all_before(&self, id: u64) -> bool {
        self.ids.lock().missing.range(..id).next().is_none()
    }

    /// Blocks until no request before `id` is missing.
    pub(crate) fn wait_for_all_before(&self, id: u64) {
        let _aside = scios::WorkerPool::step_aside();
        self.wait(id, MISSING_REQUEST_TIMEOUT);
    }

    fn wait(&self, id: u64, timeout: Duration) {
        let mut ids = self.ids.lock();
        while let Some((&missing, &since)) = ids.missing.range(..id).next() {
            if self.arrived.wait_until(&mut ids, since + timeout).timed_out()
                && ids.missing.remove(&missing).is_some()
            {
                expiry::EARLIER_REQUESTS.count();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_waits_for_exactly_those_that_it_has_overtaken() {
        let arrivals = Arrivals::default();
        for id in [2, 4, 10, 14, 8] {
            arrivals.record(id);
        }
        assert_eq!([4, 8, 10].map(|id| arrivals.has_all_before(id)), [true, false, false]);
        std::thread::scope(|threads| {
            threads.spawn(|| arrivals.record(6));
            arrivals.wait(10, Duration::from_secs(3600));
            assert_eq!([10, 14].map(|id| arrivals.has_all_before(id)), [true, false]);
        });
    }

    #[test]
    fn requests_that_never_arrive_are_bounded_and_awaited_only_once() {
        let arrivals = Arrivals::default();
        arrivals.record(1 << 40);
        arrivals.record(1 << 50);
        assert_eq!(arrivals.ids.lock().missing.len(), MISSING_REQUESTS_MAX);
        arrivals.wait(1 << 50, Duration::ZERO);
        assert!(arrivals.has_all_before(1 << 50));
    }
}
