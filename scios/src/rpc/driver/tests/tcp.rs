//! Tests of blocking calls over real TCP sockets.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use super::nodes::{Add, Fail, Fetch, Page, Park, Recorder, Sum, fetch_page, slice};
use crate::NodeId;
use crate::rpc::{CallError, Listener, RetryPolicy, Rpc};
use crate::verbs::FabricConfig;
use crate::verbs::tcp::TcpFabric;

const LONG_TIMEOUT: Duration = Duration::from_secs(30);

struct UpListener(crossbeam_channel::Sender<NodeId>);

impl Listener for UpListener {
    fn up(&self, peer: NodeId, _: &str) {
        // The test may already have dropped the receiver.
        let _ = self.0.send(peer);
    }
}

fn node(id: u64) -> (Arc<Rpc>, Arc<Recorder>) {
    let fabric = TcpFabric::new(FabricConfig::new(NodeId::new(id).unwrap())).unwrap();
    let rpc = Rpc::new(fabric);
    let recorder = Arc::new(Recorder::default());
    recorder.serve(&rpc);
    (rpc, recorder)
}

#[test]
fn calls_pages_and_deadlines_over_sockets() {
    let ((a, _), (b, recorder)) = (node(1), node(2));
    let (sender, ups) = crossbeam_channel::unbounded();
    a.listen(Arc::new(UpListener(sender)));
    b.start().unwrap();
    a.start().unwrap();
    a.fabric().connect(&b.fabric().address()).unwrap();
    let peer = ups.recv_timeout(LONG_TIMEOUT).unwrap();

    assert_eq!(a.call_wait(peer, &Add(41), LONG_TIMEOUT), Ok(Sum(42)));
    for bytes in [4096, 65_536, 700_000] {
        *recorder.page.lock() = Some(slice(bytes));
        assert!(fetch_page(&a, peer, Fetch(9), bytes) == (Page(9), slice(bytes).to_vec()));
    }
    let short = Duration::from_millis(30);
    let late = a.call_wait(peer, &Park(0), short);
    // `may_have_run` depends on scheduling, so it is not checked.
    assert!(matches!(late, Err(CallError::TimedOut { .. })), "{late:?}");
    a.stop();
    b.stop();
    assert_eq!(a.call_wait(peer, &Add(1), LONG_TIMEOUT), Err(CallError::PeerLost { may_have_run: false }));
}

/// Connects on demand, and repeats every call that `call_all` allows it to.
struct Dialing {
    rpc: Arc<Rpc>,
    addresses: BTreeMap<NodeId, String>,
    /// The failures of calls that reached their handler.
    failures: AtomicUsize,
}

impl RetryPolicy for Dialing {
    const DELAY: Duration = Duration::from_millis(5);

    fn should_retry(&self, peer: NodeId, error: &CallError) -> bool {
        if error.may_have_run() {
            self.failures.fetch_add(1, Ordering::Relaxed);
        } else if let Some(address) = self.addresses.get(&peer) {
            self.rpc.dial(address, drop);
        }
        true
    }

    fn is_awaited(&self, peer: NodeId) -> bool {
        self.addresses.contains_key(&peer)
    }
}

#[test]
fn call_all_retries_and_tells_replies_from_silence_and_departures() {
    let [a, b, c] = [1, 2, 3].map(|id| node(id).0);
    for rpc in [&a, &b, &c] {
        rpc.start().unwrap();
    }
    let addresses = BTreeMap::from([&b, &c].map(|rpc| (rpc.fabric().id(), rpc.fabric().address())));
    let policy = Dialing { rpc: Arc::clone(&a), addresses, failures: AtomicUsize::new(0) };
    let peers = [b.fabric().id(), c.fabric().id(), NodeId::new(99).unwrap()];
    let from_both = |reply| BTreeMap::from([(peers[0], reply), (peers[1], reply)]);

    // Nothing is connected yet, and the third peer is not awaited.
    assert_eq!(a.call_all(peers, &Add(1), LONG_TIMEOUT, &policy), from_both(Some(Sum(2))));
    assert_eq!(a.call_all(peers, &Fail(0), LONG_TIMEOUT, &policy), from_both(None));
    assert_eq!(policy.failures.load(Ordering::Relaxed), 0, "a request that has run must not be repeated");
    assert_eq!(a.call_all(peers, &Park(0), Duration::from_millis(30), &policy), from_both(None));
    for rpc in [a, b, c] {
        rpc.stop();
    }
}
