//! Receives the one-way messages of a service that cannot start until this node has a member number.

use std::sync::{Arc, OnceLock, Weak};

use scios::NodeId;
use scios::rpc::{EarlyMessages, Message};
use scios::sync::Mutex;

use super::limits::EARLY_MESSAGES_MAX;
use super::links::Peers;
use super::view::{Epoch, MemberNo};

/// A service that exchanges one-way messages with its instances on other members.
pub(crate) trait Recipient: Send + Sync + 'static {
    type Message: Message + Send;
    /// The service's name in log messages.
    const NAME: &'static str;

    /// Returns the epoch in which `message` was sent.
    fn epoch(message: &Self::Message) -> Epoch;
    fn receive(&self, from: MemberNo, message: Self::Message);
}

type Early<R> = EarlyMessages<NodeId, <R as Recipient>::Message, EARLY_MESSAGES_MAX>;

/// Delivers messages in order, and only once the service has started and their sender is a known member.
pub(crate) struct Inbox<R: Recipient> {
    peers: Arc<Peers>,
    recipient: OnceLock<Weak<R>>,
    early: Mutex<Early<R>>,
}

impl<R: Recipient> Inbox<R> {
    /// Creates an inbox and registers it with the RPC endpoint.
    pub(crate) fn new(peers: &Arc<Peers>) -> Arc<Self> {
        let inbox =
            Arc::new(Self { peers: Arc::clone(peers), recipient: OnceLock::new(), early: Mutex::default() });
        peers.rpc().receive(&inbox, |inbox, node, message, _| inbox.on_message(node, message));
        inbox
    }

    /// Attaches the service. Call [`Self::deliver_early`] after this and after every later view.
    pub(crate) fn attach(&self, recipient: &Arc<R>) {
        self.recipient.get_or_init(|| Arc::downgrade(recipient));
    }

    /// Delivers the early messages whose sender is now a member. The rest stay unless their epoch has ended.
    pub(crate) fn deliver_early(&self) {
        let Some(recipient) = self.recipient.get().and_then(Weak::upgrade) else { return };
        // Hold the lock throughout, so that newer messages cannot overtake early ones.
        let mut early = self.early.lock();
        for (node, message) in early.take() {
            if self.peers.is_member(node) {
                self.deliver(&recipient, node, message);
            } else if R::epoch(&message).0 >= self.peers.epoch() {
                Self::keep(&mut early, node, message);
            }
        }
    }

    fn on_message(&self, node: NodeId, message: R::Message) {
        if let Some(recipient) = self.recipient.get()
            && self.peers.is_member(node)
            && self.early.lock().is_empty()
        {
            if let Some(recipient) = recipient.upgrade() {
                self.deliver(&recipient, node, message);
            }
            return;
        }
        Self::keep(&mut self.early.lock(), node, message);
        // A view that includes the sender may have arrived since the check above.
        self.deliver_early();
    }

    fn deliver(&self, recipient: &R, node: NodeId, message: R::Message) {
        if let Some(from) = self.peers.accept(node, R::epoch(&message).0) {
            recipient.receive(from, message);
        }
    }

    fn keep(early: &mut Early<R>, node: NodeId, message: R::Message) {
        if let Err(error) = early.push(node, message) {
            tracing::warn!(%node, service = R::NAME, "{error}; dropping one");
        }
    }
}
