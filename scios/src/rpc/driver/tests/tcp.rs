//! Tests of blocking calls over real TCP sockets.

use std::sync::Arc;
use std::time::Duration;

use super::nodes::{Add, Fetch, Page, Park, Recorder, Sum, slice};
use crate::NodeId;
use crate::rpc::{CallError, Listener, Rpc};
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
    let (rpc, recorder) = (Rpc::new(fabric), Arc::new(Recorder::default()));
    rpc.serve(400..=499, recorder.clone());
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

    assert_eq!(a.call_wait(peer, &Add(41), &[], LONG_TIMEOUT), Ok(Sum(42)));
    for bytes in [4096, 65_536, 700_000] {
        *recorder.page.lock() = Some(slice(bytes));
        let response = a.call_wait_with(peer, &Fetch(9), &[slice(bytes)], LONG_TIMEOUT, |response| {
            (response.message, response.body.to_vec())
        });
        assert!(response == Ok((Page(9), slice(bytes).to_vec())));
    }
    let short = Duration::from_millis(30);
    let late = a.call_wait(peer, &Park(0), &[], short);
    // `may_have_run` depends on scheduling, so it is not checked.
    assert!(matches!(late, Err(CallError::TimedOut { .. })), "{late:?}");
    a.stop();
    b.stop();
    assert_eq!(
        a.call_wait(peer, &Add(1), &[], LONG_TIMEOUT),
        Err(CallError::PeerLost { may_have_run: false })
    );
}
