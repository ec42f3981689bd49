//! Runs RPC sessions over a fabric.
//!
//! The receive thread passes each frame through the peer's session and calls the handler directly. No lock is
//! held while calling a handler, a listener, a completion callback or the fabric.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwap;
use rustc_hash::{FxHashMap, FxHashSet};

mod call;
mod metrics;
mod peer;
mod responder;
mod serve;
mod wait;

pub use call::{CallId, Response};
pub use peer::SendOrder;
pub use responder::Responder;
pub use wait::{PendingCall, RetryPolicy};

use super::error::{CallError, Violation};
use super::listener::Listener;
use super::session;
use crate::limits::RPC_DEADLINE_MAX_MS;
use crate::metrics::Registry;
use crate::sync::{Mutex, RwLock};
use crate::verbs::{DownReason, Event, Fabric, FabricError, Handler};
use crate::{Epoch, Nanos, NodeId};
use metrics::{Metrics, Waiter};
use peer::Peer;
use responder::OpenRequest;
use serve::Handlers;

type Received<'a> = session::Received<'a, Waiter>;

type Peers = FxHashMap<NodeId, Arc<Peer>>;

/// A node's RPC endpoint. Register handlers with `serve`, `receive` and `listen` before calling `start`.
pub struct Rpc {
    fabric: Arc<dyn Fabric>,
    lanes: Vec<Arc<Rpc>>,
    metrics: Arc<Metrics>,
    epoch: AtomicU64,
    peers: ArcSwap<Peers>,
    handlers: ArcSwap<Handlers>,
    listeners: RwLock<Arc<[Arc<dyn Listener>]>>,
    /// Addresses whose host name is being resolved.
    dialing: Mutex<FxHashSet<String>>,
}

/// Per-peer load statistics, for status output and peer selection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerLoad {
    pub up: bool,
    /// Outgoing calls in flight.
    pub calls: usize,
    /// Incoming requests awaiting a reply.
    pub served: usize,
    /// Bytes queued for sending, being reassembled or deferred to a future epoch.
    pub buffered_bytes: usize,
    /// Bytes received in this session, including RPC headers.
    pub received_bytes: u64,
}

impl Rpc {
    /// Creates an endpoint whose metrics are not exported.
    pub fn new(fabric: Arc<dyn Fabric>) -> Arc<Self> {
        Self::with_metrics(fabric, &Registry::new())
    }

    pub fn with_metrics(fabric: Arc<dyn Fabric>, registry: &Registry) -> Arc<Self> {
        Self::on_fabric(fabric, &Arc::new(Metrics::new(registry)))
    }

    fn on_fabric(fabric: Arc<dyn Fabric>, metrics: &Arc<Metrics>) -> Arc<Self> {
        Arc::new(Self {
            lanes: fabric.lanes().into_iter().map(|lane| Self::on_fabric(lane, metrics)).collect(),
            fabric,
            metrics: Arc::clone(metrics),
            epoch: AtomicU64::new(0),
            peers: ArcSwap::default(),
            handlers: ArcSwap::default(),
            listeners: RwLock::new(Arc::from([])),
            dialing: Mutex::default(),
        })
    }

    /// Returns an endpoint for each of the [fabric's lanes](Fabric::lanes), which starts and stops with this
    /// one.
    ///
    /// Each has its own connections, handlers and listeners. A lane thus accepts only the kinds of message
    /// that were registered with it, which matters if it is not encrypted. Lanes stay in epoch 0.
    pub fn lanes(&self) -> &[Arc<Self>] {
        &self.lanes
    }

    /// Registers a listener for future events. Listeners are called in registration order.
    pub fn listen(&self, listener: Arc<dyn Listener>) {
        let mut listeners = self.listeners.write();
        *listeners = listeners.iter().cloned().chain([listener]).collect();
    }

    /// Starts the fabric with this endpoint as its event handler.
    pub fn start(self: &Arc<Self>) -> Result<(), FabricError> {
        for lane in &self.lanes {
            lane.start()?;
        }
        self.fabric.start(Arc::clone(self) as Arc<dyn Handler>)
    }

    /// Stops the fabric, fails all calls and drops handlers and listeners. Must not run on a receive thread.
    pub fn stop(&self) {
        self.fabric.stop();
        for lane in &self.lanes {
            lane.stop();
        }
        for peer in self.peers.swap(Arc::default()).values() {
            self.fail_calls(peer, |may_have_run| CallError::Stopped { may_have_run });
        }
        let handlers = self.handlers.swap(Arc::default());
        let listeners = std::mem::replace(&mut *self.listeners.write(), Arc::from([]));
        drop((handlers, listeners));
    }

