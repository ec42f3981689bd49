//! The inputs of the message protocol, and their dispatch to its three roles.

use std::convert::Infallible;

use super::routes::Routes;
use super::sends::Sends;
use super::subscriptions::{Delivery, Subscriptions};
use super::wire::{Body, Place, Post, SubscriptionId};
use crate::peers::MemberNo;
use crate::procedure::mutant;
use crate::sync::common::{self, Protocol, Token, mix};

pub(super) type Context = common::Context<MessageProtocol>;

impl Context {
    /// Returns the member that knows the subscriptions of a file and orders its messages.
    pub(super) fn router(&self, inode: u64) -> MemberNo {
        self.member_for(mix(0, inode))
    }
}

#[derive(Debug)]
pub enum Input {
    /// Completes once later sends reach the subscription.
    Subscribe {
        id: SubscriptionId,
        user: u32,
        place: Place,
        token: Token,
    },
    Unsubscribe {
        id: SubscriptionId,
    },
    /// Takes the oldest entry of a subscription's queue.
    Receive {
        id: SubscriptionId,
        should_wait: bool,
        token: Token,
    },
    /// Completes when the queue next grows. It interrupts the subscription's previous `Poll`.
    Poll {
        id: SubscriptionId,
        token: Token,
    },
    /// Ends a `Receive`. Other requests continue, because repeating a send would duplicate its message.
    Interrupt {
        token: Token,
    },
    /// Gives a gap to this node's subscriptions of a file whose mappings have been fenced.
    Fenced {
        inode: u64,
    },
    /// Completes once the message is in the queues of its subscriptions.
    Send {
        post: Post,
        token: Token,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    Done,
    Received(Delivery),
    /// The number of subscriptions that got the message, or a gap in its place.
    Sent(u32),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MessageError {
    AlreadySubscribed,
    TooManySubscriptions,
    TooManySends,
    /// The subscription has ended, or belongs to an earlier incarnation.
    NotSubscribed,
    Empty,
    Interrupted,
}

/// Deliberate bugs that the simulator must detect.
#[cfg(feature = "mutations")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutation {
    AcceptOldEpoch,
    NoGapAfterDeparture,
    ForgetSends,
    ForgetSubscriptions,
}

#[derive(Debug, Default)]
pub struct MessageProtocol {
    subscriptions: Subscriptions,
    sends: Sends,
    routes: Routes,
}

impl MessageProtocol {
    /// Returns whether a `Receive` would complete at once, or `None` if there is no such subscription.
    pub fn is_readable(&self, id: SubscriptionId) -> Option<bool> {
        self.subscriptions.is_readable(id)
    }

    pub fn subscription_count(&self) -> usize {
        self.subscriptions.count()
    }

    pub fn send_count(&self) -> usize {
        self.sends.count()
    }

    /// Returns whether the node has no state in any role.
    pub fn is_clean(&self) -> bool {
        self.subscriptions.count() == 0 && self.sends.count() == 0 && self.routes.is_empty()
    }
}

fn report(cx: &mut Context) {
    for member in cx.members().collect::<Vec<_>>() {
        cx.send(member, Body::Reported);
    }
}

impl Protocol for MessageProtocol {
    type Input = Input;
    type Body = Body;
    type Reply = Answer;
    type Error = MessageError;
    type Upcall = Infallible;
    #[cfg(feature = "mutations")]
    type Mutation = Mutation;

    fn on_start(&mut self, cx: &mut Context) {
        report(cx);
    }

    fn on_input(&mut self, cx: &mut Context, input: Input) {
        match input {
            Input::Subscribe { id, user, place, token } => self.subscriptions.add(cx, id, user, place, token),
            Input::Unsubscribe { id } => self.subscriptions.remove(cx, id),
            Input::Receive { id, should_wait, token } => {
                self.subscriptions.receive(cx, id, should_wait, token);
            }
            Input::Poll { id, token } => self.subscriptions.poll(cx, id, token),
            Input::Interrupt { token } => self.subscriptions.interrupt(cx, token),
            Input::Fenced { inode } => self.subscriptions.add_gaps(cx, |place| place.inode == inode),
            Input::Send { post, token } => self.sends.start(cx, post, token),
        }
    }

    fn on_message(&mut self, cx: &mut Context, from: MemberNo, body: Body) {
        match body {
            Body::Subscribe { id, place } => self.routes.add(cx, from, id, place),
            Body::Subscribed { id, is_late } => self.subscriptions.confirm(cx, id, is_late),
            Body::Unsubscribe { id, inode } => self.routes.remove(from, id, inode),
            Body::Reported => self.routes.on_reported(cx, from),
            Body::Send { token, post } => self.routes.route(cx, from, token, post),
            Body::Deliver { sender, token, post, chosen } => {
                let subscriptions = self.subscriptions.deliver(cx, sender, &post, chosen);
                cx.send(sender, Body::Delivered { token, subscriptions });
            }
            Body::Routed { token, nodes } => self.sends.on_routed(cx, from, token, nodes),
            Body::Delivered { token, subscriptions } => {
                self.sends.on_delivered(cx, from, token, subscriptions);
            }
        }
    }

    fn on_new_epoch(&mut self, cx: &mut Context) {
        self.routes.start_recovery(cx);
        // Nobody knows what a departed member was sending.
        if cx.has_lost_member() && !mutant!(cx, NoGapAfterDeparture) {
            self.subscriptions.add_gaps(cx, |_| true);
        }
        if !mutant!(cx, ForgetSubscriptions) {
            self.subscriptions.repeat(cx);
        }
        if !mutant!(cx, ForgetSends) {
            self.sends.replace_with_gaps(cx);
        }
        report(cx);
    }

    fn accepts_stale_messages(cx: &Context) -> bool {
        mutant!(cx, AcceptOldEpoch)
    }
}
