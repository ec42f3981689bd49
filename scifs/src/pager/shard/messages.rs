//! Filters the coherence messages that a shard receives, and sends those that its engine produces.

use std::sync::Arc;

use scios::NodeId;
use scios::memory::RegionSlice;
use scios::rpc::{EarlyMessages, SendOrder};

use super::acks::{IncomingAcks, OutgoingAcks};
use super::page_states::PageStates;
use super::section::{Clock, FileCache};
use super::{DeferredActions, ShardContext, ShardEnv};
use crate::coherence::{Body, Input, MemberNo, Message, Mode, PageId};
use crate::pager::file::{Run, generation_of, inode_of};
use crate::pager::limits::EARLY_MESSAGES_MAX;
use crate::pager::memory::watermarks;
use crate::pager::net::transfer::{Transfer, TransferMessage, TransferStep};
use crate::pager::net::wire::FlushAcks;
use crate::peers::{Link, OutgoingMessage, Roster};

/// The messages that wait in a shard, and the members with which it exchanges them.
#[derive(Default)]
pub(super) struct MessageQueues {
    /// The members of the view that the engine has.
    roster: Arc<Roster>,
    /// Messages from nodes that have not appeared in a view yet, in arrival order.
    early: EarlyMessages<NodeId, Message, EARLY_MESSAGES_MAX>,
    incoming_acks: IncomingAcks,
    outgoing_acks: OutgoingAcks,
}

pub(crate) struct MessageHandler<'s, 'a> {
    env: &'a ShardEnv,
    shard_index: usize,
    pages: &'s PageStates,
    clock: &'s Clock<'a>,
    files: &'s mut FileCache<'a>,
    message_queues: &'s mut MessageQueues,
    deferred: &'s mut DeferredActions,
}

/// Returns whether a message concerns a whole shard. Its page index then holds the shard index.
pub(super) fn is_shard_wide(message: &Message) -> bool {
    matches!(message.body, Body::Report(_) | Body::ReportAck | Body::Leave(_) | Body::LeaveAck)
}

/// Returns whether a message asks this node to take over pages.
fn is_eviction(message: &Message) -> bool {
    matches!(message.body, Body::Put | Body::Offer { .. })
}

impl MessageQueues {
    pub(super) fn set_roster(&mut self, roster: &Arc<Roster>) {
        self.roster = Arc::clone(roster);
    }

    pub(super) fn roster(&self) -> &Arc<Roster> {
        &self.roster
    }

    pub(super) fn discard_early_messages(&mut self) {
        self.early.take();
    }

    /// Returns whether `message` is an ack that nothing waits for and that fits in the current batch.
    pub(super) fn may_queue(&self, message: &Message, pages: &PageStates) -> bool {
        message.is_deferrable_ack()
            && message.run == 1
            && !self.outgoing_acks.is_urgent(message.page)
            && pages.engine().is_some_and(|engine| !engine.awaits_ack(message.page))
            && !self.incoming_acks.is_full()
    }

    pub(super) fn queue_ack(&mut self, node: NodeId, ack: Message) {
        self.incoming_acks.push(node, ack);
    }

    pub(super) fn has_queued_acks(&self) -> bool {
        !self.incoming_acks.is_empty()
    }
}

/// Passes the messages of other members to the engine.
pub(crate) struct Receiver<'s, 'a> {
    context: &'s mut ShardContext<'a>,
}

impl<'s, 'a> Receiver<'s, 'a> {
    pub(in crate::pager::shard) fn of(context: &'s mut ShardContext<'a>) -> Self {
        Self { context }
    }

    pub(super) fn on_message(&mut self, node: NodeId, message: Message, payload: &[u8]) {
        if matches!(message.body, Body::Report(_)) {
            self.context.shard.landings.on_report(node, message.epoch);
        }
        let Some((from, message)) = self.context.messages().accept(node, message, payload) else { return };
        self.context.env.contention.on_received(&message, payload, self.context.clock.now());
        let run = Run::of_message(&message);
        if message.body.carries_pages()
            && let Some(file) = self.context.files.get(run.first)
        {
            // Before the engine wakes the reader, whose next fault depends on this.
            file.readahead().on_received(run.first.index, run.pages.into());
            if matches!(&message.body, Body::Grant(grant) if grant.mode == Mode::Write) {
                file.readahead().on_taken(run.first.index);
            }
            file.doubts().on_received(payload);
        }
        let is_offer = is_eviction(&message);
        self.context.received = Some(message.without_lists());
        self.context.input(Input::Message { from, message });
        self.context.received = None;
        // The engine may not want the pages, and then nothing else would free their reserved frames.
        if is_offer {
            for page in run.iter() {
                self.context.shard.spare.push(page);
            }
        }
    }

