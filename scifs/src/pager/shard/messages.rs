//! Filters the coherence messages that a shard receives, and sends those that its engine produces.

use scios::NodeId;
use scios::rpc::SendOrder;

use super::{Shard, ShardContext};
use crate::coherence::{Body, Input, MemberNo, Message, PageId};
use crate::pager::file::{Frames, Run, generation_of, inode_of};
use crate::pager::memory::watermarks;
use crate::pager::net::wire::FlushAcks;
use crate::peers::OutgoingMessage;

/// Returns whether a message concerns a whole shard. Its page index then holds the shard index.
pub(super) fn is_shard_wide(message: &Message) -> bool {
    matches!(message.body, Body::Report(_) | Body::ReportAck | Body::Leave(_) | Body::LeaveAck)
}

impl Shard {
    /// Returns whether `message` is an ack that nothing waits for and that fits in the current batch.
    pub(super) fn may_queue(&self, message: &Message) -> bool {
        message.is_deferrable_ack()
            && message.run == 1
            && !self.outgoing_acks.is_urgent(message.page)
            && self.engine.as_ref().is_some_and(|engine| !engine.awaits_ack(message.page))
            && !self.incoming_acks.is_full()
    }
}

impl ShardContext<'_> {
    pub(super) fn on_message(&mut self, node: NodeId, mut message: Message, body: &[u8]) {
        if self.shard.ended {
            return;
        }
        let member = self.shard.roster.member(node).filter(|_| self.shard.engine.is_some());
        let Some((from, link)) = member else { return self.queue_early_message(node, message, body) };
        let Some(link) = link else { return };
        if !link.accept(message.epoch.0) || self.strip_obsolete(&mut message) {
            return;
        }
        if matches!(message.body, Body::Grant(_)) && self.open_file(message.page).is_none() {
            return self.abort_transfer(from, message.page);
        }
        let is_offer = matches!(message.body, Body::Put | Body::Offer { .. });
        if is_offer && !self.reserve_offered_frames(from, &message) {
            return;
        }
        self.track_received(&message, body);
        let (first, run) = (message.page, u32::from(message.run));
        self.input(Input::Message { from, message });
        if is_offer {
            self.freed.extend((0..run).filter_map(|n| first.offset_in_extent(n)));
        }
    }

    /// Keeps a message until its sender appears in a view.
    fn queue_early_message(&mut self, node: NodeId, message: Message, body: &[u8]) {
        // This shard has seen all members of earlier epochs, so such a sender has already left.
        if self.engine().is_some_and(|engine| message.epoch < engine.epoch()) {
            return;
        }
        // Page data is only sent on request, and this node has requested nothing from a non-member.
        if !body.is_empty() || self.shard.early_messages.push(node, message).is_err() {
            tracing::warn!(%node, "non-member exceeded the message limit; disconnecting");
            self.deferred.disconnects.push(node);
        }
    }

    /// Retries the early messages after a view change. Those from unknown senders are queued again.
    pub(crate) fn replay_early_messages(&mut self) {
        for (node, message) in self.shard.early_messages.take() {
            self.on_message(node, message, &[]);
        }
    }

    /// Processes the whole batch of queued acks if any of them concerns `scope`.
    pub(super) fn process_queued_acks(&mut self, scope: Option<Run>) {
        if self.shard.incoming_acks.overlaps(scope) {
            let mut acks = std::mem::take(&mut self.shard.incoming_acks);
            acks.drain().for_each(|(node, ack)| self.on_message(node, ack, &[]));
            // Reuse the allocation.
            self.shard.incoming_acks = acks;
        }
    }

    /// Removes obsolete entries from a report. Returns whether the whole message is obsolete.
    fn strip_obsolete(&mut self, message: &mut Message) -> bool {
        match &mut message.body {
            Body::Report(report) | Body::Leave(report) => {
                report.extents.retain(|entry| !self.is_obsolete(entry.extent.first()));
                false
            }
            // Every query gets a reply, because that is what starts the next rebuild.
            Body::ReportAck | Body::LeaveAck | Body::PageQuery | Body::PageList(_) => false,
            _ => self.is_obsolete(message.page),
        }
    }

    /// Returns whether the page's file was deleted or its whole segment truncated away.
    fn is_obsolete(&mut self, page: PageId) -> bool {
        match self.existing_file(page) {
            Some(file) => file.has_dropped(generation_of(page)),
            None => self.env.files.was_recently_deleted(inode_of(page)),
        }
    }

    /// Reserves frames for pages that a peer wants to evict to this node. If this fails, the offer is ignored
    /// and the peer will repeat it. Such pages stay here, so they must not use the read reserve. An urgent
    /// offer may use most of it, so that the members of a full cluster can still exchange pages.
    fn reserve_offered_frames(&mut self, from: MemberNo, offer: &Message) -> bool {
        let Some(file) = self.file(offer.page) else { return false };
        let is_full = match offer.body {
            Body::Offer { is_urgent: true } => watermarks::is_exhausted(self.env.files.memory()),
            _ => watermarks::only_reserve_left(self.env.files.memory()),
        };
        (0..u32::from(offer.run)).filter_map(|n| offer.page.offset_in_extent(n)).all(|page| {
            let index = u64::from(page.index);
            if offer.body == Body::Put && self.engine().is_some_and(|engine| engine.can_drop(page, from)) {
                return true;
            }
            if is_full {
                let charged =
                    self.engine().is_some_and(|engine| watermarks::is_already_charged(&file, engine, page));
                if !charged {
                    self.env.reclaim.request_peer_pass();
                }
                return charged;
            }
            let reserved = if offer.body == Body::Put {
                file.memory().populate_from_reserve(index)
            } else {
                file.memory().try_populate(index)
            };
            reserved.is_ok()
        })
    }

    pub(super) fn on_protocol_violation(&mut self, peer: MemberNo, page: PageId, reason: &str) {
        let Some(link) = self.shard.roster.link(peer) else { return };
        self.env.metrics.protocol_violations.increment();
        tracing::warn!(node = %link.node, ?page, reason, "coherence protocol violation; disconnecting");
        self.deferred.disconnects.push(link.node);
    }

    pub(super) fn send(&mut self, to: MemberNo, mut message: Message) {
        let has_payload = message.body.carries_pages();
        // A concurrent truncation must not let another page reuse the frames during the send.
        let _pin = has_payload.then(|| self.env.files.memory().defer_reuse());
        let body = if has_payload { self.gather(&message) } else { Some(Frames::new()) };
        let Some(body) = body else { return self.abort_transfer(to, message.page) };
        if is_shard_wide(&message) {
            message.page.index = self.index as u32;
        }
        let order = self.send_order(to, &message);
        let Some(link) = self.shard.roster.link(to) else {
            tracing::debug!(?to, "dropped a message for a former member");
            return;
        };
        let is_paced = matches!(message.body, Body::Diffs(_));
        self.env.peers.send(
            link,
            message.epoch.0,
            OutgoingMessage { message: &message, body: &body, order, is_paced },
        );
        self.track_sent(&message, &body);
    }

    /// Treats a grant that cannot be sent or accepted as lost in transit. The previous owner keeps the page,
    /// and the requester retries in the next epoch.
    fn abort_transfer(&self, peer: MemberNo, page: PageId) {
        if let Some(link) = self.shard.roster.link(peer)
            && !self.env.files.was_recently_deleted(inode_of(page))
        {
            link.mark_lost(&"failed to access the frames of a grant", self.env.peers.epoch());
        }
    }

    /// Decides whether a message is piggybacked, overtakes the delayed acks, or flushes them.
    fn send_order(&mut self, to: MemberNo, message: &Message) -> SendOrder {
        let may_delay = self.may_delay(message);
        let acks = &mut self.shard.outgoing_acks;
        if may_delay {
            if acks.is_full() {
                // Messages of other shards have probably carried most of them already. A flush makes sure.
                self.env.peers.flush();
                acks.on_flushed();
            }
            acks.delay(to, message);
            SendOrder::Piggybacked
        } else if acks.try_overtake(to, message) {
            SendOrder::Urgent
        } else {
            SendOrder::InOrder
        }
    }

    fn may_delay(&mut self, message: &Message) -> bool {
        let may_delay = match message.body {
            Body::Unblock => true,
            // A page without a hold time was accepted as an eviction, and its previous owner needs the ack to
            // free the frame.
            Body::GrantAck => {
                let now = self.now();
                let page = self.engine().and_then(|engine| engine.page(message.page));
                page.is_some_and(|page| page.hold_until > now)
            }
            _ => return false,
        };
        let is_urgent = self.shard.outgoing_acks.take_urgent(Run { first: message.page, pages: message.run });
        may_delay && !is_urgent
    }

    /// Asks `member`, which may be this node, not to delay its acks for `page`.
    pub(crate) fn request_ack_flush(&mut self, member: MemberNo, page: PageId) {
        let Some(engine) = self.engine() else { return };
        let (me, epoch) = (engine.me(), engine.epoch().0);
        if member == me {
            self.flush_acks(page);
        } else if let Some(link) = self.shard.roster.link(member) {
            self.env.peers.send(
                link,
                epoch,
                OutgoingMessage {
                    message: &FlushAcks { page },
                    body: &[],
                    order: SendOrder::InOrder,
                    is_paced: false,
                },
            );
        }
    }

    /// Sends all delayed acks. If a transfer of `page` is still in progress, its ack will not be delayed.
    pub(crate) fn flush_acks(&mut self, page: PageId) {
        if self.engine().and_then(|engine| engine.page(page)).is_some_and(|page| page.busy) {
            self.shard.outgoing_acks.mark_urgent(page);
        }
        self.env.peers.flush();
    }
}
