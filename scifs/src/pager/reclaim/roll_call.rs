//! Tells a full cluster from one whose members with room are silent. Evictions go unanswered in both.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use scios::sync::Mutex;
use scios::{Nanos, NodeId};

use crate::pager::limits::{QUERY_TIMEOUT, ROLL_CALL_INTERVAL};
use crate::pager::memory::FreeMemory;
use crate::pager::query::CapacityQuery;
use crate::peers::Peers;

pub(crate) struct RollCall {
    peers: Arc<Peers>,
    /// How long a request may wait for members that are slow or silent.
    pub(super) patience: Duration,
    calls: Mutex<BTreeMap<NodeId, Call>>,
}

/// A question that is repeated until it has been answered.
struct Call {
    first_asked: Nanos,
    last_asked: Nanos,
    is_answered: Arc<AtomicBool>,
}

impl RollCall {
    pub(crate) fn new(peers: &Arc<Peers>, patience: Duration) -> Self {
        Self { peers: Arc::clone(peers), patience, calls: Mutex::default() }
    }

    /// Returns whether a member that has last announced room has left a question unanswered. Asks again if that is
    /// due, without blocking.
    pub(super) fn finds_silent_member(&self, free: &FreeMemory) -> bool {
        let now = Nanos::monotonic();
        let roster = self.peers.roster();
        let has_room = |node: &NodeId| roster.number(*node).is_some_and(|number| free.has_room(number.0));
        let mut calls = self.calls.lock();
        calls.retain(|node, call| {
            let is_settled = call.is_answered() && now.since(call.last_asked) >= ROLL_CALL_INTERVAL;
            has_room(node) && !is_settled
        });
        for node in roster.others().filter(has_room) {
            let is_new = !calls.contains_key(&node);
            let call = calls.entry(node).or_insert_with(|| Call::new(now));
            if is_new || now.since(call.last_asked) >= QUERY_TIMEOUT {
                call.last_asked = now;
                self.ask(node, Arc::clone(&call.is_answered));
            }
        }
        calls
            .values()
            .any(|call| !call.is_answered() && now.since(call.first_asked) >= 2 * ROLL_CALL_INTERVAL)
    }

    fn ask(&self, node: NodeId, is_answered: Arc<AtomicBool>) {
        self.peers.dial_member(node);
        self.peers.rpc().call(node, &CapacityQuery { reclaimable: false }, QUERY_TIMEOUT, move |reply| {
            is_answered.fetch_or(reply.is_ok(), Ordering::Relaxed);
        });
    }
}

impl Call {
    fn new(now: Nanos) -> Self {
        Self { first_asked: now, last_asked: now, is_answered: Arc::default() }
    }

    fn is_answered(&self) -> bool {
        self.is_answered.load(Ordering::Relaxed)
    }
}
