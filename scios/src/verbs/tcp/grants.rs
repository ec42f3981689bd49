//! The grant table, which authorizes one-sided operations on local memory (no I/O).
//!
//! A grant has a random key and is bound to one peer, so a leaked key is useless to other peers. Secondary
//! indexes by peer, region and expiry time make bulk revocation proportional to the number of grants removed.

use std::collections::BTreeSet;

use rustc_hash::{FxHashMap, FxHashSet};

use super::frame::Target;
use crate::limits::GRANTS_MAX;
use crate::memory::{RegionId, RegionSlice};
use crate::verbs::Rights;
use crate::{Nanos, NodeId};

#[derive(Debug)]
struct Grant {
    peer: NodeId,
    slice: RegionSlice,
    rights: Rights,
    until: Nanos,
}

/// The access right that an operation requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    Read,
    Write,
    Atomic,
}

#[derive(Debug, Default)]
pub(super) struct Grants {
    by_key: FxHashMap<u64, Grant>,
    by_peer: FxHashMap<NodeId, FxHashSet<u64>>,
    by_region: FxHashMap<RegionId, FxHashSet<u64>>,
    by_expiry: BTreeSet<(Nanos, u64)>,
}

impl Grants {
    /// Adds a grant. Returns false if the key is in use or the table is full.
    pub(super) fn insert(
        &mut self,
        key: u64,
        peer: NodeId,
        slice: RegionSlice,
        rights: Rights,
        until: Nanos,
    ) -> bool {
        if self.is_full() || self.by_key.contains_key(&key) {
            return false;
        }
        self.by_peer.entry(peer).or_default().insert(key);
        self.by_region.entry(slice.region().id()).or_default().insert(key);
        self.by_expiry.insert((until, key));
        self.by_key.insert(key, Grant { peer, slice, rights, until });
        true
    }

    pub(super) fn is_full(&self) -> bool {
        self.by_key.len() >= GRANTS_MAX
    }

    /// Returns the target memory if `peer` holds an unexpired grant for it with the required right.
    pub(super) fn authorize(
        &self,
        peer: NodeId,
        target: Target,
        bytes: usize,
        access: Access,
        now: Nanos,
    ) -> Option<RegionSlice> {
        let grant = self.by_key.get(&target.key)?;
        let allowed = match access {
            Access::Read => grant.rights.read,
            Access::Write => grant.rights.write,
            Access::Atomic => grant.rights.atomic,
        };
        if grant.peer != peer || !allowed || now >= grant.until {
            return None;
        }
        grant.slice.part(usize::try_from(target.at).ok()?, bytes).ok()
    }

    pub(super) fn revoke(&mut self, peer: NodeId, key: u64) {
        if self.by_key.get(&key).is_some_and(|grant| grant.peer == peer) {
            self.remove(key);
        }
    }

    pub(super) fn revoke_peer(&mut self, peer: NodeId) {
        for key in self.by_peer.remove(&peer).unwrap_or_default() {
            self.remove(key);
        }
    }

    pub(super) fn revoke_region(&mut self, region: RegionId) {
        for key in self.by_region.remove(&region).unwrap_or_default() {
            self.remove(key);
        }
    }

    /// Removes expired grants, releasing their references to memory.
    pub(super) fn expire(&mut self, now: Nanos) {
        while let Some(&(until, key)) = self.by_expiry.first() {
            if until > now {
                return;
            }
            self.remove(key);
        }
    }

    fn remove(&mut self, key: u64) {
        let Some(grant) = self.by_key.remove(&key) else { return };
        self.by_expiry.remove(&(grant.until, key));
        drop_from(&mut self.by_peer, grant.peer, key);
        drop_from(&mut self.by_region, grant.slice.region().id(), key);
    }
}

fn drop_from<K: std::hash::Hash + Eq>(index: &mut FxHashMap<K, FxHashSet<u64>>, of: K, key: u64) {
    if let Some(keys) = index.get_mut(&of) {
        keys.remove(&key);
        if keys.is_empty() {
            index.remove(&of);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::Region;

    fn peer(id: u64) -> NodeId {
        NodeId::new(id).unwrap()
    }

    fn one_grant(rights: Rights) -> Grants {
        let region = Region::new("test", 8192).unwrap();
        let mut grants = Grants::default();
        assert!(grants.insert(7, peer(1), region.slice(4096, 4096).unwrap(), rights, Nanos(100)));
        grants
    }

    fn at(at: u64) -> Target {
        Target { key: 7, at }
    }

    #[test]
    fn a_grant_covers_exactly_its_range() {
        let grants = one_grant(Rights::ALL);
        let now = Nanos(99);
        assert_eq!(grants.authorize(peer(1), at(0), 4096, Access::Read, now).unwrap().offset(), 4096);
        assert!(grants.authorize(peer(1), at(0), 4097, Access::Read, now).is_none());
        assert!(grants.authorize(peer(1), at(4096), 1, Access::Read, now).is_none());
        assert!(grants.authorize(peer(1), at(u64::MAX), 2, Access::Read, now).is_none());
        assert!(grants.authorize(peer(1), Target { key: 8, at: 0 }, 1, Access::Read, now).is_none());
    }

    #[test]
    fn a_grant_checks_peer_rights_and_expiry() {
        let grants = one_grant(Rights::READ);
        assert!(grants.authorize(peer(1), at(0), 8, Access::Read, Nanos(0)).is_some());
        assert!(grants.authorize(peer(2), at(0), 8, Access::Read, Nanos(0)).is_none());
        assert!(grants.authorize(peer(1), at(0), 8, Access::Write, Nanos(0)).is_none());
        assert!(grants.authorize(peer(1), at(0), 8, Access::Atomic, Nanos(0)).is_none());
        assert!(grants.authorize(peer(1), at(0), 8, Access::Read, Nanos(100)).is_none());
    }

    #[test]
    fn every_removal_path_clears_all_indexes() {
        let region = Region::new("test", 4096).unwrap();
        let removals: [fn(&mut Grants, RegionId); 4] = [
            |grants, _| grants.revoke(NodeId::new(1).unwrap(), 7),
            |grants, _| grants.revoke_peer(NodeId::new(1).unwrap()),
            |grants, region| grants.revoke_region(region),
            |grants, _| grants.expire(Nanos(100)),
        ];
        for remove in removals {
            let mut grants = Grants::default();
            assert!(grants.insert(7, peer(1), region.whole(), Rights::ALL, Nanos(100)));
            assert!(!grants.insert(7, peer(2), region.whole(), Rights::ALL, Nanos(100)), "duplicate key");
            grants.revoke(peer(2), 7);
            grants.expire(Nanos(99));
            assert!(grants.authorize(peer(1), at(0), 8, Access::Read, Nanos(0)).is_some());
            remove(&mut grants, region.id());
            assert!(grants.authorize(peer(1), at(0), 8, Access::Read, Nanos(0)).is_none());
            let Grants { by_key, by_peer, by_region, by_expiry } = grants;
            assert!(by_key.is_empty() && by_peer.is_empty() && by_region.is_empty() && by_expiry.is_empty());
        }
    }
}
