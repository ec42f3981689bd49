//! Transports the messages of the lock and futex services.
//!
//! They share the pager's peer links, so a link failure affects page, lock and futex messages alike and one
//! recovery covers all three.

use std::fmt::Display;
use std::ops::RangeInclusive;
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::Mutex;
use scios::NodeId;
use scios::rpc::codec::Message as Wire;
use scios::rpc::{Incoming, Responder, Service};

use super::cluster_link::ClusterLink;
use crate::coherence::MemberNo;
use crate::pager::{Membership, Pager};
use crate::sync::Transport;
use crate::sync::futex::{self, Futexes};
use crate::sync::locks::{self, Locks};

pub(super) const LOCK_KINDS: RangeInclusive<u16> = 288..=303;
pub(super) const FUTEX_KINDS: RangeInclusive<u16> = 304..=319;

/// A service that exchanges one-way messages with its peers on other members.
pub(super) trait Protocol: Send + Sync + 'static {
    type Message: Wire + Send;
    /// The service name in log messages.
    const NAME: &'static str;
    fn epoch(message: &Self::Message) -> u64;
    fn receive(&self, from: MemberNo, message: Self::Message);
}

/// Sends and delivers the messages of one service.
pub(super) struct PeerTransport<P: Protocol> {
    pager: Arc<Pager>,
    link: Arc<ClusterLink>,
    /// Unset until the first view arrives.
    service: OnceLock<Weak<P>>,
    /// Messages that arrived before the service started, or from nodes not yet in the local view.
    deferred: Mutex<Vec<(NodeId, P::Message)>>,
}

/// The capacity of the deferred queue. Further messages are dropped.
const DEFERRED_MAX: usize = 65_536;

impl<P: Protocol> PeerTransport<P> {
    pub(super) fn new(pager: &Arc<Pager>, link: &Arc<ClusterLink>) -> Arc<Self> {
        Arc::new(Self {
            pager: Arc::clone(pager),
            link: Arc::clone(link),
            service: OnceLock::new(),
            deferred: Mutex::default(),
        })
    }

    /// Attaches the service. Call [`Self::deliver_deferred`] after this and after every later view.
    pub(super) fn set(&self, service: &Arc<P>) {
        self.service.get_or_init(|| Arc::downgrade(service));
    }

    /// Delivers deferred messages whose sender is now a member. The rest stay queued unless their epoch is
    /// stale.
    pub(super) fn deliver_deferred(&self) {
        let Some(service) = self.service.get().and_then(Weak::upgrade) else { return };
        // Hold the lock throughout, so that newer messages cannot overtake deferred ones.
        let mut deferred = self.deferred.lock();
        for (node, message) in std::mem::take(&mut *deferred) {
            if self.pager.is_member(node) {
                self.deliver(&service, node, message);
            } else if P::epoch(&message) >= self.pager.epoch() {
                deferred.push((node, message));
            }
        }
    }

    fn deliver(&self, service: &P, node: NodeId, message: P::Message) {
        if let Some(from) = self.pager.accept_message(node, P::epoch(&message)) {
            service.receive(from, message);
        }
    }

    fn defer(&self, node: NodeId, message: P::Message) {
        let mut deferred = self.deferred.lock();
        if deferred.len() < DEFERRED_MAX {
            deferred.push((node, message));
        } else {
            tracing::warn!(%node, service = P::NAME, "deferred message queue is full; dropping a message");
        }
    }
}

impl<P: Protocol> Transport<P::Message> for PeerTransport<P> {
    fn send(&self, to: MemberNo, message: &P::Message) {
        if !self.pager.send_message(to, P::epoch(message), message) {
            tracing::debug!(?to, service = P::NAME, "dropping a message to an unknown member");
        }
    }

    fn report_violation(&self, peer: MemberNo, reason: &dyn Display) {
        self.link.disconnect(peer, &format!("{} protocol violation: {reason}", P::NAME));
    }

    fn rejoin(&self) {
        self.link.rejoin(&format!("the {} service missed a membership view", P::NAME));
    }

    fn has_lease(&self) -> bool {
        self.link.may_grant_locks()
    }

    fn wait_for_lease(&self, done: Box<dyn FnOnce() + Send>) {
        self.pager.wait_for_lease(|_| done());
    }
}

impl<P: Protocol> Service for PeerTransport<P> {
    fn request(&self, _peer: NodeId, _message: Incoming<'_>, responder: Responder) {
        responder.malformed("expected a one-way message");
    }

    fn one_way(&self, peer: NodeId, message: Incoming<'_>) {
        let message = match message.decode::<P::Message>() {
            Ok(message) => message,
            Err(reason) => {
                return tracing::warn!(%peer, %reason, service = P::NAME, "cannot decode a message");
            }
        };
        match self.service.get() {
            Some(service) if self.pager.is_member(peer) && self.deferred.lock().is_empty() => {
                if let Some(service) = service.upgrade() {
                    self.deliver(&service, peer, message);
                }
            }
            _ => {
                self.defer(peer, message);
                // A view that includes the sender may have arrived since the check above.
                self.deliver_deferred();
            }
        }
    }
}

impl Protocol for Locks {
    type Message = locks::Message;
    const NAME: &'static str = "locks";
    fn epoch(message: &Self::Message) -> u64 {
        message.epoch.0
    }
    fn receive(&self, from: MemberNo, message: Self::Message) {
        self.on_message(from, message);
    }
}

impl Protocol for Futexes {
    type Message = futex::Message;
    const NAME: &'static str = "futex";
    fn epoch(message: &Self::Message) -> u64 {
        message.epoch.0
    }
    fn receive(&self, from: MemberNo, message: Self::Message) {
        self.on_message(from, message);
    }
}
