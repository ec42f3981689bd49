//! State shared between the fabric's callers and its receive thread.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use rustc_hash::FxHashMap;

use super::link::Link;
use super::poll::Poller;
use super::stream::CloseCause;
use crate::NodeId;
use crate::auth::Local;
use crate::verbs::PollHookSlot;

/// Work queued for the receive thread.
#[derive(Debug)]
pub(super) enum Command {
    Connect {
        address: String,
        resolved: Vec<SocketAddr>,
    },
    Disconnect(NodeId),
    /// A reader thread is exiting and returns its connection to the receive thread.
    ReaderExited {
        token: u64,
        cause: CloseCause,
    },
}

#[derive(Debug)]
pub(super) struct Shared {
    pub(super) local: Arc<Local>,
    pub(super) spin_us: u64,
    pub(super) liveness_timeout_ms: u64,
    pub(super) poller: Poller,
    /// The peers that are up.
    pub(super) peers: ArcSwap<FxHashMap<NodeId, Arc<Link>>>,
    pub(super) commands: Mutex<Vec<Command>>,
    pub(super) hook: PollHookSlot,
    pub(super) stopping: AtomicBool,
}

impl Shared {
    pub(super) fn link(&self, peer: NodeId) -> Option<Arc<Link>> {
        self.peers.load().get(&peer).cloned()
    }

    pub(super) fn add_peer(&self, link: &Arc<Link>) {
        self.change(|peers| peers.insert(link.peer, Arc::clone(link)));
    }

    pub(super) fn remove_peer(&self, peer: NodeId) {
        self.change(|peers| peers.remove(&peer));
    }

    fn change(&self, change: impl Fn(&mut FxHashMap<NodeId, Arc<Link>>) -> Option<Arc<Link>>) {
        self.peers.rcu(|peers| {
            let mut peers = FxHashMap::clone(peers);
            change(&mut peers);
            peers
        });
    }

    /// Sends the deferred frames of all connections.
    pub(super) fn flush_deferred(&self) {
        for link in self.peers.load().values() {
            link.flush_deferred();
        }
    }

    pub(super) fn command(&self, command: Command) {
        self.commands.lock().push(command);
        self.poller.wake();
    }
}
