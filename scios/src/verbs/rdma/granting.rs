//! Granting and revoking remote access. Each grant is a type 2 memory window bound to the peer's queue pair.
//!
//! The bind is posted on that queue pair, so it takes effect before any later message and `grant` need not
//! wait for it. Revocation frees the window synchronously. If the bind is still outstanding, revocation waits
//! for it first, so that the bind cannot execute afterwards.
//!
//! soft-RoCE (Linux 6.1) checks bounds against the memory region rather than the window. On that device, each
//! grant gets its own registration of the exact range.

use std::sync::Arc;

use super::ffi::{Access, Payload, Registration, VerbsError, Window, WorkKind, WorkRequest};
use super::grants::Grant;
use super::link::{InFlightKind, Link, Peer};
use super::shared::Shared;
use crate::limits::{GRANTS_MAX, RDMA_REVOKE_MS, TICK_MS};
use crate::memory::{RegionId, RegionSlice};
use crate::verbs::{FabricError, RemoteKey, Rights};
use crate::{Nanos, NodeId};

impl Shared {
    pub(super) fn grant(
        &self,
        peer: NodeId,
        slice: &RegionSlice,
        rights: Rights,
        until: Nanos,
    ) -> Result<RemoteKey, FabricError> {
        let peer = self.peer(peer).ok_or(FabricError::NotConnected(peer))?;
        let window = self.window(slice).map_err(fabric_error)?;
        let key = window.next_key();
        let region = slice.region().id();

        let mut link = peer.link.lock();
        if !link.is_up() || !self.wait_for_queue_space(&peer, &link) {
            return Err(FabricError::NotConnected(peer.id));
        }
        if !self.grants.add((peer.number, key), region, until) {
            return Err(FabricError::Grants { max: GRANTS_MAX });
        }
        let kind = WorkKind::Bind { window: &window, key, range: slice, rights };
        let work = WorkRequest { id: 0, signaled: true, kind, payload: Payload::Gather(&[]) };
        self.post(&peer, &mut link, &mut [work], InFlightKind::Other);
        let bind = link.posted;
        link.grants.insert(key, Grant { _window: window, region, until, bind });
        drop(link);
        if until < Nanos::monotonic() + std::time::Duration::from_millis(TICK_MS) {
            // The receive thread might otherwise sleep past the expiry.
            self.inbox.wake();
        }
        Ok(RemoteKey { key: key.into(), base: slice.base() as u64, bytes: slice.bytes() as u64 })
    }

    fn window(&self, slice: &RegionSlice) -> Result<Window, VerbsError> {
        let registration = if self.adapter.window_range_checked {
            self.cache.lock().get(slice)?
        } else {
            Arc::new(Registration::new(&self.adapter.domain, slice, Access::Windows)?)
        };
        Window::new(registration)
    }

    /// Waits for a free send queue entry. Returns false on failure or timeout.
    fn wait_for_queue_space(&self, peer: &Peer, link: &Link) -> bool {
        self.wait_until(peer, || link.send_queue_space(peer.completed()) > 0)
    }

    /// Polls the completion queue until `ready` holds. Returns false if the connection fails or the wait
    /// times out.
    fn wait_until(&self, peer: &Peer, ready: impl Fn() -> bool) -> bool {
        if ready() {
            return true;
        }
        let deadline = Nanos::monotonic() + std::time::Duration::from_millis(RDMA_REVOKE_MS);
        while Nanos::monotonic() < deadline && !peer.has_failed() {
            if self.poll_completions().is_err() {
                return false;
            }
            if ready() {
                return true;
            }
            std::thread::yield_now();
        }
        false
    }

    pub(super) fn revoke(&self, peer: NodeId, key: &RemoteKey) {
        if let (Some(peer), Ok(key)) = (self.peer(peer), u32::try_from(key.key)) {
            self.revoke_grant(&peer, &mut peer.link.lock(), key);
        }
    }

    pub(super) fn revoke_grant(&self, peer: &Peer, link: &mut Link, key: u32) {
        let Some(grant) = link.grants.remove(&key) else { return };
        self.grants.remove((peer.number, key), grant.region, grant.until);
        if !self.wait_until(peer, || peer.completed() >= grant.bind)
            && let Some(queue_pair) = &link.queue_pair
        {
            // A failed queue pair rejects all access, regardless of the window's state.
            peer.mark_failed();
            if let Err(error) = queue_pair.fail() {
                tracing::error!(peer = %peer.id, %error);
            }
        }
        drop(grant);
    }

    pub(super) fn revoke_all_grants(&self, peer: &Peer, link: &mut Link) {
        for (key, grant) in link.grants.drain() {
            self.grants.remove((peer.number, key), grant.region, grant.until);
        }
    }

    pub(super) fn deregister(&self, region: RegionId) {
        for (number, key) in self.grants.of_region(region) {
            if let Some(peer) = self.peer_by_number(number) {
                self.revoke_grant(&peer, &mut peer.link.lock(), key);
            }
        }
        self.cache.lock().deregister(region);
    }

    /// Revokes all expired grants.
    pub(super) fn expire_grants(&self, now: Nanos) {
        while let Some((number, key)) = self.grants.pop_expired(now) {
            if let Some(peer) = self.peer_by_number(number) {
                self.revoke_grant(&peer, &mut peer.link.lock(), key);
            }
        }
    }
}

pub(super) fn fabric_error(error: VerbsError) -> FabricError {
    match error {
        VerbsError::Call { operation, source } => FabricError::System { operation, source },
        other => FabricError::Verbs { what: other.to_string() },
    }
}
