//! Node failures, broken connections, lease loss and shutdown.

use super::cluster::{Cluster, ClusterOptions, eventually};
use crate::coherence::{Body, Epoch, Message, PageId};
use crate::pager::PagerError;
use crate::pager::file::segment;
use crate::pager::shard::DeferredActions;

#[test]
fn crash_loses_only_pages_without_another_copy() {
    let mut cluster = Cluster::new(&ClusterOptions { nodes: 3, ..ClusterOptions::default() });
    cluster.nodes[0].write(7, 0, b"kept").unwrap();
    cluster.nodes[2].write(7, 4096, b"lost").unwrap();
    assert_eq!(cluster.nodes[1].read(7, 0, 4).unwrap(), b"kept");
    cluster.kill(2);
    let a = &cluster.nodes[0];
    let b = &cluster.nodes[1];
    assert_eq!(b.read(7, 0, 4).unwrap(), b"kept");
    assert_eq!(a.read(7, 4096, 4), Err(PagerError::Lost));
    a.write(7, 4096, &[7; 4096]).unwrap();
    assert_eq!(b.read(7, 4096, 4).unwrap(), [7; 4]);
}

#[test]
fn broken_connection_advances_the_epoch_without_data_loss() {
    let cluster = Cluster::new(&ClusterOptions::default());
    let a = &cluster.nodes[0];
    let b = &cluster.nodes[1];
    a.open(7);
    b.open(7);
    for round in 0..5 {
        let before = cluster.departures();
        assert_eq!(a.increment(7, 0), 2 * round);
        a.break_lanes(b.id);
        assert_eq!(b.increment(7, 0), 2 * round + 1);
        eventually("the message loss is reported", || cluster.departures() > before);
    }
    assert_eq!(a.load(7, 0), 10);
}

#[test]
fn isolated_node_holds_requests_and_empties_its_page_cache() {
    let cluster = Cluster::new(&ClusterOptions::default());
    let a = &cluster.nodes[0];
    let b = &cluster.nodes[1];
    a.open(7);
    a.increment(7, 0);
    a.pager.lifecycle().isolate();
    eventually("the page cache is empty", || a.kernel.cached() == 0);
    let (sender, receiver) = crossbeam_channel::unbounded();
    a.pager.io().read(&a.file(7), 0, 8, move |result| sender.send(result).unwrap());
    assert_eq!(b.read(7, 0, 8).unwrap(), 1u64.to_le_bytes(), "peers are still answered");
    b.write(7, 0, &9u64.to_le_bytes()).unwrap();
    assert!(receiver.try_recv().is_err());
    a.pager.lifecycle().serve();
    assert_eq!(receiver.recv_timeout(super::kernel::TIMEOUT).unwrap().unwrap(), 9u64.to_le_bytes());
}

#[test]
fn ending_the_membership_fails_requests_and_keeps_only_the_frames_with_data() {
    let mut cluster = Cluster::new(&ClusterOptions { nodes: 3, ..ClusterOptions::default() });
    cluster.nodes[2].write(7, 0, b"alone").unwrap();
    let a = &cluster.nodes[0];
    let b = &cluster.nodes[1];
    a.open(8);
    a.increment(8, 0);
    // This read stays pending: the page's owner has stopped but has not been declared dead.
    cluster.nodes[2].rpc.stop();
    let (sender, receiver) = crossbeam_channel::unbounded();
    b.pager.io().read(&b.file(7), 0, 5, move |result| sender.send(result).unwrap());
    b.pager.lifecycle().end();
    assert_eq!(receiver.recv_timeout(super::kernel::TIMEOUT).unwrap(), Err(PagerError::MembershipEnded));
    b.pager.io().read(&b.file(7), 0, 5, |result| assert_eq!(result, Err(PagerError::MembershipEnded)));
    a.pager.lifecycle().end();
    a.pager.lifecycle().retire();
    assert_eq!(a.kernel.cached(), 0);
    assert!(a.file(8).memory().is_resident(0));
    b.pager.lifecycle().retire();
    assert!(!b.file(7).memory().is_resident(0));
    a.pager.lifecycle().discard_adopted();
    assert_eq!(a.pager.memory().status().segments_bytes, 0);
    cluster.nodes.clear();
}

/// A process can block a pager thread in the kernel forever while that thread holds a shard lock.
#[test]
fn stalled_shard_triggers_a_rejoin() {
    let isolation_timeout = std::time::Duration::from_secs(1);
    let cluster = Cluster::new(&ClusterOptions { nodes: 1, isolation_timeout, ..ClusterOptions::default() });
    let mut reasons = Vec::new();
    cluster.nodes[0].shards().inspect(17, |_| {
        eventually("the node rejoins", || {
            reasons.extend(cluster.take_rejoin_reasons());
            !reasons.is_empty()
        });
    });
    assert!(reasons[0].contains("blocked on a process"), "{reasons:?}");
}

#[test]
fn entering_a_shard_is_visible_to_the_watchdog() {
    let cluster = Cluster::new(&ClusterOptions { nodes: 1, ..ClusterOptions::default() });
    // This ends the ticks of the node's own watchdog, which would take the mark first.
    cluster.nodes[0].rpc.stop();
    let shards = cluster.nodes[0].shards();
    shards.take_entered(0);
    shards.with(0, &mut Default::default(), |_| assert!(shards.take_entered(0) && shards.is_locked(0)));
}

#[test]
fn late_message_for_a_truncated_file_is_no_violation_on_a_node_that_never_opened_it() {
    let cluster = Cluster::new(&ClusterOptions::default());
    let registrar = &cluster.nodes[0];
    let anchor = &cluster.nodes[1];
    let generations = 0..=0;
    registrar.pager.discard_generations(7, &[generations]);
    let page = PageId { segment: segment(7, 0), index: 0 };
    let ack = Message { epoch: Epoch(cluster.departures()), page, run: 1, body: Body::HomeBackupAck };
    let mut deferred = DeferredActions::default();
    registrar.shards().on_message(anchor.id, ack, &[], &mut deferred);
    assert!(deferred.disconnects.is_empty());
}
