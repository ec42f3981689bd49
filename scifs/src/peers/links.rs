//! The links to all other members.
//!
//! The engines require that messages between two members arrive exactly once and in order (except as
//! `Message::may_overtake` allows), or else that the epoch changes. Messages for a disconnected member are
//! therefore queued. After a possible loss, the link drops the rest of that epoch in both directions and the
//! node requests a new epoch.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::RwLock;
use rustc_hash::FxHashMap;
use scios::rpc::codec::{Message, Request};
use scios::rpc::{CallError, Listener, RetryPolicy, Rpc, SendOrder};
use scios::verbs::DownReason;
use scios::{Nanos, NodeId};

use super::limits::{QUERY_RETRY_DELAY, REDIAL_INTERVAL};
use super::link::{Link, OutgoingMessage};
use super::membership::{Membership, NodeView};
use super::view::MemberNo;

/// The links of one incarnation.
pub struct Peers {
    rpc: Arc<Rpc>,
    membership: Arc<dyn Membership>,
    links: RwLock<FxHashMap<NodeId, Arc<Link>>>,
    /// The newest epoch known to this node.
    epoch: AtomicU64,
    /// The members of the newest view.
    roster: RwLock<Arc<Roster>>,
    /// Set when a link is waiting for its first connection attempt.
    dial_due: AtomicBool,
}

/// An immutable snapshot of one view's members and their links.
#[derive(Debug, Default)]
pub(crate) struct Roster {
    by_number: FxHashMap<MemberNo, Arc<Link>>,
    /// This node itself has no link.
    by_node: FxHashMap<NodeId, (MemberNo, Option<Arc<Link>>)>,
}

impl Roster {
    pub(crate) fn number(&self, node: NodeId) -> Option<MemberNo> {
        self.member(node).map(|(number, _)| number)
    }

    pub(crate) fn member(&self, node: NodeId) -> Option<(MemberNo, Option<&Arc<Link>>)> {
        self.by_node.get(&node).map(|(number, link)| (*number, link.as_ref()))
    }

    pub(crate) fn others(&self) -> impl Iterator<Item = NodeId> {
        self.by_number.values().map(|link| link.node)
    }

    pub(crate) fn link(&self, member: MemberNo) -> Option<&Arc<Link>> {
        self.by_number.get(&member)
    }
}

impl Peers {
    /// Creates the links and registers them with the RPC endpoint, which must not have been started yet.
    pub fn new(rpc: &Arc<Rpc>, membership: Arc<dyn Membership>) -> Arc<Self> {
        let peers = Arc::new(Self {
            rpc: Arc::clone(rpc),
            membership,
            links: RwLock::default(),
            epoch: AtomicU64::new(0),
            roster: RwLock::default(),
            dial_due: AtomicBool::new(false),
        });
        rpc.listen(Arc::clone(&peers) as _);
        peers
    }

    pub(crate) fn rpc(&self) -> &Arc<Rpc> {
        &self.rpc
    }

    pub(crate) fn membership(&self) -> &Arc<dyn Membership> {
        &self.membership
    }

    /// Returns whether `node` is in the newest view.
    pub(crate) fn is_member(&self, node: NodeId) -> bool {
        self.roster.read().number(node).is_some()
    }

    /// Returns the newest epoch known to this node.
    pub(crate) fn epoch(&self) -> u64 {
        self.epoch.load(Ordering::Acquire)
    }

    pub(crate) fn local_id(&self) -> NodeId {
        self.rpc.fabric().id()
    }

    /// Reads the fabric's clock.
    pub(crate) fn now(&self) -> Nanos {
        self.rpc.fabric().now()
    }

    /// Sends all messages that are waiting to be piggybacked.
    pub(crate) fn flush(&self) {
        self.rpc.fabric().flush_piggybacked();
    }

    /// Updates the links for a new view. Must be called before any shard sees the view.
    pub(crate) fn apply_view(&self, view: &NodeView) -> Arc<Roster> {
        self.epoch.fetch_max(view.departures, Ordering::AcqRel);
        let me = self.local_id();
        let mut roster = Roster::default();
        let mut links = self.links.write();
        for member in &view.members {
            let number = MemberNo(member.number);
            if member.node == me {
                roster.by_node.insert(me, (number, None));
                continue;
            }
            let link =
                links.entry(member.node).or_insert_with(|| Arc::new(Link::new(member.node, &member.address)));
            roster.by_number.insert(number, Arc::clone(link));
            roster.by_node.insert(member.node, (number, Some(Arc::clone(link))));
        }
        links.retain(|node, _| roster.by_node.contains_key(node));
        drop(links);
        for link in roster.by_number.values() {
            // The node may have connected before it became a member. `Listener::up` covers later connections.
            if self.rpc.load(link.node).is_some_and(|load| load.up) {
                link.up(&self.rpc);
            }
        }
        let roster = Arc::new(roster);
        *self.roster.write() = Arc::clone(&roster);
        roster
    }

