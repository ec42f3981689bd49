//! A simulated node's grant table. Incoming operations are validated against it; the bounds in the peer's
//! `RemoteKey` are not trusted.

use std::collections::BTreeMap;

use crate::limits::GRANTS_MAX;
use crate::memory::{RegionId, RegionSlice};
use crate::verbs::{RemoteKey, RemoteSlice, Rights};
use crate::{Nanos, NodeId};

#[derive(Debug)]
struct Grant {
    peer: NodeId,
    slice: RegionSlice,
    rights: Rights,
    until: Nanos,
}

#[derive(Debug, Default)]
pub(super) struct Grants(BTreeMap<u64, Grant>);

impl Grants {
    /// Adds a grant, or returns `None` if the table is full. A guessed `key` is useless, because each grant
    /// is also bound to its peer.
    pub(super) fn add(
        &mut self,
        key: u64,
        peer: NodeId,
        slice: &RegionSlice,
        rights: Rights,
        until: Nanos,
        now: Nanos,
    ) -> Option<RemoteKey> {
        if self.0.len() >= GRANTS_MAX {
            self.0.retain(|_, grant| grant.until > now);
        }
        if self.0.len() >= GRANTS_MAX || self.0.contains_key(&key) {
            return None;
        }
        self.0.insert(key, Grant { peer, slice: slice.clone(), rights, until });
        Some(RemoteKey { key, base: slice.offset(), bytes: slice.bytes() as u64 })
    }

    pub(super) fn revoke(&mut self, peer: NodeId, key: u64) {
        if self.0.get(&key).is_some_and(|grant| grant.peer == peer) {
            self.0.remove(&key);
        }
    }

    pub(super) fn revoke_region(&mut self, region: RegionId) {
        self.0.retain(|_, grant| grant.slice.region().id() != region);
    }

    pub(super) fn revoke_peer(&mut self, peer: NodeId) {
        self.0.retain(|_, grant| grant.peer != peer);
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }

    /// Returns the target memory if `peer` holds an unexpired grant for it with the required rights.
    pub(super) fn authorize(
        &self,
        peer: NodeId,
        at: &RemoteSlice,
        needed: Rights,
        now: Nanos,
    ) -> Option<RegionSlice> {
        let grant = self.0.get(&at.key.key)?;
        let has = grant.rights;
        let allowed = (has.read || !needed.read)
            && (has.write || !needed.write)
            && (has.atomic || !needed.atomic)
            && grant.peer == peer
            && now < grant.until;
        let start = at.key.base.checked_add(at.offset)?.checked_sub(grant.slice.offset())?;
        allowed.then(|| grant.slice.part(usize::try_from(start).ok()?, at.bytes).ok()).flatten()
    }
}
