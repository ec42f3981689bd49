//! Delays and batches the acks that end a page transfer (`GrantAck` and `Unblock`).
//!
//! Usually nothing waits for these acks, and sending one alone would wake a remote thread that may compete
//! with a page fault. The sender therefore piggybacks them on a later message, and urgent messages may
//! overtake the acks of other pages. The receiver queues them until a batch is full or another event concerns
//! one of their pages. A node that does wait for an ack sends `FlushAcks`. That takes a round trip, so the
//! acks of a page that keeps moving are sent at once.

use rustc_hash::FxHashSet;
use scios::NodeId;
use smallvec::SmallVec;

use crate::coherence::{MemberNo, Message, PageId};
use crate::pager::file::Run;
use crate::pager::limits::{ACK_BATCH_MAX, DELAYED_ACKS_MAX, URGENT_ACKS_MAX};

/// Received acks that the engine has not seen yet, in arrival order.
#[derive(Default)]
pub(super) struct IncomingAcks(Vec<(NodeId, Message)>);

impl IncomingAcks {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.0.len() == ACK_BATCH_MAX
    }

    pub(super) fn push(&mut self, node: NodeId, ack: Message) {
        self.0.push((node, ack));
    }

    /// Returns whether any ack concerns `scope`, where `None` means the whole shard.
    pub(super) fn overlaps(&self, scope: Option<Run>) -> bool {
        self.0.iter().any(|(_, ack)| scope.is_none_or(|run| !ack.is_disjoint(run.first, run.pages)))
    }

    pub(super) fn drain(&mut self) -> impl Iterator<Item = (NodeId, Message)> {
        self.0.drain(..)
    }
}

#[derive(Default)]
pub(super) struct OutgoingAcks {
    /// Acks that the fabric may not have sent yet. Later messages about their pages must not overtake them.
    delayed: SmallVec<DelayedAck, DELAYED_ACKS_MAX>,
    /// Pages whose next ack must be sent immediately.
    urgent: FxHashSet<PageId>,
}

struct DelayedAck {
    to: MemberNo,
    run: Run,
}

impl OutgoingAcks {
    pub(super) fn is_full(&self) -> bool {
        self.delayed.len() >= DELAYED_ACKS_MAX
    }

    pub(super) fn delay(&mut self, to: MemberNo, ack: &Message) {
        self.delayed.push(DelayedAck { to, run: Run::of_message(ack) });
    }

    pub(super) fn on_flushed(&mut self) {
        self.delayed.clear();
    }

    /// Returns whether `message` may overtake the acks delayed for `to`. If not, it flushes them.
    pub(super) fn try_overtake(&mut self, to: MemberNo, message: &Message) -> bool {
        let is_independent =
            |ack: &DelayedAck| ack.to != to || message.may_overtake((ack.run.first, ack.run.pages));
        let overtakes = message.is_urgent() && !self.is_full() && self.delayed.iter().all(is_independent);
        if !overtakes {
            self.delayed.retain(|ack| ack.to != to);
        }
        overtakes
    }

    pub(super) fn mark_urgent(&mut self, page: PageId) {
        if self.urgent.len() >= URGENT_ACKS_MAX {
            // At worst, the acks for these pages now wait until the next tick.
            self.urgent.clear();
        }
        self.urgent.insert(page);
    }

    pub(super) fn is_urgent(&self, page: PageId) -> bool {
        self.urgent.contains(&page)
    }

    /// Clears the urgent marks of all pages in `run` and returns whether there were any.
    pub(super) fn take_urgent(&mut self, run: Run) -> bool {
        if self.urgent.is_empty() {
            return false;
        }
        let mut was_urgent = false;
        for page in run.iter() {
            was_urgent |= self.urgent.remove(&page);
        }
        was_urgent
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::coherence::{Body, Epoch, Mode, SegmentId};

    #[test]
    fn urgent_messages_overtake_only_acks_for_other_pages() {
        let message = |index, body| {
            let page = PageId { segment: SegmentId(1), index };
            Message { epoch: Epoch(1), page, run: 2, body }
        };
        let get =
            |index| message(index, Body::Get { mode: Mode::Read, overwrite: false, is_for_cache: false });
        let [near, far] = [MemberNo(1), MemberNo(2)];
        let mut acks = OutgoingAcks::default();
        acks.delay(near, &message(10, Body::GrantAck));
        assert!(acks.try_overtake(far, &get(11)), "the ack is for another member");
        assert!(!acks.try_overtake(near, &get(11)));
        assert!(acks.try_overtake(near, &get(11)), "the ack was flushed");
        acks.delay(near, &message(10, Body::Unblock));
        assert!(acks.try_overtake(near, &get(8)) && acks.try_overtake(near, &get(12)));
        assert!(!acks.try_overtake(near, &get(10)), "the ack is still delayed");
        acks.delay(near, &message(10, Body::Unblock));
        assert!(!acks.try_overtake(near, &message(20, Body::InvAck)), "the message is not urgent");
        while !acks.is_full() {
            acks.delay(near, &message(10, Body::Unblock));
        }
        assert!(!acks.try_overtake(near, &get(12)), "a full list forces a flush");
        assert!(acks.try_overtake(near, &get(10)), "all acks were flushed");
    }
}