    /// Retries the early messages after a view change. Those from unknown senders are queued again.
    pub(crate) fn replay_early_messages(&mut self) {
        for (node, message) in self.context.shard.message_queues.early.take() {
            self.on_message(node, message, &[]);
        }
    }

    /// Processes the whole batch of queued acks if any of them concerns `scope`.
    pub(super) fn process_queued_acks(&mut self, scope: Option<Run>) {
        if !self.context.shard.message_queues.incoming_acks.overlaps(scope) {
            return;
        }
        let mut acks = std::mem::take(&mut self.context.shard.message_queues.incoming_acks);
        for (node, ack) in acks.drain() {
            self.on_message(node, ack, &[]);
        }
        // Reuse the allocation.
        self.context.shard.message_queues.incoming_acks = acks;
    }
}

impl<'s, 'a> MessageHandler<'s, 'a> {
    pub(in crate::pager::shard) fn of(context: &'s mut ShardContext<'a>) -> Self {
        Self {
            env: context.env,
            shard_index: context.index,
            pages: &context.shard.pages,
            clock: &context.clock,
            files: &mut context.files,
            message_queues: &mut context.shard.message_queues,
            deferred: context.deferred,
        }
    }
}

/// Receiving.
impl MessageHandler<'_, '_> {
    /// Returns a message and its sender if the engine should get it now.
    fn accept(&mut self, node: NodeId, mut message: Message, payload: &[u8]) -> Option<(MemberNo, Message)> {
        if self.pages.has_ended() {
            return None;
        }
        let (from, links) = match self.message_queues.roster.member(node) {
            Some(member) if self.pages.engine().is_some() => member,
            _ => {
                self.queue_early_message(node, message, payload);
                return None;
            }
        };
        if !links?.lane(self.shard_index).accept(message.epoch.0)
            || message.strip_obsolete(|page| self.is_obsolete(page))
        {
            return None;
        }
        if matches!(message.body, Body::Grant(_)) && self.files.get_or_create(message.page).is_none() {
            self.abort_transfer(from, message.page);
            return None;
        }
        if is_eviction(&message) && !self.reserve_offered_frames(from, &message) {
            return None;
        }
        Some((from, message))
    }

    /// Keeps a message until its sender appears in a view.
    fn queue_early_message(&mut self, node: NodeId, message: Message, payload: &[u8]) {
        // This shard has seen all members of earlier epochs, so such a sender has already left.
        if self.pages.engine().is_some_and(|engine| message.epoch < engine.epoch()) {
            return;
        }
        // Page data is only sent on request, and this node has requested nothing from a non-member.
        if !payload.is_empty() || self.message_queues.early.push(node, message).is_err() {
            tracing::warn!(%node, "non-member exceeded the message limit; disconnecting");
            self.deferred.disconnects.push(node);
        }
    }

    /// Returns whether the page's file was deleted or its whole segment truncated away.
    pub(super) fn is_obsolete(&mut self, page: PageId) -> bool {
        if self.env.dropped.read().contains(page.segment) {
            return true;
        }
        match self.files.get(page) {
            Some(file) => file.generations().has_dropped(generation_of(page)),
            None => self.env.files.was_recently_deleted(inode_of(page)),
        }
    }

