//! The grants that wait for their keys, and the messages behind them (no I/O).
//!
//! The engine requires that its messages to one member stay in order.

use crate::coherence::{MemberNo, Message};
use crate::pager::file::Run;
use crate::pager::limits::{TRANSFER_PAGES_MIN, TRANSFER_QUEUE_MAX};
use crate::pager::net::transfer::Transfer;

#[derive(Default)]
pub(crate) struct Outbox {
    queue: Vec<Waiting>,
    last_number: u64,
}

pub(super) struct Waiting {
    pub(super) to: MemberNo,
    /// A grant may be as long as an extent here. Its data is still in the frames.
    pub(super) message: Message,
    stage: Stage,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// The current critical section may still extend this grant.
    Growing,
    Announced(Transfer),
    /// The message only waits for earlier ones.
    Ready,
}

impl Waiting {
    pub(super) fn announced(&self) -> Option<Transfer> {
        if let Stage::Announced(transfer) = self.stage { Some(transfer) } else { None }
    }
}

impl Outbox {
    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.queue.len() >= TRANSFER_QUEUE_MAX
    }

    pub(super) fn has_messages_for(&self, member: MemberNo) -> bool {
        self.queue.iter().any(|waiting| waiting.to == member)
    }

    /// Returns the pages whose contents have yet to be sent.
    pub(crate) fn granted_runs(&self) -> impl Iterator<Item = Run> {
        let messages = self.queue.iter().map(|waiting| &waiting.message);
        messages.filter(|message| message.body.carries_pages()).map(Run::of_message)
    }

    pub(super) fn push(&mut self, to: MemberNo, message: Message) {
        debug_assert!(!self.is_full());
        match self.queue.iter_mut().rfind(|waiting| waiting.to == to) {
            Some(last) if last.stage == Stage::Growing && last.message.is_continued_by(&message) => {
                last.message.run += message.run
            }
            _ => {
                let stage = if message.body.carries_pages() { Stage::Growing } else { Stage::Ready };
                self.queue.push(Waiting { to, message, stage });
            }
        }
    }

    /// Ends the growth of all grants, and returns the transfers to announce.
    pub(super) fn announce(&mut self, mut can_write: impl FnMut(Run) -> bool) -> Vec<(MemberNo, Transfer)> {
        let mut announced = Vec::new();
        for waiting in self.queue.iter_mut().filter(|waiting| waiting.stage == Stage::Growing) {
            let run = Run::of_message(&waiting.message);
            waiting.stage = Stage::Ready;
            if run.pages >= TRANSFER_PAGES_MIN && can_write(run) {
                self.last_number += 1;
                let transfer = Transfer { epoch: waiting.message.epoch, run, number: self.last_number };
                waiting.stage = Stage::Announced(transfer);
                announced.push((waiting.to, transfer));
            }
        }
        announced
    }

    /// Removes the messages that no longer have to wait.
    pub(super) fn take_ready(&mut self) -> Vec<Waiting> {
        let mut blocked = Vec::new();
        let is_ready = |waiting: &mut Waiting| {
            if waiting.stage != Stage::Ready {
                blocked.push(waiting.to);
            }
            !blocked.contains(&waiting.to)
        };
        self.queue.extract_if(.., is_ready).collect()
    }

    /// Removes the grant whose keys have arrived, unless it was cancelled. A member answers in order, so this
    /// is its first message.
    pub(super) fn take_answered(&mut self, member: MemberNo, transfer: Transfer) -> Option<Waiting> {
        let first = self.queue.iter().position(|waiting| waiting.to == member)?;
        (self.queue[first].stage == Stage::Announced(transfer)).then(|| self.queue.remove(first))
    }

    pub(super) fn take_all(&mut self) -> Vec<Waiting> {
        std::mem::take(&mut self.queue)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::coherence::{Body, Confirm, Data, Epoch, Grant, Mode, PageId, SegmentId};

    const NEAR: MemberNo = MemberNo(1);
    const FAR: MemberNo = MemberNo(2);

    fn grant(index: u32, version: u64) -> Message {
        let grant = Grant { mode: Mode::Read, data: Data::Carried, acks: 0, version, confirm: Confirm::None };
        Message {
            epoch: Epoch(1),
            page: PageId { segment: SegmentId(1), index },
            run: 16,
            body: Body::Grant(grant),
        }
    }

    fn ready(outbox: &mut Outbox) -> Vec<u32> {
        outbox.take_ready().iter().map(|waiting| waiting.message.page.index).collect()
    }

    #[test]
    fn only_later_messages_to_the_same_member_wait_for_a_key() {
        let mut outbox = Outbox::default();
        for (to, index, version) in [(NEAR, 0, 1), (NEAR, 16, 2), (FAR, 100, 2), (NEAR, 32, 2), (NEAR, 64, 2)]
        {
            outbox.push(to, grant(index, version));
        }
        let [(NEAR, transfer)] = outbox.announce(|_| true)[..] else { panic!("one run is long enough") };
        assert_eq!(transfer.run.frames(), 16..48);
        assert_eq!(ready(&mut outbox), [0, 100]);
        assert!(outbox.take_answered(NEAR, transfer).is_some());
        assert_eq!(ready(&mut outbox), [64]);
    }

    #[test]
    fn the_key_of_a_cancelled_transfer_does_not_serve_the_next_one() {
        let mut outbox = Outbox::default();
        let [cancelled, current] = [(); 2].map(|()| {
            outbox.take_all();
            outbox.push(NEAR, grant(0, 1));
            outbox.push(NEAR, grant(16, 1));
            outbox.announce(|_| true)[0].1
        });
        assert!(outbox.take_answered(NEAR, cancelled).is_none());
        assert!(outbox.take_answered(NEAR, current).is_some());
    }
}