    pub fn fabric(&self) -> &Arc<dyn Fabric> {
        &self.fabric
    }

    /// Starts connecting like [`Fabric::connect`], but does not block on name resolution. If the attempt
    /// cannot be started, `failed` is called, either inline or later on another thread.
    pub fn dial(self: &Arc<Self>, address: &str, failed: impl FnOnce(FabricError) + Send + 'static) {
        if !self.fabric.needs_name_lookup(address) {
            return self.fabric.connect(address).unwrap_or_else(failed);
        }
        // Coalesce concurrent lookups of the same address.
        if !self.dialing.lock().insert(address.into()) {
            return;
        }
        let rpc = Arc::clone(self);
        let name = address.to_owned();
        let dial = move || {
            let connected = rpc.fabric.connect(&name);
            rpc.dialing.lock().remove(&name);
            connected.unwrap_or_else(failed);
        };
        if let Err(error) = std::thread::Builder::new().name("dialer".into()).spawn(dial) {
            tracing::warn!(%error, address, "failed to spawn the dialer thread");
            self.dialing.lock().remove(address);
        }
    }

    /// Returns the membership epoch of outgoing messages.
    pub fn epoch(&self) -> Epoch {
        Epoch(self.epoch.load(Ordering::Acquire))
    }

    /// Advances the membership epoch. Deferred messages are delivered on the peer's next event or the next
    /// tick rather than inline, so the caller may hold locks.
    pub fn set_epoch(&self, epoch: Epoch) {
        self.epoch.fetch_max(epoch.0, Ordering::AcqRel);
        for peer in self.peers.load().values() {
            peer.set_epoch(epoch);
        }
    }

    /// Removes a peer permanently and fails its pending calls with `PeerLost`.
    pub fn forget(&self, peer: NodeId) {
        let before = self.peers.rcu(|peers| without(peers, &[peer]));
        if let Some(removed) = before.get(&peer) {
            self.fail_calls(removed, |may_have_run| CallError::PeerLost { may_have_run });
        }
    }

    /// Returns a peer's load statistics, or `None` if it has no session.
    pub fn load(&self, peer: NodeId) -> Option<PeerLoad> {
        self.peer(peer).map(|peer| {
            peer.with(|session| PeerLoad {
                up: session.is_up(),
                calls: session.calls_in_flight(),
                served: session.requests_served(),
                buffered_bytes: session.buffered_bytes(),
                received_bytes: peer.received_bytes.load(Ordering::Relaxed),
            })
        })
    }

    fn fail_calls(&self, peer: &Arc<Peer>, why: impl Fn(bool) -> CallError) {
        let mut out = Vec::new();
        peer.with(|session| session.abandon(why, &mut out));
        self.deliver_all(peer, self.fabric.now(), out);
    }

    fn peer(&self, peer: NodeId) -> Option<Arc<Peer>> {
        self.peers.load().get(&peer).cloned()
    }

    fn peer_or_new(&self, id: NodeId) -> Arc<Peer> {
        if let Some(peer) = self.peer(id) {
            return peer;
        }
        let new = Arc::new(Peer::new(id, Arc::clone(&self.fabric), Arc::clone(&self.metrics), self.epoch()));
        let before = self.peers.rcu(|peers| {
            let mut peers = Peers::clone(peers);
            peers.entry(id).or_insert_with(|| Arc::clone(&new));
            peers
        });
        let peer = before.get(&id).map_or(new, Arc::clone);
        // A concurrent `set_epoch` must either be visible here or find the new peer in the map. This needs a
        // read-modify-write, which is totally ordered with the one in `set_epoch`; a plain load is not.
        peer.set_epoch(Epoch(self.epoch.fetch_max(0, Ordering::AcqRel)));
        peer
    }

    fn notify_listeners(&self, notify: impl Fn(&dyn Listener)) {
        let listeners = Arc::clone(&self.listeners.read());
        for listener in listeners.iter() {
            notify(listener.as_ref());
        }
    }

    fn deliver(&self, peer: &Arc<Peer>, now: impl Fn() -> Nanos, received: Received<'_>) {
        match received {
            Received::Nothing => {}
            Received::Request { id, message } => {
                self.metrics.requests.increment();
                self.dispatch_request(&message, OpenRequest::new(Arc::clone(peer), id));
            }
            Received::OneWay(message) => {
                self.metrics.one_ways.increment();
                self.dispatch_message(peer.id, &message);
            }
            Received::Completed { token, result } => token.complete(&self.metrics, now(), result),
            // The service finds out through `Responder::is_pending`.
            Received::Cancelled { .. } => {}
            Received::OneWayRefused { kind, peer_epoch, code } => {
                self.metrics.one_ways_refused.increment();
                self.notify_listeners(|listener| listener.one_way_refused(peer.id, kind, peer_epoch, code));
            }
        }
    }