    /// Reserves frames for pages that a peer wants to evict to this node. If this fails, the offer is ignored
    /// and the peer will repeat it.
    fn reserve_offered_frames(&mut self, from: MemberNo, offer: &Message) -> bool {
        let Some(file) = self.files.get_or_create(offer.page) else { return false };
        let Some(engine) = self.pages.engine() else { return false };
        // The pages stay here, so they must not use the read reserve. An urgent offer may use most of it, so
        // that the members of a full cluster can still exchange pages.
        let is_full = match offer.body {
            Body::Offer { is_urgent: true } => watermarks::is_exhausted(self.env.files.memory()),
            _ => watermarks::only_reserve_left(self.env.files.memory()),
        };
        let is_put = offer.body == Body::Put;
        for page in Run::of_message(offer).iter() {
            // The peer only wants to drop a redundant copy.
            if is_put && engine.can_drop(page, from) {
                continue;
            }
            if is_full {
                if watermarks::is_already_charged(file, engine, page) {
                    continue;
                }
                self.env.reclaim.request_peer_pass();
                return false;
            }
            let reserved = if is_put {
                file.memory().populate_from_reserve(page.index.into())
            } else {
                file.memory().try_populate(page.index.into())
            };
            if reserved.is_err() {
                return false;
            }
        }
        true
    }
}

/// Sending.
impl MessageHandler<'_, '_> {
    /// Returns the link for all of this shard's messages to a member, which keeps them in order.
    pub(super) fn link(&self, member: MemberNo) -> Option<&Link> {
        self.message_queues.roster.lane(member, self.shard_index)
    }

    pub(super) fn send(&mut self, to: MemberNo, mut message: Message, payload: &[RegionSlice]) {
        if is_shard_wide(&message) {
            message.page.index = self.shard_index as u32;
        }
        let order = self.send_order(to, &message);
        let Some(link) = self.link(to) else {
            tracing::debug!(?to, "dropped a message for a former member");
            return;
        };
        let is_paced = matches!(message.body, Body::Diffs(_));
        let outgoing = OutgoingMessage { message: &message, body: payload, order, is_paced };
        self.env.peers.send(link, message.epoch.0, outgoing);
        self.env.contention.on_sent(&message, payload, self.clock.now(), &self.env.metrics);
    }

    /// Sends a step of a transfer, past the outbox. Two nodes that supply each other would otherwise
    /// deadlock.
    pub(super) fn send_step(&self, to: MemberNo, transfer: Transfer, step: TransferStep) {
        if let Some(link) = self.link(to) {
            let message = &TransferMessage { transfer, step };
            let outgoing = OutgoingMessage { message, body: &[], order: SendOrder::InOrder, is_paced: false };
            self.env.peers.send(link, transfer.epoch.0, outgoing);
        }
    }

    /// Treats a grant that cannot be sent or accepted as lost in transit. The previous owner keeps the page,
    /// and the requester retries in the next epoch.
    pub(super) fn abort_transfer(&self, peer: MemberNo, page: PageId) {
        if let Some(link) = self.link(peer)
            && !self.env.files.was_recently_deleted(inode_of(page))
        {
            link.mark_lost(&"failed to access the frames of a grant", self.env.peers.epoch());
        }
    }

    /// Decides whether a message is piggybacked, overtakes the delayed acks, or flushes them.
    fn send_order(&mut self, to: MemberNo, message: &Message) -> SendOrder {
        let may_delay = self.may_delay(message);
        let acks = &mut self.message_queues.outgoing_acks;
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
                self.pages.get(message.page).is_some_and(|view| view.hold_until > self.clock.now())
            }
            _ => return false,
        };
        let is_urgent = self.message_queues.outgoing_acks.take_urgent(Run::of_message(message));
        // The previous owner of a page that keeps moving will want it back, and would first have to ask for
        // the ack.
        may_delay && !is_urgent && !(message.run == 1 && self.env.contention.keeps_moving(message.page))
    }

    /// Asks `member`, which may be this node, not to delay its acks for `page`.
    pub(crate) fn request_ack_flush(&mut self, member: MemberNo, page: PageId) {
        let Some(engine) = self.pages.engine() else { return };
        if member == engine.me() {
            self.flush_acks(page);
        } else if let Some(link) = self.link(member) {
            let message = &FlushAcks { page };
            let outgoing = OutgoingMessage { message, body: &[], order: SendOrder::InOrder, is_paced: false };
            self.env.peers.send(link, engine.epoch().0, outgoing);
        }
    }

    /// Sends all delayed acks. If a transfer of `page` is still in progress, its ack will not be delayed.
    pub(crate) fn flush_acks(&mut self, page: PageId) {
        if self.pages.get(page).is_some_and(|view| view.busy) {
            self.message_queues.outgoing_acks.mark_urgent(page);
        }
        self.env.peers.flush();
    }
}
