//! The sender's role: tracks each message until all its subscribers' nodes have queued it.

use std::collections::BTreeMap;

use super::limits::SENDS_MAX;
use super::protocol::{Answer, Context, MessageError};
use super::wire::{Audience, Body, Place, Post};
use crate::peers::MemberNo;
use crate::sync::common::{Token, Violation};

#[derive(Debug, Default)]
pub(super) struct Sends {
    active: BTreeMap<Token, Sending>,
    /// The gaps that wait for room in `active`, merged into one per inode. They get it before any message.
    postponed: BTreeMap<u64, (Place, Token)>,
}

#[derive(Debug)]
struct Sending {
    post: Post,
    progress: Progress,
}

/// The replies to one `Send`. `Delivered` can overtake `Routed`, because they come from different nodes.
#[derive(Debug, Default)]
struct Progress {
    routed_nodes: Option<u32>,
    delivered_nodes: u32,
    subscriptions: u32,
}

impl Sending {
    fn transmit(&mut self, cx: &mut Context, token: Token) {
        self.progress = Progress::default();
        cx.send(cx.router(self.post.place.inode), Body::Send { token, post: self.post.clone() });
    }
}

impl Sends {
    pub(super) fn count(&self) -> usize {
        self.active.len() + self.postponed.len()
    }

    pub(super) fn start(&mut self, cx: &mut Context, post: Post, token: Token) {
        if self.active.len() >= SENDS_MAX {
            if post.payload.is_some() {
                return cx.complete(token, Err(MessageError::TooManySends));
            }
            // No process could repeat a gap that was refused.
            return self.postpone(cx, post.place, token);
        }
        let mut sending = Sending { post, progress: Progress::default() };
        sending.transmit(cx, token);
        self.active.insert(token, sending);
    }

    fn postpone(&mut self, cx: &mut Context, place: Place, token: Token) {
        if let Some((waiting, _)) = self.postponed.get_mut(&place.inode) {
            *waiting = waiting.extended_to(&place);
            cx.complete(token, Ok(Answer::Sent(0)));
        } else {
            self.postponed.insert(place.inode, (place, token));
        }
    }

    pub(super) fn on_routed(&mut self, cx: &mut Context, from: MemberNo, token: Token, nodes: u32) {
        self.advance(cx, from, token, |progress| progress.routed_nodes = Some(nodes));
    }

    pub(super) fn on_delivered(&mut self, cx: &mut Context, from: MemberNo, token: Token, count: u32) {
        self.advance(cx, from, token, |progress| {
            progress.delivered_nodes = progress.delivered_nodes.saturating_add(1);
            progress.subscriptions = progress.subscriptions.saturating_add(count);
        });
    }

    fn advance(&mut self, cx: &mut Context, from: MemberNo, token: Token, step: impl FnOnce(&mut Progress)) {
        let Some(sending) = self.active.get_mut(&token) else {
            return cx.report_violation(from, Violation::UnsolicitedReply);
        };
        step(&mut sending.progress);
        let Progress { routed_nodes, delivered_nodes, subscriptions } = sending.progress;
        if routed_nodes != Some(delivered_nodes) {
            return;
        }
        if sending.post.audience == Audience::One && delivered_nodes > 0 && subscriptions == 0 {
            // The chosen subscription has just ended, so another one gets the message.
            return sending.transmit(cx, token);
        }
        self.active.remove(&token);
        cx.complete(token, Ok(Answer::Sent(subscriptions)));
        if let Some((_, (place, token))) = self.postponed.pop_first() {
            self.start(cx, Post { place, audience: Audience::All, payload: None }, token);
        }
        debug_assert!(self.postponed.is_empty() || self.active.len() == SENDS_MAX);
    }

    /// Continues after an epoch change. A message may have arrived already, so it is not repeated.
    pub(super) fn replace_with_gaps(&mut self, cx: &mut Context) {
        for (token, sending) in &mut self.active {
            sending.post.payload = None;
            sending.transmit(cx, *token);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sync::common::testing::view;
    use crate::sync::common::{Engine, Event};
    use crate::sync::messages::{Input, MessageProtocol};

    #[test]
    fn gaps_beyond_the_limit_are_merged_and_sent_later() {
        let (mut engine, _) = Engine::<MessageProtocol>::new(MemberNo(0), view(1, 1));
        let place = |offset| Place { inode: 1, offset, bytes: 1 };
        let last = 2 * SENDS_MAX as u64;
        // No send can finish, because the new member never answers.
        engine.handle(Event::View(view(2, 2)));
        for number in 1..=last {
            let post = Post { place: place(number), audience: Audience::All, payload: None };
            engine.handle(Event::Local(Input::Send { post, token: Token(number) }));
        }
        assert_eq!(engine.protocol.send_count(), SENDS_MAX + 1);
        engine.handle(Event::View(view(3, 1)));
        assert_eq!(engine.protocol.send_count(), 0);
    }
}