    fn deliver_all(&self, peer: &Arc<Peer>, now: Nanos, received: Vec<Received<'static>>) {
        for one in received {
            self.deliver(peer, || now, one);
        }
    }

    fn close(&self, peer: NodeId, violation: &Violation) {
        self.metrics.violations.increment();
        tracing::warn!(%peer, %violation, "closing connection after an RPC protocol violation");
        self.fabric.disconnect(peer);
    }

    fn on_message(&self, id: NodeId, bytes: &[u8]) {
        let peers = self.peers.load();
        let Some(peer) = peers.get(&id) else { return };
        self.metrics.messages.increment();
        self.metrics.bytes.add(bytes.len() as u64);
        peer.received_bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        let now = || self.fabric.now();
        let (received, frames, releases) =
            peer.with(|s| (s.receive(now, bytes), s.has_frames(), s.start_release()));
        match received {
            Ok(received) => self.deliver(peer, now, received),
            Err(violation) => self.close(id, &violation),
        }
        if frames {
            peer.flush();
        }
        if releases {
            self.release(peer, now());
        }
    }

    /// Delivers deferred messages. `start_release` must have returned true on this thread.
    fn release(&self, peer: &Arc<Peer>, now: Nanos) {
        while let Some(received) = peer.with(|session| session.next_released(now)) {
            match received {
                Ok(received) => self.deliver(peer, || now, received),
                Err(violation) => self.close(peer.id, &violation),
            }
        }
        peer.flush();
    }

    fn on_up(&self, id: NodeId, address: &str) {
        let peer = self.peer_or_new(id);
        let now = self.fabric.now();
        peer.with(|session| session.up(now));
        peer.flush();
        self.notify_listeners(|listener| listener.up(id, address));
    }

    fn on_down(&self, id: NodeId, reason: &DownReason) {
        if let Some(peer) = self.peer(id) {
            let now = self.fabric.now();
            let mut out = Vec::new();
            peer.with(|session| session.down(now, &mut out));
            peer.mark_down(now);
            self.deliver_all(&peer, now, out);
        }
        self.notify_listeners(|listener| listener.down(id, reason));
    }

    fn on_tick(&self, now: Nanos) {
        let mut due = Vec::new();
        let mut unused = Vec::new();
        for peer in self.peers.load().values() {
            if peer.next_timeout() <= now {
                due.push(Arc::clone(peer));
            } else if peer.is_unused(now) {
                unused.push(peer.id);
            }
        }
        for peer in due {
            let mut out = Vec::new();
            let releases = peer.with(|session| {
                session.tick(now, &mut out);
                session.start_release()
            });
            self.deliver_all(&peer, now, out);
            if releases {
                self.release(&peer, now);
            }
            peer.flush();
        }
        if !unused.is_empty() {
            // Check again, since a peer may have reconnected.
            self.peers.rcu(|peers| {
                let is_unused = |id: &&NodeId| peers.get(id).is_some_and(|peer| peer.is_unused(now));
                without(peers, &unused.iter().filter(is_unused).copied().collect::<Vec<_>>())
            });
        }
        self.notify_listeners(|listener| listener.tick(now));
    }
}

fn without(peers: &Peers, removed: &[NodeId]) -> Peers {
    peers.iter().filter(|(id, _)| !removed.contains(id)).map(|(id, peer)| (*id, Arc::clone(peer))).collect()
}

/// How long a disconnected, idle session is retained. After this, all its requests have expired on the peer.
const IDLE_SESSION_TIMEOUT: std::time::Duration = std::time::Duration::from_millis(RPC_DEADLINE_MAX_MS);

impl Handler for Rpc {
    fn on_event(&self, event: Event<'_>) {
        match event {
            Event::Message { peer, bytes } => self.on_message(peer, bytes),
            Event::Up { peer, address } => self.on_up(peer, address),
            Event::Down { peer, reason } => self.on_down(peer, &reason),
            Event::ConnectFailed { address, reason } => {
                self.notify_listeners(|l| l.connect_failed(address, &reason))
            }
            Event::Writable { peer } => {
                if let Some(peer) = self.peer(peer) {
                    peer.with(session::Session::writable);
                    peer.flush();
                }
                self.notify_listeners(|l| l.writable(peer));
            }
            Event::Tick { now } => self.on_tick(now),
        }
    }
}

impl fmt::Debug for Rpc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Rpc")
            .field("id", &self.fabric.id())
            .field("epoch", &self.epoch())
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
