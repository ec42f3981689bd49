//! `Fabric::send`: validates a message, then posts it directly or queues it behind earlier ones.

use std::sync::atomic::Ordering;

use super::ffi::{Access, Registration};
use super::link::{Peer, Pending};
use super::posting::{MESSAGE_COST_BYTES, copy_out};
use super::shared::Shared;
use crate::NodeId;
use crate::limits::{GATHER_SLICES_MAX, MESSAGE_BYTES_MAX, SEND_QUEUE_BYTES_MAX};
use crate::memory::RegionSlice;
use crate::verbs::SendError;

impl Shared {
    pub(super) fn send(&self, peer: NodeId, head: &[u8], body: &[RegionSlice]) -> Result<(), SendError> {
        if body.len() > GATHER_SLICES_MAX {
            return Err(SendError::TooManySlices);
        }
        let bytes = head.len() + body.iter().map(RegionSlice::bytes).sum::<usize>();
        let too_long = SendError::TooLong { bytes, max: MESSAGE_BYTES_MAX };
        if bytes > MESSAGE_BYTES_MAX {
            return Err(too_long);
        }
        let peer = self.peer(peer).ok_or(SendError::NotConnected(peer))?;
        self.sending.store(true, Ordering::Relaxed);
        // Registration is slow, so do it before locking the link.
        let lent = self.register_lent(&peer, head, body);
        let (body, copied) = if lent.is_some() { (&[][..], head.len()) } else { (body, bytes) };
        let mut link = peer.link.lock();
        if !link.pending.is_empty() {
            // Help drain the queue. The receive thread alone would never catch up with an equally fast
            // sender.
            self.reclaim(&peer, &mut link);
            self.post_pending(&peer, &mut link);
        }
        if !link.is_up() {
            return Err(SendError::NotConnected(peer.id));
        }
        if link.queued_bytes + bytes + MESSAGE_COST_BYTES > SEND_QUEUE_BYTES_MAX {
            link.full = true;
            return Err(SendError::Full);
        }
        link.queued_bytes += bytes + MESSAGE_COST_BYTES;
        for slice in body.iter().filter(|slice| slice.is_lent()) {
            self.lent_copied.add(slice.bytes() as u64);
        }
        if link.pending.is_empty() {
            let mut reclaimed = false;
            let slot = self.reserve(&peer, &mut link, copied, lent.is_some()).or_else(|| {
                self.reclaim(&peer, &mut link);
                reclaimed = true;
                self.reserve(&peer, &mut link, copied, lent.is_some())
            });
            if let Some(slot) = slot {
                let posted = self.post_message(&peer, &mut link, (head, body), lent, slot);
                // Unlock before waking the receive thread, which needs the link.
                drop(link);
                if reclaimed && self.backlog_is_long() {
                    self.wake_receiver();
                }
                return posted.map_err(|_| SendError::NotConnected(peer.id));
            }
        }
        let mut copy = vec![0; copied];
        copy_out(&mut copy, head, body).map_err(|_| too_long)?;
        link.pending.push_back(Pending { bytes: copy.into(), lent });
        // Unlock before waking the receive thread, which needs the link.
        drop(link);
        self.watch_completions(&peer);
        Ok(())
    }

    /// Registers the body of a message that can be sent with RDMA WRITE.
    ///
    /// A registration serves one message and is never cached, because punching a hole detaches it from the
    /// mapping. That suits a single message: the pinned pages keep the contents that they had when it was
    /// sent.
    fn register_lent(&self, peer: &Peer, head: &[u8], body: &[RegionSlice]) -> Option<Registration> {
        let [slice] = body else { return None };
        // Devices disagree about the meaning of an empty scatter/gather entry.
        if !slice.is_lent() || head.is_empty() || !peer.link.lock().can_write() {
            return None;
        }
        let registration = Registration::new(&self.adapter.domain, slice, Access::Local);
        registration.inspect_err(|error| tracing::debug!(%error, "falling back to SEND")).ok()
    }
}
