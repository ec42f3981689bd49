//! Test support for both protocols: an in-process network and wire format checks.

use std::collections::VecDeque;
use std::fmt::Display;
use std::sync::Arc;

use parking_lot::Mutex;
use rustix::io::Errno;
use scios::rpc::codec::decode;
use scios::rpc::{Message, Writer};

use super::{Engine, Envelope, Event, MessageBody, Protocol, Transport};
use crate::peers::{Epoch, Member, MemberNo, View};

/// The epoch of the messages in wire format tests.
const EPOCH: Epoch = Epoch(11);

/// Undelivered messages as (sender, receiver, message).
type Queue<M> = Arc<Mutex<VecDeque<(MemberNo, MemberNo, M)>>>;

/// Receives the result of a request.
pub(crate) type Slot<T> = Arc<Mutex<Option<Result<T, Errno>>>>;

/// Nodes connected by a single message queue that the test drains explicitly.
pub(crate) struct Network<N, M> {
    pub(crate) nodes: Vec<Arc<N>>,
    pub(crate) queue: Queue<M>,
    lease: Arc<Mutex<Lease>>,
    receive: fn(&N, MemberNo, M),
}

/// The lease, which all nodes have or lack together.
#[derive(Default)]
struct Lease {
    has_lapsed: bool,
    waiting: Vec<Box<dyn FnOnce() + Send>>,
}

struct Endpoint<M> {
    me: MemberNo,
    lease: Arc<Mutex<Lease>>,
    queue: Queue<M>,
}

impl<M: Clone + Send> Transport<M> for Endpoint<M> {
    fn send(&self, to: MemberNo, message: &M) {
        self.queue.lock().push_back((self.me, to, message.clone()));
    }

    fn report_violation(&self, peer: MemberNo, reason: &dyn Display) {
        panic!("{peer:?}: {reason}");
    }

    fn rejoin(&self) {
        panic!("views out of order");
    }

    fn has_lease(&self) -> bool {
        !self.lease.lock().has_lapsed
    }

    fn wait_for_lease(&self, done: Box<dyn FnOnce() + Send>) {
        self.lease.lock().waiting.push(done);
    }
}

impl<N, M: Clone + Send + 'static> Network<N, M> {
    pub(crate) fn new(
        count: u32,
        create: impl Fn(MemberNo, View, Arc<dyn Transport<M>>) -> Arc<N>,
        receive: fn(&N, MemberNo, M),
    ) -> Self {
        let queue = Queue::<M>::default();
        let lease = Arc::default();
        let endpoint = |me| Endpoint { me, lease: Arc::clone(&lease), queue: Arc::clone(&queue) };
        let node = |me| create(me, view(1, count), Arc::new(endpoint(me)));
        let network = Self { nodes: (0..count).map(MemberNo).map(node).collect(), queue, lease, receive };
        network.deliver();
        network
    }

    /// Adds a node with the next member number.
    pub(crate) fn add(&mut self, create: impl FnOnce(MemberNo, Arc<dyn Transport<M>>) -> Arc<N>) {
        let me = MemberNo(self.nodes.len() as u32);
        let endpoint = Endpoint { me, lease: Arc::clone(&self.lease), queue: Arc::clone(&self.queue) };
        self.nodes.push(create(me, Arc::new(endpoint)));
    }

    /// Sets the state of the lease, and ends the waits for it. Without a lease, they have timed out.
    pub(crate) fn set_lease(&self, is_valid: bool) {
        let lease = Lease { has_lapsed: !is_valid, waiting: Vec::new() };
        let previous = std::mem::replace(&mut *self.lease.lock(), lease);
        for done in previous.waiting {
            done();
        }
    }

    /// Delivers messages until the queue is empty.
    pub(crate) fn deliver(&self) {
        loop {
            let Some((from, to, message)) = self.queue.lock().pop_front() else { return };
            (self.receive)(&self.nodes[to.0 as usize], from, message);
        }
    }
}

/// Builds a view of the members `0..nodes`.
pub(crate) fn view(epoch: u64, nodes: u32) -> View {
    let members = (0..nodes).map(|no| Member::contributor(MemberNo(no), Epoch(0))).collect();
    View::new(Epoch(epoch), members)
}

/// Returns an empty slot and the callback that fills it.
pub(crate) fn completion<T: Send + 'static>() -> (Slot<T>, impl FnOnce(Result<T, Errno>) + Send + 'static) {
    let slot = Slot::default();
    (Arc::clone(&slot), move |result| assert!(slot.lock().replace(result).is_none()))
}

fn try_encode(body: impl MessageBody) -> Option<Vec<u8>> {
    let mut writer = Writer::new();
    Envelope { epoch: EPOCH, body }.encode(&mut writer);
    writer.finish().ok().map(<[u8]>::to_vec)
}

pub(crate) fn encode(body: impl MessageBody) -> Vec<u8> {
    try_encode(body).unwrap()
}

/// Returns whether the encoder or the decoder rejects `body`.
pub(crate) fn rejects<B: MessageBody>(body: B) -> bool {
    try_encode(body).is_none_or(|bytes| decode::<Envelope<B>>(&bytes).is_err())
}

/// Returns the FNV-1a hash of the encoded messages.
pub(crate) fn checksum(bodies: Vec<impl MessageBody>) -> u64 {
    let bytes = bodies.into_iter().flat_map(encode);
    bytes.fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3))
}

pub(crate) fn assert_round_trips(bodies: Vec<impl MessageBody>) {
    for body in bodies {
        assert_eq!(decode(&encode(body.clone())), Ok(Envelope { epoch: EPOCH, body }));
    }
}

/// Checks that truncated messages are rejected, and that bit flips panic neither the decoder nor the engine.
pub(crate) fn assert_survives_corruption<P: Protocol>(nodes: u32, bodies: Vec<P::Body>) {
    let (mut engine, _) = Engine::<P>::new(MemberNo(0), view(EPOCH.0, nodes));
    for valid in bodies.into_iter().map(encode) {
        for at in 0..valid.len() {
            assert!(decode::<Envelope<P::Body>>(&valid[..at]).is_err());
            let flips = [1, 0x40, 0x80, 0xff].map(|mask| vec![valid[at] ^ mask]);
            // A flipped bit cannot make a varint large, so also splice in `u32::MAX` and `u64::MAX`.
            let maxima = [[&[0xff; 4][..], &[0x0f]].concat(), [&[0xff; 9][..], &[0x01]].concat()];
            for replacement in flips.iter().chain(&maxima) {
                if let Ok(message) = decode(&[&valid[..at], replacement, &valid[at + 1..]].concat()) {
                    engine.handle(Event::Message { from: MemberNo(1), message });
                }
            }
        }
    }
}
