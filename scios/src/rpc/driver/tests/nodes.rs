//! Test fixture: two connected nodes with a service that records events.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::memory::{Region, RegionSlice};
use crate::metrics::Registry;
use crate::rpc::codec::{DecodeError, Message, Reader, Request, Writer};
use crate::rpc::error::CallError;
use crate::rpc::frame::ErrorCode;
use crate::rpc::{CallId, Listener, Responder, Rpc};
use crate::verbs::sim::{SimConfig, SimNet};
use crate::verbs::{DownReason, Fabric, FabricConfig};
use crate::{Epoch, NodeId};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Sum(pub u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Page(pub u64);

macro_rules! request {
    ($name:ident, $kind:literal, epoch_bound: $epoch_bound:literal, body: $body:literal,
     reply: $reply:ident, idempotent: $idempotent:literal) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
        pub(super) struct $name(pub u64);
        impl Request for $name {
            const KIND: u16 = $kind;
            const IDEMPOTENT: bool = $idempotent;
            const EPOCH_BOUND: bool = $epoch_bound;
            const BODY_BYTES_MAX: usize = $body;
            type Reply = $reply;
        }
    };
}

macro_rules! message {
    ($name:ident, $kind:literal, epoch_bound: $epoch_bound:literal, body: $body:literal) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(super) struct $name(pub u64);
        impl Message for $name {
            const KIND: u16 = $kind;
            const EPOCH_BOUND: bool = $epoch_bound;
            const BODY_BYTES_MAX: usize = $body;
            fn encode(&self, to: &mut Writer) {
                to.u64(self.0);
            }
            fn decode(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
                from.u64().map(Self)
            }
        }
    };
}

request!(Add, 402, epoch_bound: false, body: 0, reply: Sum, idempotent: false);
request!(Fetch, 403, epoch_bound: true, body: 1_048_576, reply: Page, idempotent: true);
request!(Park, 404, epoch_bound: false, body: 0, reply: Sum, idempotent: true);
request!(ParkOnce, 405, epoch_bound: false, body: 0, reply: Sum, idempotent: false);
request!(Drop, 406, epoch_bound: false, body: 0, reply: Sum, idempotent: false);
request!(Fail, 407, epoch_bound: false, body: 0, reply: Sum, idempotent: false);
request!(Unregistered, 900, epoch_bound: false, body: 0, reply: Sum, idempotent: false);
// Has the kind of `Fetch`, but tries to bypass its epoch check.
request!(UnboundFetch, 403, epoch_bound: false, body: 0, reply: Page, idempotent: true);
message!(Notice, 410, epoch_bound: false, body: 66_000);
message!(BoundNotice, 411, epoch_bound: true, body: 0);

pub(super) const TIMEOUT: Duration = Duration::from_millis(500);

pub(super) struct Node {
    pub id: NodeId,
    pub fabric: Arc<dyn Fabric>,
    pub rpc: Arc<Rpc>,
    pub recorder: Arc<Recorder>,
}

/// A service and listener that logs events as strings.
#[derive(Default)]
pub(super) struct Recorder {
    pub lines: Mutex<Vec<String>>,
    pub parked: Mutex<Vec<Responder<Park>>>,
    pub parked_once: Mutex<Vec<Responder<ParkOnce>>>,
    pub page: Mutex<Option<RegionSlice>>,
}

impl Recorder {
    pub(super) fn serve(self: &Arc<Self>, rpc: &Rpc) {
        rpc.serve(self, |_, Add(number), responder| responder.reply(&Sum(number + 1)));
        rpc.serve_with_body(self, |this, Fetch(number), body, responder| {
            this.record(format!("fetch with {} bytes", body.len()));
            let page = this.page.lock().clone();
            responder.reply_with_body(&Page(number), page.as_slice());
        });
        rpc.serve(self, |_, _: Drop, responder| drop(responder));
        rpc.serve(self, |_, _: Fail, responder| responder.fail("no such thing"));
        rpc.serve(self, |this, _: Park, responder| {
            this.record("parked 404".into());
            this.parked.lock().push(responder);
        });
        rpc.serve(self, |this, _: ParkOnce, responder| {
            this.record("parked 405".into());
            this.parked_once.lock().push(responder);
        });
        rpc.receive(self, |this, _, Notice(number), body| {
            this.record(format!("notice {number} with {} bytes", body.len()));
        });
        rpc.receive(self, |this, _, BoundNotice(number), _| {
            this.record(format!("epoch-bound notice {number}"))
        });
    }

