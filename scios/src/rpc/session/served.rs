//! Incoming requests that await a reply. Entries survive a reconnect, so a retransmitted request never runs
//! concurrently with the original.

use std::collections::BTreeMap;

use crate::Nanos;
use crate::limits::RPC_SERVED_MAX;

#[derive(Clone, Copy, Debug)]
pub(super) struct ServedRequest {
    pub kind: u16,
    /// When the caller times out and the entry can be dropped.
    pub deadline: Nanos,
}

#[derive(Debug, Default)]
pub(super) struct Served {
    requests: BTreeMap<u64, ServedRequest>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Admission {
    New,
    /// The request is already in progress, and its reply also serves the retransmission.
    Duplicate,
    Full,
}

impl Served {
    pub(super) fn admit(&mut self, id: u64, request: ServedRequest) -> Admission {
        if let Some(running) = self.requests.get_mut(&id) {
            running.deadline = running.deadline.max(request.deadline);
            return Admission::Duplicate;
        }
        if self.requests.len() >= RPC_SERVED_MAX {
            return Admission::Full;
        }
        self.requests.insert(id, request);
        Admission::New
    }

    pub(super) fn is_pending(&self, id: u64) -> bool {
        self.requests.contains_key(&id)
    }

    pub(super) fn remove(&mut self, id: u64) -> Option<ServedRequest> {
        self.requests.remove(&id)
    }

    pub(super) fn take_expired(&mut self, now: Nanos) -> Vec<(u64, ServedRequest)> {
        let is_expired = |request: &ServedRequest| request.deadline <= now;
        let expired: Vec<_> =
            self.requests.iter().filter(|(_, r)| is_expired(r)).map(|(id, r)| (*id, *r)).collect();
        self.requests.retain(|_, request| !is_expired(request));
        expired
    }

    pub(super) fn next_timeout(&self) -> Nanos {
        self.requests.values().map(|request| request.deadline).min().unwrap_or(Nanos::MAX)
    }

    pub(super) fn len(&self) -> usize {
        self.requests.len()
    }
}
