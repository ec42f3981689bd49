//! `Fabric::one_sided`: pins memory for a single transfer, and opens it to the peer or writes from it.

use std::sync::Arc;

use super::ffi::{Access, Payload, WorkKind, WorkRequest};
use super::link::{InFlight, Peer};
use super::pins::Pinned;
use super::shared::Shared;
use crate::NodeId;
use crate::memory::RegionSlice;
use crate::verbs::{OneSided, Remote, WriteAccess};

pub(super) struct Connection {
    shared: Arc<Shared>,
    peer: Arc<Peer>,
}

impl Connection {
    pub(super) fn find(shared: &Arc<Shared>, peer: NodeId) -> Option<Self> {
        let peer = shared.peer(peer)?;
        let is_supported = peer.link.lock().one_sided;
        is_supported.then(|| Self { shared: Arc::clone(shared), peer })
    }

    fn pin(&self, memory: &RegionSlice, access: Access) -> Option<Pinned> {
        self.shared.pins.pin(&self.shared.adapter.domain, memory, access)
    }
}

impl OneSided for Connection {
    fn open(&self, memory: &RegionSlice) -> Option<Box<dyn WriteAccess>> {
        Some(Box::new(self.pin(memory, Access::RemoteWrite)?))
    }

    fn write(&self, from: &RegionSlice, to: Remote) -> bool {
        let Some(pinned) = self.pin(from, Access::ReadOnly) else { return false };
        let Some(source) = pinned.registration.sge(from) else { return false };
        let mut link = self.peer.link.lock();
        // A WRITE takes no receive buffer, and so needs no credit.
        if !link.is_up() || !self.shared.may_post(&self.peer, &link) {
            return false;
        }
        let kind = WorkKind::Write { into: to };
        let work = WorkRequest { id: 0, signaled: true, kind, payload: Payload::Gather(&[source]) };
        // If posting fails, the connection carries no further message that could claim success.
        self.shared.post(
            &self.peer,
            &mut link,
            work,
            InFlight { _source: Some(pinned), ..InFlight::default() },
        );
        self.shared.metrics.sent_bytes.add(from.bytes() as u64);
        self.shared.metrics.bulk_written.add(from.bytes() as u64);
        true
    }
}

impl WriteAccess for Pinned {
    fn remote(&self) -> Remote {
        self.registration.remote()
    }
}
