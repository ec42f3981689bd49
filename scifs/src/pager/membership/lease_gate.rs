//! Holds back local requests while this node has no lease. A partition can last indefinitely, so the requests
//! fail after a timeout.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use scios::Nanos;
use scios::sync::Mutex;
use scios::verbs::Fabric;

use crate::peers::Membership;

/// Called with true if the request may proceed, or with false if it timed out.
type HeldRequest = Box<dyn FnOnce(bool) + Send>;

pub(crate) struct LeaseGate {
    membership: Arc<dyn Membership>,
    clock: Arc<dyn Fabric>,
    timeout: Duration,
    state: State,
}

#[derive(Default)]
struct State {
    open: AtomicBool,
    /// Whether this node has appeared in a view, so that the engines exist.
    joined: AtomicBool,
    /// Keeps the gate closed until the membership ends.
    leaving: AtomicBool,
    ended: AtomicBool,
    /// Lets the tick skip the lock while `held` is empty.
    has_held: AtomicBool,
    held: Mutex<VecDeque<HeldRequest>>,
    lease_lost_at: Mutex<Option<Nanos>>,
}

impl LeaseGate {
    pub(crate) fn new(membership: &Arc<dyn Membership>, clock: &Arc<dyn Fabric>, timeout: Duration) -> Self {
        Self {
            membership: Arc::clone(membership),
            clock: Arc::clone(clock),
            timeout,
            state: State::default(),
        }
    }

    /// Reads the clock on which the lease is measured.
    pub(crate) fn now(&self) -> Nanos {
        self.clock.now()
    }

    pub(crate) fn is_open(&self) -> bool {
        let leaving = self.state.leaving.load(Ordering::Acquire);
        !leaving && self.state.open.load(Ordering::Acquire) && self.state.joined.load(Ordering::Acquire)
    }

    /// Returns whether a request may proceed. After the membership has ended it may, and fails in its shard.
    pub(crate) fn admits(&self, now: Nanos) -> bool {
        self.has_ended() || (self.is_open() && self.membership.may_act(now))
    }

    pub(crate) fn open(&self) {
        self.state.open.store(true, Ordering::Release);
        self.resume_held();
    }

    pub(super) fn close(&self) {
        self.state.open.store(false, Ordering::Release);
    }

    pub(super) fn on_joined(&self) {
        self.state.joined.store(true, Ordering::Release);
        self.resume_held();
    }

    pub(super) fn close_permanently(&self) {
        self.state.leaving.store(true, Ordering::Release);
    }

    /// Marks the membership as ended. Returns false if it already was.
    pub(super) fn end(&self) -> bool {
        !self.state.ended.swap(true, Ordering::AcqRel)
    }

    fn has_ended(&self) -> bool {
        self.state.ended.load(Ordering::Acquire)
    }

    /// Queues a request that was not admitted.
    pub(crate) fn hold(&self, request: HeldRequest) {
        self.state.held.lock().push_back(request);
        self.state.has_held.store(true, Ordering::Release);
        // The gate may have opened since the caller checked.
        self.resume_held();
    }

    /// Runs the held requests if they are admitted now, and fails them if they never will be.
    pub(super) fn resume_held(&self) {
        if self.state.has_held.load(Ordering::Acquire) && self.admits(self.now()) {
            self.state.has_held.store(false, Ordering::Release);
            self.finish_held(true);
        } else if self.state.leaving.load(Ordering::Acquire) {
            self.finish_held(false);
        }
    }

    /// Fails the held requests and returns true if the lease has been missing for the whole timeout.
    pub(super) fn expire_held(&self, now: Nanos) -> bool {
        let has_lease = self.has_ended() || self.membership.may_act(now);
        let mut lost_at = self.state.lease_lost_at.lock();
        if has_lease {
            *lost_at = None;
        } else if lost_at.is_none() {
            *lost_at = Some(now);
        }
        let expired = lost_at.is_some_and(|lost_at| now.since(lost_at) >= self.timeout);
        drop(lost_at);
        if expired {
            self.finish_held(false);
        }
        expired
    }

    fn finish_held(&self, admitted: bool) {
        let held = std::mem::take(&mut *self.state.held.lock());
        for request in held {
            request(admitted);
        }
    }
}
