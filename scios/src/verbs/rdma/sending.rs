//! `Fabric::send`: validates a message, then posts it directly or queues it behind earlier ones.

use std::sync::atomic::Ordering;

use super::posting::{MESSAGE_COST_BYTES, copy_out};
use super::shared::Shared;
use crate::NodeId;
use crate::limits::{GATHER_SLICES_MAX, MESSAGE_BYTES_MAX, RDMA_BULK_BYTES_MIN, SEND_QUEUE_BYTES_MAX};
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
        if bytes >= RDMA_BULK_BYTES_MIN {
            self.metrics.bulk_sent.add(bytes as u64);
        }
        if link.pending.is_empty() {
            let mut reclaimed = false;
            let slot = self.reserve(&peer, &mut link, bytes).or_else(|| {
                self.reclaim(&peer, &mut link);
                reclaimed = true;
                self.reserve(&peer, &mut link, bytes)
            });
            if let Some(slot) = slot {
                let posted = self.post_message(&peer, &mut link, (head, body), slot);
                // Unlock before waking the receive thread, which needs the link.
                drop(link);
                if reclaimed && self.backlog_is_long() {
                    self.wake_receiver();
                }
                return posted.map_err(|_| SendError::NotConnected(peer.id));
            }
        }
        let mut copy = vec![0; bytes];
        copy_out(&mut copy, head, body).map_err(|_| too_long)?;
        self.metrics.copied_bytes.add(bytes as u64);
        link.pending.push_back(copy.into());
        // Unlock before waking the receive thread, which needs the link.
        drop(link);
        self.watch_completions(&peer);
        Ok(())
    }
}
