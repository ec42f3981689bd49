//! The event handler of every test node. It logs events, runs an optional per-case callback, and can be
//! stalled to simulate a slow receiver.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use parking_lot::{Condvar, Mutex};
use scios::NodeId;
use scios::verbs::{ConnectError, DownReason, Event, Handler};

use super::signal::Signal;

/// An owned copy of an `Event`. Ticks are counted rather than logged.
#[derive(Clone, PartialEq, Eq)]
pub enum Recorded {
    Up { peer: NodeId, address: String },
    Down { peer: NodeId, reason: DownReason },
    ConnectFailed { address: String, reason: ConnectError },
    Message { peer: NodeId, bytes: Vec<u8> },
    Writable { peer: NodeId },
}

/// Summary of the events for one peer.
#[derive(Clone, Debug, Default)]
pub struct PeerStats {
    pub ups: usize,
    pub downs: usize,
    pub messages: usize,
    pub writables: usize,
    pub reason: Option<DownReason>,
}

pub type Callback = dyn Fn(&Event<'_>) + Send + Sync;

#[derive(Default)]
struct Inner {
    log: Vec<Recorded>,
    /// Per-peer summaries, so that wait conditions need not scan the log after each event.
    stats: BTreeMap<NodeId, PeerStats>,
    ticks: u64,
    /// Handler calls in progress per peer, used to detect concurrent delivery.
    busy: BTreeMap<NodeId, usize>,
    overlaps: Vec<NodeId>,
    callback: Option<Arc<Callback>>,
    stalled: bool,
}

pub struct Recorder {
    signal: Arc<Signal>,
    inner: Mutex<Inner>,
    resumed: Condvar,
}

impl Recorder {
    pub fn new(signal: Arc<Signal>) -> Self {
        Self { signal, inner: Mutex::default(), resumed: Condvar::new() }
    }

    pub fn log(&self) -> Vec<Recorded> {
        self.inner.lock().log.clone()
    }

    /// Runs `f` on the log without copying it.
    pub fn with<T>(&self, f: impl FnOnce(&[Recorded]) -> T) -> T {
        f(&self.inner.lock().log)
    }

    pub fn count(&self, predicate: impl Fn(&Recorded) -> bool) -> usize {
        self.with(|log| log.iter().filter(|recorded| predicate(recorded)).count())
    }

    pub fn peer_stats<T>(&self, peer: NodeId, f: impl FnOnce(&PeerStats) -> T) -> T {
        f(self.inner.lock().stats.entry(peer).or_default())
    }

    pub fn ticks(&self) -> u64 {
        self.inner.lock().ticks
    }

    pub fn set_callback(&self, callback: Option<Arc<Callback>>) {
        let old = std::mem::replace(&mut self.inner.lock().callback, callback);
        drop(old);
    }

    /// Makes the handler block on every event except ticks, until `resume`.
    pub fn stall(&self) {
        self.inner.lock().stalled = true;
    }

    pub fn resume(&self) {
        self.inner.lock().stalled = false;
        self.resumed.notify_all();
    }

    /// Checks the invariants of any event log: a peer's events are serialized and lie between `Up` and
    /// `Down`.
    pub fn check_invariants(&self) -> Result<(), String> {
        let inner = self.inner.lock();
        if let Some(peer) = inner.overlaps.first() {
            return Err(format!("events for {peer} were handled concurrently"));
        }
        let mut peers: BTreeMap<NodeId, bool> = BTreeMap::new();
        for recorded in &inner.log {
            let Some(peer) = recorded.peer() else { continue };
            let up = peers.entry(peer).or_default();
            match recorded {
                Recorded::Up { .. } if *up => return Err(format!("duplicate Up for {peer}")),
                Recorded::Up { .. } => *up = true,
                _ if !*up => return Err(format!("{recorded:?} while the peer is not up")),
                Recorded::Down { .. } => *up = false,
                _ => {}
            }
        }
        Ok(())
    }

    fn enter(&self, event: &Event<'_>) -> Option<Arc<Callback>> {
        let mut inner = self.inner.lock();
        let Some(recorded) = Recorded::from_event(event) else {
            inner.ticks += 1;
            return None;
        };
        while inner.stalled {
            self.resumed.wait(&mut inner);
        }
        if let Some(peer) = recorded.peer() {
            let handled = inner.busy.entry(peer).or_default();
            *handled += 1;
            if *handled > 1 {
                inner.overlaps.push(peer);
            }
            inner.stats.entry(peer).or_default().count(&recorded);
        }
        inner.log.push(recorded);
        inner.callback.clone()
    }
}

impl Handler for Recorder {
    fn on_event(&self, event: Event<'_>) {
        if let Some(callback) = self.enter(&event) {
            callback(&event);
        }
        if let Some(peer) = Recorded::from_event(&event).and_then(|recorded| recorded.peer())
            && let Some(handled) = self.inner.lock().busy.get_mut(&peer)
        {
            *handled -= 1;
        }
        self.signal.notify();
    }
}

impl PeerStats {
    fn count(&mut self, recorded: &Recorded) {
        match recorded {
            Recorded::Up { .. } => self.ups += 1,
            Recorded::Down { reason, .. } => {
                self.downs += 1;
                self.reason = Some(reason.clone());
            }
            Recorded::Message { .. } => self.messages += 1,
            Recorded::Writable { .. } => self.writables += 1,
            Recorded::ConnectFailed { .. } => {}
        }
    }
}

impl Recorded {
    fn from_event(event: &Event<'_>) -> Option<Self> {
        Some(match event {
            Event::Up { peer, address } => Self::Up { peer: *peer, address: (*address).into() },
            Event::Down { peer, reason } => Self::Down { peer: *peer, reason: reason.clone() },
            Event::ConnectFailed { address, reason } => {
                Self::ConnectFailed { address: (*address).into(), reason: reason.clone() }
            }
            Event::Message { peer, bytes } => Self::Message { peer: *peer, bytes: bytes.to_vec() },
            Event::Writable { peer } => Self::Writable { peer: *peer },
            Event::Tick { .. } => return None,
        })
    }

    pub fn peer(&self) -> Option<NodeId> {
        match self {
            Self::Up { peer, .. }
            | Self::Down { peer, .. }
            | Self::Message { peer, .. }
            | Self::Writable { peer } => Some(*peer),
            Self::ConnectFailed { .. } => None,
        }
    }
}

impl fmt::Debug for Recorded {
    /// Abbreviates message contents, because a failing case prints entire logs.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Up { peer, address } => write!(f, "Up({peer} at {address})"),
            Self::Down { peer, reason } => write!(f, "Down({peer}: {reason})"),
            Self::ConnectFailed { reason, .. } => write!(f, "ConnectFailed({reason})"),
            Self::Message { peer, bytes } => {
                let start = String::from_utf8_lossy(bytes.get(..bytes.len().min(16)).unwrap_or_default());
                write!(f, "Message({} bytes from {peer}: {start:?})", bytes.len())
            }
            Self::Writable { peer } => write!(f, "Writable({peer})"),
        }
    }
}

impl fmt::Debug for Recorder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let inner = self.inner.lock();
        let skipped = inner.log.len().saturating_sub(40);
        let tail: Vec<_> = inner.log.iter().skip(skipped).collect();
        write!(f, "{skipped} earlier events, then {tail:?}, {} ticks", inner.ticks)
    }
}