    /// Returns whether the caller of a `ParkOnce` has stopped waiting.
    pub(super) fn has_abandoned_request(&self) -> bool {
        self.parked_once.lock().iter().any(|responder| !responder.is_pending())
    }

    fn record(&self, line: String) {
        self.lines.lock().push(line);
    }

    pub(super) fn has(&self, line: &str) -> bool {
        self.lines.lock().iter().any(|l| l == line)
    }

    pub(super) fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.lines.lock())
    }
}

impl Listener for Recorder {
    fn up(&self, peer: NodeId, _: &str) {
        self.record(format!("up {}", peer.get()));
    }

    fn down(&self, peer: NodeId, reason: &DownReason) {
        self.record(format!("down {}: {reason}", peer.get()));
    }

    fn one_way_refused(&self, _: NodeId, kind: u16, peer_epoch: Epoch, code: ErrorCode) {
        self.record(format!("{kind} refused: {code:?} at {peer_epoch}"));
    }
}

/// Two connected nodes on the simulated fabric.
pub(super) struct Nodes {
    pub net: SimNet,
    /// The metrics of node `a`.
    pub registry: Arc<Registry>,
    pub a: Node,
    pub b: Node,
}

impl Nodes {
    pub(super) fn new() -> Self {
        let net = SimNet::new(1, SimConfig::default());
        let registry = Registry::new();
        let a = node(&net, 1, &registry);
        let b = node(&net, 2, &Registry::new());
        let nodes = Self { net, registry, a, b };
        nodes.connect();
        nodes
    }

    pub(super) fn connect(&self) {
        self.a.fabric.connect(&self.b.fabric.address()).unwrap();
        self.run_until(|n| n.a.recorder.has("up 2") && n.b.recorder.has("up 1"));
        self.a.recorder.take();
        self.b.recorder.take();
    }

    pub(super) fn run_until(&self, done: impl Fn(&Self) -> bool) {
        let deadline = self.net.now() + Duration::from_secs(60);
        assert!(self.net.run_until(deadline, |_| done(self)), "timed out waiting for the condition");
    }

    /// Starts a call from `a` to `b` and returns the slot that receives its result.
    pub(super) fn call<R: Request>(&self, request: R, deadline: Duration) -> (CallId, ResultSlot<R::Reply>) {
        let outcome: ResultSlot<R::Reply> = Arc::default();
        let slot = Arc::clone(&outcome);
        let id = self.a.rpc.call(self.b.id, &request, deadline, move |result| {
            let before = slot.lock().replace(result);
            assert!(before.is_none(), "call completed twice");
        });
        (id, outcome)
    }

    /// Runs the simulation until the call completes.
    pub(super) fn outcome<M>(&self, outcome: &ResultSlot<M>) -> Result<M, CallError> {
        self.run_until(|_| outcome.lock().is_some());
        outcome.lock().take().unwrap()
    }
}

impl std::ops::Drop for Nodes {
    fn drop(&mut self) {
        self.a.rpc.stop();
        self.b.rpc.stop();
    }
}

pub(super) type ResultSlot<M> = Arc<Mutex<Option<Result<M, CallError>>>>;

fn node(net: &SimNet, id: u64, registry: &Registry) -> Node {
    let id = NodeId::new(id).unwrap();
    let fabric: Arc<dyn Fabric> = net.add_node(FabricConfig::new(id));
    let rpc = Rpc::with_metrics(Arc::clone(&fabric), registry);
    let recorder = Arc::new(Recorder::default());
    recorder.serve(&rpc);
    rpc.listen(recorder.clone());
    rpc.start().unwrap();
    Node { id, fabric, rpc, recorder }
}

/// Sends a `Fetch` with a body, and blocks for the reply and its body.
pub(super) fn fetch_page(rpc: &Rpc, peer: NodeId, request: Fetch, bytes: usize) -> (Page, Vec<u8>) {
    let (sender, receiver) = crossbeam_channel::bounded(1);
    rpc.call_with_body(peer, &request, &[slice(bytes)], Duration::from_secs(60), move |response| {
        sender.send(response.map(|response| (response.message, response.body.to_vec()))).unwrap();
    });
    receiver.recv().unwrap().unwrap()
}

/// Allocates a region filled with a test pattern.
pub(super) fn slice(bytes: usize) -> RegionSlice {
    let slice = Region::new("test", bytes as u64).unwrap().whole();
    let pattern: Vec<u8> = (0..bytes).map(|at| (at % 251) as u8).collect();
    slice.write_from(&pattern).unwrap();
    slice
}
