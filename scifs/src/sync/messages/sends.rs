//! The sender's role: tracks each message until all its subscribers' nodes have queued it.

use std::collections::BTreeMap;

use super::limits::SENDS_MAX;
use super::protocol::{Answer, Context, MessageError};
use super::wire::{Audience, Body, Post};
use crate::peers::MemberNo;
use crate::sync::common::{Token, Violation};

#[derive(Debug, Default)]
pub(super) struct Sends(BTreeMap<Token, Sending>);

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
        self.0.len()
    }

    pub(super) fn start(&mut self, cx: &mut Context, post: Post, token: Token) {
        // No process could repeat a gap that was refused.
        if self.0.len() >= SENDS_MAX && post.payload.is_some() {
            return cx.complete(token, Err(MessageError::TooManySends));
        }
        let mut sending = Sending { post, progress: Progress::default() };
        sending.transmit(cx, token);
        self.0.insert(token, sending);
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
        let Some(sending) = self.0.get_mut(&token) else {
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
        self.0.remove(&token);
        cx.complete(token, Ok(Answer::Sent(subscriptions)));
    }

    /// Continues after an epoch change. A message may have arrived already, so it is not repeated.
    pub(super) fn replace_with_gaps(&mut self, cx: &mut Context) {
        for (token, sending) in &mut self.0 {
            sending.post.payload = None;
            sending.transmit(cx, *token);
        }
    }
}
