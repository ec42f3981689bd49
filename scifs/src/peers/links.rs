//! The links to all other members.
//!
//! An engine requires that its messages to another member arrive exactly once and in order (except as
//! `Message::may_overtake` allows), or else that the epoch changes. It therefore keeps to one link, which
//! connects on demand and queues messages until then. After a possible loss, the link drops the rest of that
//! epoch in both directions and the node requests a new epoch.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use rustc_hash::FxHashMap;
use scios::rpc::codec::{Message, Request};
use scios::rpc::{CallError, Listener, RetryPolicy, Rpc, SendOrder};
use scios::sync::RwLock;
use scios::verbs::DownReason;
use scios::{Nanos, NodeId};

use super::limits::{LANE_CONNECT_TIMEOUT, QUERY_RETRY_DELAY, REDIAL_INTERVAL};
use super::link::{Link, OutgoingMessage};
use super::membership::{Membership, NodeMember, NodeView};
use super::view::MemberNo;

/// The links of one incarnation.
pub struct Peers {
    rpc: Arc<Rpc>,
    membership: Arc<dyn Membership>,
    links: RwLock<FxHashMap<NodeId, Arc<MemberLinks>>>,
    /// The newest epoch known to this node.
    epoch: AtomicU64,
    /// The members of the newest view.
    roster: RwLock<Arc<Roster>>,
    /// Set when a link is waiting for its first connection attempt.
    dial_due: AtomicBool,
}

/// The links to one member.
#[derive(Debug)]
pub(crate) struct MemberLinks {
    /// The main link, and then the lanes that both members have.
    links: Vec<Link>,
}

impl MemberLinks {
    fn new(member: &NodeMember, rpc: &Arc<Rpc>) -> Self {
        let endpoints = std::iter::once(rpc).chain(rpc.lanes().iter().take(member.lanes.into()));
        Self { links: endpoints.map(|rpc| Link::new(member.node, &member.address, rpc)).collect() }
    }

    fn main(&self) -> &Link {
        &self.links[0]
    }

    fn lanes(&self) -> &[Link] {
        &self.links[1..]
    }

    /// Returns the link for the messages of a pager shard. Both members choose the same one.
    pub(crate) fn lane(&self, shard: usize) -> &Link {
        match self.lanes() {
            [] => self.main(),
            lanes => &lanes[shard % lanes.len()],
        }
    }
}

/// An immutable snapshot of one view's members and their links.
#[derive(Debug, Default)]
pub(crate) struct Roster {
    by_number: FxHashMap<MemberNo, Arc<MemberLinks>>,
    /// This node itself has no links.
    by_node: FxHashMap<NodeId, (MemberNo, Option<Arc<MemberLinks>>)>,
    clients: Vec<NodeId>,
}

impl Roster {
    pub(crate) fn number(&self, node: NodeId) -> Option<MemberNo> {
        self.member(node).map(|(number, _)| number)
    }

    pub(crate) fn member(&self, node: NodeId) -> Option<(MemberNo, Option<&MemberLinks>)> {
        self.by_node.get(&node).map(|(number, links)| (*number, links.as_deref()))
    }

    pub(crate) fn others(&self) -> impl Iterator<Item = NodeId> {
        self.by_number.values().map(|links| links.main().node)
    }

    pub(crate) fn clients(&self) -> &[NodeId] {
        &self.clients
    }

    /// Returns the main link to a member.
    pub(crate) fn link(&self, member: MemberNo) -> Option<&Link> {
        Some(self.by_number.get(&member)?.main())
    }

    /// Returns the link that carries the messages of a pager shard to a member.
    pub(crate) fn lane(&self, member: MemberNo, shard: usize) -> Option<&Link> {
        Some(self.by_number.get(&member)?.lane(shard))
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
        for (index, endpoint) in peers.endpoints().enumerate() {
            endpoint.listen(Arc::new(ConnectionListener { peers: Arc::clone(&peers), index }));
        }
        rpc.listen(Arc::clone(&peers) as _);
        peers
    }

    pub(crate) fn rpc(&self) -> &Arc<Rpc> {
        &self.rpc
    }

