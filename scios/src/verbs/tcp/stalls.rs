//! Finds the peers whose path to this node drops large packets, as it does after an MTU mismatch.
//!
//! The short Hello of such a peer arrives, but the padded Answer or Confirm does not.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::Nanos;
use crate::limits::{HANDSHAKE_STALL_MS, MEMBERS_MAX, STALL_REMEMBERED_MS};

const STALL: Duration = Duration::from_millis(HANDSHAKE_STALL_MS);

/// The stalled handshakes by the listen address of the peer, which stays the same when it rejoins.
#[derive(Debug, Default)]
pub(super) struct Stalls(BTreeMap<String, Stall>);

/// When this node answered the first and the last of a peer's stalled handshakes.
#[derive(Debug)]
struct Stall {
    first: Nanos,
    last: Nanos,
}

impl Stall {
    /// Returns whether the peer has tried again, which one that was paused during a handshake cannot.
    fn is_repeated(&self) -> bool {
        self.last.since(self.first) >= STALL
    }
}

impl Stalls {
    /// Records that a handshake is still waiting for its Confirm.
    pub(super) fn on_unconfirmed(&mut self, address: &str, answered: Nanos, now: Nanos) {
        let has_room = self.0.len() < MEMBERS_MAX || self.0.contains_key(address);
        if now.since(answered) < STALL || !has_room {
            return;
        }
        let stall = self.0.entry(address.into()).or_insert(Stall { first: answered, last: answered });
        let was_repeated = stall.is_repeated();
        stall.last = stall.last.max(answered);
        if stall.is_repeated() && !was_repeated {
            tracing::error!("the link to {address} drops large packets; check the MTU along its path");
        }
    }

    pub(super) fn on_connected(&mut self, address: &str) {
        self.0.remove(address);
    }

    pub(super) fn expire(&mut self, now: Nanos) {
        self.0.retain(|_, stall| now.since(stall.last) < Duration::from_millis(STALL_REMEMBERED_MS));
    }

    pub(super) fn addresses(&self) -> Vec<String> {
        self.0.iter().filter(|(_, stall)| stall.is_repeated()).map(|(address, _)| address.clone()).collect()
    }
}
