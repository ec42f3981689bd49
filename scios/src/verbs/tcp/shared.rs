//! State shared between the fabric's callers and its receive thread.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use rustc_hash::FxHashMap;

use super::activity::Activity;
use super::link::Link;
use super::poll::Poller;
use super::stalls::Stalls;
use super::stream::CloseCause;
use crate::auth::Local;
use crate::verbs::{Guests, Handler, PollHookSlot};
use crate::{Lane, NodeId};

/// Identifies an established connection. There is at most one for each route.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Route {
    pub(super) peer: NodeId,
    pub(super) lane: Lane,
}

/// What a `connect` asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Target {
    pub(super) address: String,
    pub(super) lane: Lane,
}

pub(super) type Handlers = BTreeMap<Lane, Arc<dyn Handler>>;

/// The handlers of the lanes that have been started, until the receive thread takes them.
#[derive(Default)]
pub(super) struct LaneHandlers(Mutex<Handlers>);

impl LaneHandlers {
    pub(super) fn insert(&self, lane: Lane, handler: Arc<dyn Handler>) {
        self.0.lock().insert(lane, handler);
    }

    pub(super) fn take(&self) -> Handlers {
        std::mem::take(&mut *self.0.lock())
    }
}

impl fmt::Debug for LaneHandlers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LaneHandlers").finish_non_exhaustive()
    }
}

/// Work queued for the receive thread.
#[derive(Debug)]
pub(super) enum Command {
    Connect {
        target: Target,
        resolved: Vec<SocketAddr>,
    },
    Disconnect(Route),
    /// A reader thread is exiting and returns its connection to the receive thread.
    ReaderExited {
        token: u64,
        /// `None` if the connection stays open.
        cause: Option<CloseCause>,
    },
}

#[derive(Debug)]
pub(super) struct Shared {
    pub(super) local: Arc<Local>,
    pub(super) activity: Activity,
    pub(super) spin_us: u64,
    pub(super) liveness_timeout_ms: u64,
    pub(super) lanes: u8,
    pub(super) poller: Poller,
    pub(super) lane_handlers: LaneHandlers,
    /// The connections that are up.
    pub(super) peers: ArcSwap<FxHashMap<Route, Arc<Link>>>,
    pub(super) commands: Mutex<Vec<Command>>,
    pub(super) stalls: Mutex<Stalls>,
    pub(super) hook: PollHookSlot,
    pub(super) guests: Option<Arc<dyn Guests>>,
    pub(super) stopping: AtomicBool,
}

impl Shared {
    pub(super) fn link(&self, route: Route) -> Option<Arc<Link>> {
        self.peers.load().get(&route).cloned()
    }

    pub(super) fn add_peer(&self, link: &Arc<Link>) {
        self.change(|peers| peers.insert(link.route(), Arc::clone(link)));
    }

    pub(super) fn remove_peer(&self, route: Route) {
        self.change(|peers| peers.remove(&route));
    }

    fn change(&self, change: impl Fn(&mut FxHashMap<Route, Arc<Link>>) -> Option<Arc<Link>>) {
        self.activity.on_change();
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
