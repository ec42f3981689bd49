//! The receiver's role: the subscriptions of local processes, and their queues.

use std::collections::{BTreeMap, VecDeque};

use super::limits::{QUEUE_BYTES_MAX, QUEUE_ENTRY_BYTES, SUBSCRIPTIONS_MAX, SUBSCRIPTIONS_PER_USER_MAX};
use super::protocol::{Answer, Context, MessageError};
use super::wire::{Body, Payload, Place, Post, SubscriptionId};
use crate::peers::MemberNo;
use crate::sync::common::Token;

/// An entry of a subscription's queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Delivery {
    Message {
        sender: MemberNo,
        place: Place,
        payload: Payload,
    },
    /// Any number of messages may be missing here.
    Gap,
}

impl Delivery {
    /// Returns the share of the queue's capacity. Gaps are free, because no two are adjacent.
    fn bytes(&self) -> usize {
        match self {
            Self::Message { payload, .. } => QUEUE_ENTRY_BYTES + payload.0.len(),
            Self::Gap => 0,
        }
    }
}

#[derive(Debug, Default)]
struct Queue {
    entries: VecDeque<Delivery>,
    bytes: usize,
}

impl Queue {
    fn push(&mut self, delivery: Delivery) {
        let delivery = if self.bytes + delivery.bytes() > QUEUE_BYTES_MAX { Delivery::Gap } else { delivery };
        if delivery != Delivery::Gap || self.entries.back() != Some(&Delivery::Gap) {
            self.bytes += delivery.bytes();
            self.entries.push_back(delivery);
        }
    }

    fn pop(&mut self) -> Option<Delivery> {
        let delivery = self.entries.pop_front()?;
        self.bytes -= delivery.bytes();
        Some(delivery)
    }
}

#[derive(Debug)]
struct Subscription {
    user: u32,
    place: Place,
    /// The request that created it, until a router has confirmed it. It receives nothing before that.
    unconfirmed: Option<Token>,
    queue: Queue,
    /// The requests that wait for an entry. There are none unless the queue is empty.
    receivers: VecDeque<Token>,
    poller: Option<Token>,
}

impl Subscription {
    /// Passes an entry on, and returns whether the subscription is in effect.
    fn offer(&mut self, cx: &mut Context, delivery: Delivery) -> bool {
        if self.unconfirmed.is_some() {
            return false;
        }
        if let Some(receiver) = self.receivers.pop_front() {
            cx.complete(receiver, Ok(Answer::Received(delivery)));
            return true;
        }
        self.queue.push(delivery);
        if let Some(poller) = self.poller.take() {
            cx.complete(poller, Ok(Answer::Done));
        }
        true
    }
}

#[derive(Debug, Default)]
pub(super) struct Subscriptions(BTreeMap<SubscriptionId, Subscription>);

impl Subscriptions {
    pub(super) fn count(&self) -> usize {
        self.0.len()
    }

    pub(super) fn is_readable(&self, id: SubscriptionId) -> Option<bool> {
        self.0.get(&id).map(|subscription| !subscription.queue.entries.is_empty())
    }

    pub(super) fn add(
        &mut self,
        cx: &mut Context,
        id: SubscriptionId,
        user: u32,
        place: Place,
        token: Token,
    ) {
        if self.0.contains_key(&id) {
            return cx.complete(token, Err(MessageError::AlreadySubscribed));
        }
        let of_user = self.0.values().filter(|subscription| subscription.user == user).count();
        if of_user >= SUBSCRIPTIONS_PER_USER_MAX || self.0.len() >= SUBSCRIPTIONS_MAX {
            return cx.complete(token, Err(MessageError::TooManySubscriptions));
        }
        let subscription = Subscription {
            user,
            place,
            unconfirmed: Some(token),
            queue: Queue::default(),
            receivers: VecDeque::new(),
            poller: None,
        };
        self.0.insert(id, subscription);
        cx.send(cx.router(place.inode), Body::Subscribe { id, place });
    }

