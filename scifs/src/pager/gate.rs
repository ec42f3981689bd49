//! Whether this node may serve now. While it may not (it has no lease), requests wait here; but not for ever, since a node can be cut off from
//! the others for longer than anybody wants to wait.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use scios::Nanos;

use super::access::Waiting;
use super::fault::PageFault;
use super::pages::Pages;
use super::turn::After;

/// Gets nothing when it has waited for too long.
type Held = Box<dyn FnOnce(Option<&Arc<Pages>>) + Send>;

#[derive(Default)]
pub(super) struct Gate {
    open: AtomicBool,
    /// This node is in a view, so there are engines.
    begun: AtomicBool,
    /// The node leaves: whatever happens, nothing is let in before the membership has ended.
    leaving: AtomicBool,
    /// Requests wait; looked at by every tick.
    some: AtomicBool,
    held: Mutex<VecDeque<Held>>,
    /// Since when this node has no lease.
    cut_off: Mutex<Option<Nanos>>,
}

impl Gate {
    pub(super) fn is_open(&self) -> bool {
        let leaving = self.leaving.load(Ordering::Acquire);
        !leaving && self.open.load(Ordering::Acquire) && self.begun.load(Ordering::Acquire)
    }

    pub(super) fn begin(&self) {
        self.begun.store(true, Ordering::Release);
    }

    pub(super) fn leave(&self) {
        self.leaving.store(true, Ordering::Release);
    }

    pub(super) fn set_open(&self, open: bool) {
        self.open.store(open, Ordering::Release);
    }
}

impl Pages {
    /// Runs a request now, or when this node may act again; with nothing if that takes too long. After the membership's end it runs as well,
    /// and fails by itself.
    pub(super) fn when_open(
        self: &Arc<Self>,
        now: Nanos,
        request: impl FnOnce(Option<&Arc<Self>>) + Send + 'static,
    ) {
        if self.may_serve(now) {
            return request(Some(self));
        }
        self.gate.held.lock().push_back(Box::new(request));
        self.gate.some.store(true, Ordering::Release);
        self.let_in();
    }

    /// Lets waiting requests in if that may be.
    pub(super) fn let_in(self: &Arc<Self>) {
        if self.gate.some.load(Ordering::Acquire) && self.may_serve(self.now()) {
            self.gate.some.store(false, Ordering::Release);
            let held = std::mem::take(&mut *self.gate.held.lock());
            held.into_iter().for_each(|request| request(Some(self)));
        }
    }

    /// Ends all requests of a node that has been without a lease for too long. What was asked of the engine may still come, and then lies here.
    pub(super) fn refuse_if_cut_off(self: &Arc<Self>, now: Nanos) {
        let may_act = self.has_ended() || self.membership.may_act(now);
        let since = {
            let mut cut_off = self.gate.cut_off.lock();
            if may_act {
                *cut_off = None;
                return;
            }
            *cut_off.get_or_insert(now)
        };
        if now.since(since) < self.patience {
            return;
        }
        let held = std::mem::take(&mut *self.gate.held.lock());
        held.into_iter().for_each(|request| request(None));
        let (mut after, mut accesses) = (After::default(), Vec::new());
        for number in 0..self.shards.len() {
            self.turn(number, &mut after, |turn| {
                // A write of a whole page goes on: the page may come without what it had.
                accesses.extend(turn.shard.waiting.values().filter_map(|waiting| match waiting {
                    Waiting::Access(access) => Some(Arc::clone(access)),
                    _ => None,
                }));
                let others = turn.shard.waiting.extract(|waiting| !matches!(waiting, Waiting::Access(_)));
                others.into_iter().for_each(|waiting| turn.fail_waiting(waiting, PageFault::Ended));
            });
        }
        accesses.into_iter().for_each(|access| access.refuse());
        self.finish(after);
    }

    pub(super) fn may_serve(&self, now: Nanos) -> bool {
        self.has_ended() || (self.gate.is_open() && self.membership.may_act(now))
    }
}