    /// Iterates over the endpoint of the main links and those of the lanes.
    pub(crate) fn endpoints(&self) -> impl Iterator<Item = &Arc<Rpc>> {
        std::iter::once(&self.rpc).chain(self.rpc.lanes())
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
            if member.is_client {
                roster.clients.push(member.node);
            }
            if member.node == me {
                roster.by_node.insert(me, (number, None));
                continue;
            }
            let link =
                links.entry(member.node).or_insert_with(|| Arc::new(MemberLinks::new(member, &self.rpc)));
            roster.by_number.insert(number, Arc::clone(link));
            roster.by_node.insert(member.node, (number, Some(Arc::clone(link))));
        }
        links.retain(|node, _| roster.by_node.contains_key(node));
        drop(links);
        for link in roster.by_number.values().flat_map(|member| &member.links) {
            // The node may have connected before it became a member. `Listener::up` covers later connections.
            if link.load().is_some_and(|load| load.up) {
                link.up();
            }
        }
        let roster = Arc::new(roster);
        *self.roster.write() = Arc::clone(&roster);
        roster
    }

    /// Sends or queues a message without blocking. Call `dial_pending` after releasing the shard lock.
    pub(crate) fn send<M: Message>(&self, link: &Link, message_epoch: u64, outgoing: OutgoingMessage<'_, M>) {
        if link.send(message_epoch, outgoing, self.epoch()) {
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
        // The answers should reflect the page transfers that have completed here.
        self.flush();
        self.rpc.call_all(members, request, timeout, self).into_iter().collect()
    }

    /// Returns the bytes that this node has received from each connected member.
    pub(crate) fn received_bytes(&self) -> Vec<(u32, u64)> {
        let received = |(number, member): (&MemberNo, &Arc<MemberLinks>)| {
            let loads = member.links.iter().filter_map(Link::load);
            Some((number.0, loads.map(|load| load.received_bytes).reduce(u64::saturating_add)?))
        };
        self.roster().by_number.iter().filter_map(received).collect()
    }

    pub(crate) fn roster(&self) -> Arc<Roster> {
        Arc::clone(&self.roster.read())
    }

    /// Closes all connections to a node, which need not be a member.
    pub(crate) fn disconnect(&self, node: NodeId) {
        for endpoint in self.endpoints() {
            endpoint.fabric().disconnect(node);
        }
    }

    /// Dials the members whose first message was just queued. The caller must hold no lock.
    pub(crate) fn dial_pending(&self) {
        if self.dial_due.load(Ordering::Acquire) && self.dial_due.swap(false, Ordering::AcqRel) {
            self.dial(self.now());
        }
    }

    /// Dials the members for which messages are waiting, and returns them.
    fn dial(&self, now: Nanos) -> Vec<NodeId> {
        let mut dialed = Vec::new();
        for member in self.members() {
            for link in &member.links {
                if link.should_dial(now, REDIAL_INTERVAL, false) {
                    link.dial();
                    dialed.push(link.node);
                }
            }
        }
        dialed.dedup();
        dialed
    }

    fn dial_member(&self, node: NodeId) {
        if let Some(member) = self.member(node)
            && member.main().should_dial(self.now(), REDIAL_INTERVAL, true)
        {
            member.main().dial();
        }
    }

    /// Closes the main connection to a member if one of its lanes cannot be connected. The cluster layer
    /// watches only that one, and would otherwise never resolve a partition that blocks only new connections.
    fn check_lanes(&self, node: NodeId, now: Nanos) {
        let Some(member) = self.member(node) else { return };
        if member.lanes().iter().any(|lane| lane.take_dial_timeout(now, LANE_CONNECT_TIMEOUT)) {
            tracing::warn!(%node, "cannot open a lane to a member; closing the main connection too");
            member.main().disconnect();
        }
    }

    fn member(&self, node: NodeId) -> Option<Arc<MemberLinks>> {
        self.links.read().get(&node).cloned()
    }

    fn members(&self) -> Vec<Arc<MemberLinks>> {
        self.links.read().values().cloned().collect()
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

/// Passes the connection events of one endpoint to its links.
struct ConnectionListener {
    peers: Arc<Peers>,
    /// The position of the endpoint's link in `MemberLinks::links`.
    index: usize,
}

impl ConnectionListener {
    fn with_link(&self, node: NodeId, apply: impl FnOnce(&Link)) {
        if let Some(member) = self.peers.member(node)
            && let Some(link) = member.links.get(self.index)
        {
            apply(link);
        }
    }
}

impl Listener for ConnectionListener {
    fn up(&self, node: NodeId, _address: &str) {
        self.with_link(node, Link::up);
    }

    fn down(&self, node: NodeId, _reason: &DownReason) {
        self.with_link(node, |link| link.down(self.peers.epoch()));
    }

    fn writable(&self, node: NodeId) {
        self.with_link(node, |link| link.drain(self.peers.epoch()));
    }
}

impl Listener for Peers {
    /// Retries connections and queued messages, and reports the failures to the cluster layer.
    fn tick(&self, now: Nanos) {
        let dialed = self.dial(now);
        let epoch = self.epoch();
        let members = self.members();
        let links = || members.iter().flat_map(|member| &member.links);
        for link in links() {
            link.drain(epoch);
        }
        if links().any(|link| link.should_report(epoch, now, REDIAL_INTERVAL)) {
            self.membership.report_message_loss(epoch);
        }
        for node in dialed {
            self.check_lanes(node, now);
            self.membership.report_unreachable(node);
        }
    }
}

impl fmt::Debug for Peers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Peers").field("epoch", &self.epoch()).finish_non_exhaustive()
    }
}