    /// Sends or queues a message without blocking. Call `dial_pending` after releasing the shard lock.
    pub(crate) fn send<M: Message>(&self, link: &Link, message_epoch: u64, outgoing: OutgoingMessage<'_, M>) {
        if link.send(&self.rpc, message_epoch, outgoing, self.epoch()) {
            self.dial_due.store(true, Ordering::Release);
        }
    }

    /// Sends or queues a message, and dials the member if necessary. Returns false if `to` is not a member.
    pub(crate) fn send_to(&self, to: MemberNo, epoch: u64, message: &impl Message) -> bool {
        let roster = self.roster();
        let Some(link) = roster.link(to) else { return false };
        self.send(
            link,
            epoch,
            OutgoingMessage { message, body: &[], order: SendOrder::InOrder, is_paced: false },
        );
        self.dial_pending();
        true
    }

    /// Returns the sender's member number, or `None` if its message must not be processed.
    pub(crate) fn accept(&self, from: NodeId, epoch: u64) -> Option<MemberNo> {
        let roster = self.roster();
        let number = roster.number(from)?;
        roster.link(number)?.accept(epoch).then_some(number)
    }

    /// Sends a request to all other members except those in `skip`, and blocks for their replies. A failure or
    /// timeout yields `None`.
    pub(crate) fn query<R: Request>(
        &self,
        request: &R,
        skip: &[NodeId],
        timeout: Duration,
    ) -> Vec<(NodeId, Option<R::Reply>)> {
        let roster = self.roster();
        let members = roster.others().filter(|node| !skip.contains(node));
        self.rpc.call_all(members, request, timeout, self).into_iter().collect()
    }

    /// Returns the bytes that this node has received from each connected member.
    pub(crate) fn received_bytes(&self) -> Vec<(u32, u64)> {
        let received = |(number, link): (&MemberNo, &Arc<Link>)| {
            Some((number.0, self.rpc.load(link.node)?.received_bytes))
        };
        self.roster().by_number.iter().filter_map(received).collect()
    }

    pub(crate) fn roster(&self) -> Arc<Roster> {
        Arc::clone(&self.roster.read())
    }

    pub(crate) fn disconnect(&self, node: NodeId) {
        self.rpc.fabric().disconnect(node);
    }

    /// Dials the members whose first message was just queued. The caller must hold no lock.
    pub(crate) fn dial_pending(&self) {
        if self.dial_due.load(Ordering::Acquire) && self.dial_due.swap(false, Ordering::AcqRel) {
            self.dial(self.now());
        }
    }

    /// Dials the members for which messages are waiting, and returns them.
    fn dial(&self, now: Nanos) -> Vec<NodeId> {
        let mut links: Vec<_> = self.links.read().values().cloned().collect();
        links.retain(|link| link.should_dial(now, REDIAL_INTERVAL, false));
        for link in &links {
            self.connect(link);
        }
        links.iter().map(|link| link.node).collect()
    }

    fn dial_member(&self, node: NodeId) {
        let now = self.now();
        if let Some(link) = self.link(node)
            && link.should_dial(now, REDIAL_INTERVAL, true)
        {
            self.connect(&link);
        }
    }

    fn connect(&self, link: &Link) {
        self.rpc.dial(&link.address, |error| tracing::debug!(%error, "failed to connect to member"));
    }

    fn link(&self, node: NodeId) -> Option<Arc<Link>> {
        self.links.read().get(&node).cloned()
    }
}

/// Members connect on demand, so the first query to one fails for lack of a connection.
impl RetryPolicy for Peers {
    const DELAY: Duration = QUERY_RETRY_DELAY;

    fn should_retry(&self, node: NodeId, error: &CallError) -> bool {
        if !matches!(error, CallError::PeerLost { .. }) {
            return false;
        }
        self.dial_member(node);
        true
    }
}

impl Listener for Peers {
    fn up(&self, node: NodeId, _address: &str) {
        if let Some(link) = self.link(node) {
            link.up(&self.rpc);
        }
    }

    fn down(&self, node: NodeId, _reason: &DownReason) {
        if let Some(link) = self.link(node) {
            link.down(self.epoch());
        }
    }

    fn writable(&self, node: NodeId) {
        if let Some(link) = self.link(node) {
            link.drain(&self.rpc, self.epoch());
        }
    }

    /// Retries connections and queued messages, and reports the failures to the cluster layer.
    fn tick(&self, now: Nanos) {
        let dialed = self.dial(now);
        let epoch = self.epoch();
        let links: Vec<_> = self.links.read().values().cloned().collect();
        for link in &links {
            link.drain(&self.rpc, epoch);
        }
        if links.iter().any(|link| link.should_report(epoch, now, REDIAL_INTERVAL)) {
            self.membership.report_message_loss(epoch);
        }
        for node in dialed {
            self.membership.report_unreachable(node);
        }
    }
}

impl fmt::Debug for Peers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Peers").field("epoch", &self.epoch()).finish_non_exhaustive()
    }
}