    pub(super) fn confirm(&mut self, cx: &mut Context, id: SubscriptionId, is_late: bool) {
        let Some(subscription) = self.0.get_mut(&id) else { return };
        if let Some(token) = subscription.unconfirmed.take() {
            cx.complete(token, Ok(Answer::Done));
        } else if is_late {
            subscription.offer(cx, Delivery::Gap);
        }
    }

    pub(super) fn remove(&mut self, cx: &mut Context, id: SubscriptionId) {
        let Some(Subscription { place, unconfirmed, receivers, poller, .. }) = self.0.remove(&id) else {
            return;
        };
        for token in receivers.into_iter().chain(unconfirmed).chain(poller) {
            cx.complete(token, Err(MessageError::NotSubscribed));
        }
        cx.send(cx.router(place.inode), Body::Unsubscribe { id, inode: place.inode });
    }

    pub(super) fn receive(&mut self, cx: &mut Context, id: SubscriptionId, should_wait: bool, token: Token) {
        let Some(subscription) = self.0.get_mut(&id) else {
            return cx.complete(token, Err(MessageError::NotSubscribed));
        };
        match subscription.queue.pop() {
            Some(delivery) => cx.complete(token, Ok(Answer::Received(delivery))),
            None if should_wait => subscription.receivers.push_back(token),
            None => cx.complete(token, Err(MessageError::Empty)),
        }
    }

    pub(super) fn poll(&mut self, cx: &mut Context, id: SubscriptionId, token: Token) {
        let Some(subscription) = self.0.get_mut(&id) else {
            return cx.complete(token, Err(MessageError::NotSubscribed));
        };
        if let Some(previous) = subscription.poller.replace(token) {
            cx.complete(previous, Err(MessageError::Interrupted));
        }
    }

    pub(super) fn interrupt(&mut self, cx: &mut Context, token: Token) {
        for subscription in self.0.values_mut() {
            if let Some(index) = subscription.receivers.iter().position(|receiver| *receiver == token) {
                subscription.receivers.remove(index);
                return cx.complete(token, Err(MessageError::Interrupted));
            }
        }
    }

    /// Queues a message, and returns the number of subscriptions that it has reached.
    pub(super) fn deliver(
        &mut self,
        cx: &mut Context,
        sender: MemberNo,
        post: &Post,
        chosen: Option<SubscriptionId>,
    ) -> u32 {
        let delivery = match &post.payload {
            Some(payload) => Delivery::Message { sender, place: post.place, payload: payload.clone() },
            None => Delivery::Gap,
        };
        let candidates = match chosen {
            Some(id) => self.0.range_mut(id..=id),
            None => self.0.range_mut(..),
        };
        let mut reached = 0;
        for (_, subscription) in candidates {
            if subscription.place.overlaps(&post.place) && subscription.offer(cx, delivery.clone()) {
                reached += 1;
            }
        }
        reached
    }

    pub(super) fn add_gaps(&mut self, cx: &mut Context, is_affected: impl Fn(&Place) -> bool) {
        for subscription in self.0.values_mut().filter(|subscription| is_affected(&subscription.place)) {
            subscription.offer(cx, Delivery::Gap);
        }
    }

    /// Registers all subscriptions with the routers of a new epoch.
    pub(super) fn repeat(&self, cx: &mut Context) {
        for (&id, &Subscription { place, .. }) in &self.0 {
            cx.send(cx.router(place.inode), Body::Subscribe { id, place });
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
    fn a_fence_gives_a_gap_only_to_the_subscriptions_of_its_file() {
        let (mut engine, _) = Engine::<MessageProtocol>::new(MemberNo(0), view(1, 1));
        for inode in [1, 2] {
            let place = Place { inode, offset: 0, bytes: 1 };
            let input = Input::Subscribe { id: SubscriptionId(inode), user: 0, place, token: Token(inode) };
            engine.handle(Event::Local(input));
        }
        engine.handle(Event::Local(Input::Fenced { inode: 2 }));
        assert_eq!(
            [1, 2].map(|id| engine.protocol.is_readable(SubscriptionId(id))),
            [Some(false), Some(true)]
        );
    }
}
