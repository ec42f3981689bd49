//! Connects the lock and futex services to the other members and to this node's lease.

use std::fmt::Display;
use std::sync::Arc;

use super::cluster_link::ClusterLink;
use crate::pager::Pager;
use crate::peers::{MemberNo, Membership, Peers};
use crate::sync::Transport;
use crate::sync::common::{Envelope, MessageBody};

pub(super) struct PeerTransport {
    /// The service's name in log messages.
    pub(super) service: &'static str,
    pub(super) peers: Arc<Peers>,
    pub(super) link: Arc<ClusterLink>,
    /// Holds all local requests that wait for the lease.
    pub(super) pager: Arc<Pager>,
}

impl<B: MessageBody> Transport<Envelope<B>> for PeerTransport {
    fn send(&self, to: MemberNo, message: &Envelope<B>) {
        if !self.peers.send_to(to, message.epoch.0, message) {
            tracing::debug!(?to, service = self.service, "dropping a message to an unknown member");
        }
    }

    fn report_violation(&self, peer: MemberNo, reason: &dyn Display) {
        self.link.disconnect(peer, &format!("{} protocol violation: {reason}", self.service));
    }

    fn rejoin(&self) {
        self.link.rejoin(&format!("the {} service missed a membership view", self.service));
    }

    fn has_lease(&self) -> bool {
        self.link.has_lease()
    }

    fn wait_for_lease(&self, done: Box<dyn FnOnce() + Send>) {
        self.pager.lifecycle().wait_for_lease(|_| done());
    }
}
