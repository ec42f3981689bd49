//! Test fixture: a TCP fabric that records its events.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};

use crate::auth::Secret;
use crate::verbs::tcp::TcpFabric;
use crate::verbs::{ConnectError, DownReason, Event, Fabric, FabricConfig, Handler};
use crate::{Nanos, NodeId};

/// Timeout for every wait in these tests.
const TIMEOUT: Duration = Duration::from_secs(20);

/// An owned copy of an `Event`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Recorded {
    Up(NodeId),
    Down(NodeId, DownReason),
    ConnectFailed(ConnectError),
    Message(Vec<u8>),
    Writable,
}

#[derive(Debug, Default)]
pub(super) struct Recorder {
    events: Mutex<VecDeque<Recorded>>,
    /// The name of the thread that delivered the latest message.
    delivered_by: Mutex<String>,
    ticked: Mutex<Nanos>,
    tick: Condvar,
    more: Condvar,
}

impl Handler for Recorder {
    fn on_event(&self, event: Event<'_>) {
        let seen = match event {
            Event::Up { peer, .. } => Recorded::Up(peer),
            Event::Down { peer, reason } => Recorded::Down(peer, reason),
            Event::ConnectFailed { reason, .. } => Recorded::ConnectFailed(reason),
            Event::Message { bytes, .. } => {
                *self.delivered_by.lock() = std::thread::current().name().unwrap_or_default().into();
                Recorded::Message(bytes.to_vec())
            }
            Event::Writable { .. } => Recorded::Writable,
            Event::Tick { now } => {
                *self.ticked.lock() = now;
                self.tick.notify_all();
                return;
            }
        };
        self.events.lock().push_back(seen);
        self.more.notify_all();
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Mode {
    pub(super) secret: Option<&'static str>,
    pub(super) spin_us: u64,
}

impl Mode {
    pub(super) const PLAIN: Self = Self { secret: None, spin_us: 50 };
}

pub(super) struct Node {
    pub(super) fabric: Arc<dyn Fabric>,
    pub(super) lanes: Vec<Node>,
    recorder: Arc<Recorder>,
}

impl Node {
    pub(super) fn new(mode: Mode) -> Self {
        Self::with(|config| {
            config.secret = mode.secret.map(|secret| Secret::from_bytes(secret.as_bytes()));
            config.spin_us = mode.spin_us;
        })
    }

    pub(super) fn with(set: impl FnOnce(&mut FabricConfig)) -> Self {
        let mut config = FabricConfig::new(NodeId::random().unwrap());
        set(&mut config);
        Self::start(TcpFabric::new(config).unwrap())
    }

    fn start(fabric: Arc<dyn Fabric>) -> Self {
        let lanes = fabric.lanes().into_iter().map(Self::start).collect();
        let recorder = Arc::new(Recorder::default());
        fabric.start(Arc::clone(&recorder) as Arc<dyn Handler>).unwrap();
        Self { fabric, lanes, recorder }
    }

    pub(super) fn id(&self) -> NodeId {
        self.fabric.id()
    }

    /// Waits for the next event and panics on timeout.
    pub(super) fn next(&self) -> Recorded {
        let deadline = Instant::now() + TIMEOUT;
        let mut events = self.recorder.events.lock();
        loop {
            if let Some(event) = events.pop_front() {
                return event;
            }
            let waited = self.recorder.more.wait_until(&mut events, deadline);
            assert!(!waited.timed_out(), "no event within {TIMEOUT:?}");
        }
    }

    #[track_caller]
    pub(super) fn expect(&self, event: Recorded) {
        assert_eq!(self.next(), event);
    }

    /// Waits for a tick whose time satisfies `predicate`.
    pub(super) fn wait_ticks(&self, predicate: impl Fn(Nanos) -> bool) {
        let deadline = Instant::now() + TIMEOUT;
        let mut ticked = self.recorder.ticked.lock();
        while !predicate(*ticked) {
            let waited = self.recorder.tick.wait_until(&mut ticked, deadline);
            assert!(!waited.timed_out(), "no tick within {TIMEOUT:?}");
        }
    }

    /// Blocks the handler on its next event other than a tick, until the guard is dropped.
    pub(super) fn stall(&self) -> MutexGuard<'_, VecDeque<Recorded>> {
        self.recorder.events.lock()
    }

    pub(super) fn delivered_by(&self) -> String {
        self.recorder.delivered_by.lock().clone()
    }

    pub(super) fn has_no_events(&self) -> bool {
        self.recorder.events.lock().is_empty()
    }
}

impl Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Node({})", self.id())
    }
}

/// Creates two connected nodes.
pub(super) fn pair(mode: Mode) -> (Node, Node) {
    let a = Node::new(mode);
    let b = Node::new(mode);
    connect(&a, &b);
    (a, b)
}

pub(super) fn connect(a: &Node, b: &Node) {
    a.fabric.connect(&b.fabric.address()).unwrap();
    a.expect(Recorded::Up(b.id()));
    b.expect(Recorded::Up(a.id()));
}
