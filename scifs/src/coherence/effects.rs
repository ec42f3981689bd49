//! The list of effects produced by one input.
//!
//! Messages for consecutive pages are coalesced into runs as they are queued, so the rest of the engine can
//! work on one page, or one run of equal pages, at a time.

use smallvec::SmallVec;

use super::ids::{Mode, PageId};
use super::input::Effect;
use super::limits::RUN_PAGES_MAX;
use super::message::{Body, DiffBatch, DiffMessage, Message};
use crate::peers::{Epoch, MemberNo};

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Effects(SmallVec<Effect, INLINE_EFFECTS>);

/// Enough for most inputs to need no allocation.
const INLINE_EFFECTS: usize = 4;

/// How many queued effects to search for a run to extend. Each page of a run produces a few effects.
const LOOK_BACK: usize = 4 * RUN_PAGES_MAX as usize;

impl Effects {
    pub fn as_slice(&self) -> &[Effect] {
        &self.0
    }

    /// Removes and returns the effect if there is exactly one, which is the common case.
    pub fn take_only(&mut self) -> Option<Effect> {
        if self.0.len() == 1 { self.0.pop() } else { None }
    }

    pub fn drain(&mut self) -> impl Iterator<Item = Effect> {
        self.0.drain(..)
    }

    pub(super) fn push(&mut self, effect: Effect) {
        self.0.push(effect);
    }

    /// Queues a message, coalescing it with the previous message to the same member if possible.
    pub(super) fn send(&mut self, to: MemberNo, message: Message) {
        if !self.coalesce(to, &message) {
            self.0.push(Effect::Send { to, message });
        }
    }

    /// Queues a diff message, adding it to the previous message to the same member if possible. That message
    /// moves to the end of the list, because an ack must follow the effects that it confirms.
    pub(super) fn send_batched(&mut self, to: MemberNo, epoch: Epoch, page: PageId, item: DiffMessage) {
        let first = page.extent().first();
        if let Some(at) = self.last_send_to(to)
            && let Effect::Send { message, .. } = &mut self.0[at]
            && message.page == first
            && message.epoch == epoch
            && let Body::Diffs(batch) = &mut message.body
            && batch.has_room_for(&item)
        {
            batch.push(page, item);
            return self.0[at..].rotate_left(1);
        }
        let message = Message { epoch, page: first, run: 1, body: Body::Diffs(DiffBatch::of(page, item)) };
        self.0.push(Effect::Send { to, message });
    }

    /// Returns the index of the last message to `member` among the recent effects.
    fn last_send_to(&self, member: MemberNo) -> Option<usize> {
        let recent = self.0.len().saturating_sub(LOOK_BACK)..self.0.len();
        recent.rev().find(|at| matches!(self.0[*at], Effect::Send { to, .. } if to == member))
    }

    /// Tries to append `message` to the last message queued for `to`. Extending an earlier one would break
    /// per-peer ordering.
    ///
    /// Coalescing moves the send earlier in the list, so a message that carries page data must not move past
    /// an effect that modifies the page's frame.
    fn coalesce(&mut self, to: MemberNo, message: &Message) -> bool {
        let has_data = message.body.carries_pages();
        for effect in self.0.iter_mut().rev().take(LOOK_BACK) {
            match effect {
                // A mapper may modify the frame as soon as it has write access.
                Effect::Fill { page }
                | Effect::Zero { page }
                | Effect::Patch { page, .. }
                | Effect::Install { page, mode: Mode::Write, .. }
                    if has_data && !message.is_disjoint(*page, 1) =>
                {
                    return false;
                }
                Effect::Send { to: earlier, message: run } if *earlier == to => return extend(run, message),
                _ => {}
            }
        }
        false
    }
}

/// Adds the pages of `next` to `run` if it is the same message for the next pages. Returns whether it was.
fn extend(run: &mut Message, next: &Message) -> bool {
    let is_continuation = run.run + next.run <= next.body.run_max() && run.is_continued_by(next);
    if is_continuation {
        run.run += next.run;
    }
    is_continuation
}

impl IntoIterator for Effects {
    type Item = Effect;
    type IntoIter = smallvec::IntoIter<Effect, INLINE_EFFECTS>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}

#[cfg(test)]
mod tests {
    use super::super::ids::{MapperId, SegmentId};
    use super::super::limits::MESSAGE_PAGES_MAX;
    use super::super::message::{Confirm, Data, Grant};
    use super::*;

    fn message(index: u32, body: Body) -> Message {
        Message { epoch: Epoch(1), page: PageId { segment: SegmentId(1), index }, run: 1, body }
    }

    #[test]
    fn consecutive_pages_to_one_member_are_coalesced() {
        let mut effects = Effects::default();
        for index in 0..u32::from(MESSAGE_PAGES_MAX) + 1 {
            effects.send(MemberNo(1), message(index, Body::InvAck));
            effects.send(MemberNo(2), message(index, Body::Unblock));
        }
        let runs: Vec<_> = effects
            .into_iter()
            .filter_map(|e| match e {
                Effect::Send { to, message } => Some((to.0, message.page.index, message.run)),
                _ => None,
            })
            .collect();
        let max = MESSAGE_PAGES_MAX;
        assert_eq!(runs, [(1, 0, max), (2, 0, max), (1, max.into(), 1), (2, max.into(), 1)]);
    }

    #[test]
    fn a_run_never_overtakes_a_message() {
        let mut effects = Effects::default();
        effects.send(MemberNo(1), message(0, Body::InvAck));
        effects.send(MemberNo(1), message(7, Body::Unblock));
        effects.send(MemberNo(1), message(1, Body::InvAck));
        assert_eq!(effects.as_slice().len(), 3);
    }

    #[test]
    fn page_is_not_sent_before_its_frame_is_filled_or_written() {
        let copy =
            Grant { mode: Mode::Read, data: Data::Carried, acks: 0, version: 1, confirm: Confirm::None };
        let copy = |index| message(index, Body::Grant(copy));
        let install = |index, mode| {
            let page = copy(index).page;
            Effect::Install { page, mapper: MapperId::DIRECT, mode, token: None }
        };
        let mut effects = Effects::default();
        effects.send(MemberNo(1), copy(0));
        effects.push(Effect::Zero { page: copy(1).page });
        effects.send(MemberNo(1), copy(1));
        assert_eq!(effects.as_slice().len(), 3);
        effects.push(install(2, Mode::Write));
        effects.send(MemberNo(1), copy(2));
        assert_eq!(effects.as_slice().len(), 5);
        effects.push(install(3, Mode::Read));
        effects.send(MemberNo(1), copy(3));
        assert_eq!(effects.as_slice().len(), 6, "a read mapping must not prevent coalescing");
    }

    #[test]
    fn acks_are_coalesced_across_fills() {
        let mut effects = Effects::default();
        for index in 0..4 {
            effects.push(Effect::Fill { page: message(index, Body::GrantAck).page });
            effects.send(MemberNo(1), message(index, Body::GrantAck));
        }
        assert_eq!(effects.as_slice().len(), 5);
    }
}
