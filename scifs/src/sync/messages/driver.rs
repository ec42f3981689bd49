//! The thread-safe message API that the FUSE layer calls.

use std::convert::Infallible;
use std::sync::Arc;

use rustix::io::Errno;
use scios::metrics::{Counter, Gauge, Registry};

use super::protocol::{Answer, Input, MessageError, MessageProtocol};
use super::subscriptions::Delivery;
use super::wire::{Body, Place, Post, SubscriptionId};
use crate::peers::{Epoch, MemberNo, Recipient, View};
use crate::sync::common::{Driver, Envelope, Event, Frontend, Request, Token, Transport};

/// The message service of one incarnation of a node. It shuts down when dropped.
///
/// Each `done` callback is called exactly once, on any thread, possibly before the method returns. `unique`
/// is the FUSE request ID.
#[derive(Debug)]
pub struct Messages {
    driver: Arc<Driver<MessageProtocol>>,
    subscriptions: Gauge,
    sent: Counter,
    received: Counter,
    gaps: Counter,
}

impl Messages {
    pub fn new(
        me: MemberNo,
        view: View,
        transport: Arc<dyn Transport<Envelope<Body>>>,
        registry: &Registry,
    ) -> Arc<Self> {
        let counter = |name, help| registry.counter(name, help, &[]);
        Arc::new(Self {
            driver: Driver::new(me, view, transport),
            subscriptions: registry.gauge(
                "scifs_subscriptions_count",
                "Subscriptions of local processes.",
                &[],
            ),
            sent: counter("scifs_messages_sent_total", "Messages that local processes have sent."),
            received: counter(
                "scifs_messages_received_total",
                "Messages that local processes have received.",
            ),
            gaps: counter("scifs_message_gaps_total", "Gaps that local processes have received."),
        })
    }

    pub fn subscribe(
        &self,
        id: SubscriptionId,
        user: u32,
        place: Place,
        unique: u64,
        done: impl FnOnce(Result<Answer, Errno>) + Send + 'static,
    ) {
        self.start(Some(unique), done, |token| Input::Subscribe { id, user, place, token });
    }

    /// Ends a subscription, if there is one.
    pub fn unsubscribe(&self, id: SubscriptionId) {
        self.driver.with_lock(|locked| {
            locked.handle(Event::Local(Input::Unsubscribe { id }));
            self.subscriptions.set(locked.state.protocol().subscription_count() as i64);
        });
    }

    pub fn take(
        &self,
        id: SubscriptionId,
        should_wait: bool,
        unique: u64,
        done: impl FnOnce(Result<Delivery, Errno>) + Send + 'static,
    ) {
        let received = self.received.clone();
        let gaps = self.gaps.clone();
        let done = move |result| match result {
            Ok(Answer::Received(delivery)) => {
                let counter = if delivery == Delivery::Gap { gaps } else { received };
                counter.increment();
                done(Ok(delivery));
            }
            Ok(_) => done(Err(Errno::IO)),
            Err(errno) => done(Err(errno)),
        };
        self.start(Some(unique), done, |token| Input::Receive { id, should_wait, token });
    }

    pub fn has_subscription(&self, id: SubscriptionId) -> bool {
        self.driver.state().protocol().is_readable(id).is_some()
    }

    /// Returns whether [`Self::take`] would have to wait.
    pub fn is_empty(&self, id: SubscriptionId) -> bool {
        let state = self.driver.state();
        !state.is_shut_down() && state.protocol().is_readable(id) == Some(false)
    }

    /// Calls `wake` when the queue next grows or the subscription ends, unless a later call replaces it.
    pub fn on_growth(&self, id: SubscriptionId, wake: impl FnOnce() + Send + 'static) {
        let done = move |result| {
            if result != Err(Errno::INTR) {
                wake();
            }
        };
        self.start(None, done, |token| Input::Poll { id, token });
    }

    /// Reports the number of subscriptions that the message has reached.
    pub fn send(
        &self,
        post: Post,
        unique: Option<u64>,
        done: impl FnOnce(Result<u32, Errno>) + Send + 'static,
    ) {
        if post.payload.is_some() {
            self.sent.increment();
        }
        let done = move |result| match result {
            Ok(Answer::Sent(subscriptions)) => done(Ok(subscriptions)),
            Ok(_) => done(Err(Errno::IO)),
            Err(errno) => done(Err(errno)),
        };
        self.start(unique, done, |token| Input::Send { post, token });
    }

    fn start(
        &self,
        unique: Option<u64>,
        done: impl FnOnce(Result<Answer, Errno>) + Send + 'static,
        input: impl FnOnce(Token) -> Input,
    ) {
        self.driver.with_lock(|locked| {
            locked.start(Request { done: Box::new(done), unique, data: () }, |(), token| input(token));
            self.subscriptions.set(locked.state.protocol().subscription_count() as i64);
        });
    }

    /// Fails a waiting [`Self::take`] with `EINTR`. Returns whether any request with this ID was pending.
    pub fn interrupt(&self, unique: u64) -> bool {
        self.driver.interrupt(unique, |token| Input::Interrupt { token })
    }

    /// Fails an interrupted request with `EIO` instead of waiting for a node that may be unreachable.
    pub fn abandon(&self, unique: u64) {
        self.driver.abandon(unique);
    }

    /// Makes the subscribers of a file read it again. They may have done so after the failure already, but
    /// from pages that the rollback has since replaced.
    pub fn on_fenced(&self, inode: u64) {
        self.driver.handle(Event::Local(Input::Fenced { inode }));
    }

    pub fn on_view(&self, view: View) {
        self.driver.handle(Event::View(view));
    }

    /// Fails all pending and future requests with `EIO`.
    pub fn shutdown(&self) {
        self.driver.shutdown();
        self.subscriptions.set(0);
    }
}

impl Drop for Messages {
    fn drop(&mut self) {
        self.driver.shutdown();
    }
}

impl Recipient for Messages {
    type Message = Envelope<Body>;
    const NAME: &'static str = "message";

    fn epoch(message: &Self::Message) -> Epoch {
        message.epoch
    }

    fn receive(&self, from: MemberNo, message: Self::Message) {
        self.driver.handle(Event::Message { from, message });
    }
}

impl Frontend for MessageProtocol {
    type Extra = ();
    type RequestData = ();

    fn errno(error: MessageError) -> Errno {
        match error {
            MessageError::AlreadySubscribed => Errno::BUSY,
            MessageError::TooManySubscriptions => Errno::NOSPC,
            MessageError::TooManySends | MessageError::Empty => Errno::AGAIN,
            MessageError::NotSubscribed => Errno::IO,
            MessageError::Interrupted => Errno::INTR,
        }
    }

    fn upcall(_: &Arc<Driver<Self>>, _: Token, (): (), upcall: Infallible) {
        match upcall {}
    }
}
