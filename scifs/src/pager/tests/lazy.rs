//! Lazy files: concurrent writers, releases, pins and membership changes.

use std::sync::Barrier;
use std::time::Duration;

use crossbeam_channel::{Receiver, unbounded};
use scios::limits::PAGE_BYTES;

use super::cluster::{Cluster, ClusterOptions, Node, eventually};
use super::kernel::TIMEOUT;
use crate::coherence::{Mode, PageState};
use crate::pager::limits::TWIN_IDLE_FLUSHES;
use crate::pager::{FaultRange, PagerError};

const LAZY: u64 = 7;
const STRICT: u64 = 8;

/// Creates a cluster in which every node has the lazy file open, and the first has written `pages` pages.
fn cluster(nodes: usize, pages: usize) -> Cluster {
    let cluster = Cluster::new(&ClusterOptions { nodes, ..ClusterOptions::default() });
    for node in &cluster.nodes {
        node.pager.set_lazy(&node.file(LAZY), true);
        node.open(LAZY);
        node.open(STRICT);
    }
    cluster.nodes[0].write(LAZY, 0, &vec![0; pages * PAGE_BYTES]).unwrap();
    cluster
}

fn begin_release(node: &Node) -> Receiver<Result<(), PagerError>> {
    let (sender, receiver) = unbounded();
    node.pager.release(move |result| sender.send(result).unwrap_or_default());
    receiver
}

fn release(node: &Node) {
    assert_eq!(begin_release(node).recv_timeout(TIMEOUT), Ok(Ok(())));
}

fn store(node: &Node, page: u32, at: usize, value: u8) {
    node.kernel.with(LAZY, page, |bytes| (bytes[at] = value, true)).unwrap();
}

fn load<const N: usize>(node: &Node, page: u32) -> [u8; N] {
    node.kernel.with(LAZY, page, |bytes| (*bytes.first_chunk().unwrap(), false)).unwrap()
}

/// Simulates a write fault on the fast path, without a store.
fn map_writable(node: &Node, page: u32) {
    let (sender, receiver) = unbounded();
    let range = FaultRange { page, pages_max: 1, shared_max: 1, has_stored: false };
    let done = move |granted: Result<crate::pager::MapGrant<'_>, _>| sender.send(granted.is_ok()).unwrap();
    node.pager.io().process_fault(&node.file(LAZY), range, Mode::Write, done);
    assert_eq!(receiver.recv_timeout(TIMEOUT), Ok(true));
}

fn state(node: &Node, page: u32) -> Option<PageState> {
    let page = node.file(LAZY).page(page);
    node.with_shard(page, |shard| shard.engine().unwrap().page(page).map(|view| view.state))
}

/// The page stays in the page cache while the file is closed, so the store causes no fault.
#[test]
fn release_covers_a_page_that_was_cached_before_the_file_was_opened_again() {
    let cluster = cluster(2, 1);
    let [reader, writer] = [0, 1].map(|index| &cluster.nodes[index]);
    assert_eq!(load(writer, 0), [0]);
    writer.file(LAZY).kernel().end_writing();
    release(writer);
    writer.open(LAZY);
    store(writer, 0, 0, 7);
    release(writer);
    assert_eq!(reader.read(LAZY, 0, 1).unwrap(), [7]);
}

/// The reader runs as soon as it has its mapping. If it could store, the twin would hide that from all diffs.
#[test]
fn read_fault_gets_no_write_access_from_a_write_fault_that_has_no_twin_yet() {
    let cluster = cluster(2, 1);
    let node = &cluster.nodes[1];
    let (sender, receiver) = unbounded();
    // The owner cannot answer while its shard is locked, so one grant serves both faults.
    cluster.nodes[0].with_shard(node.file(LAZY).page(0), |_| {
        for mode in [Mode::Read, Mode::Write] {
            let sender = sender.clone();
            let range = FaultRange { page: 0, pages_max: 1, shared_max: 1, has_stored: false };
            node.pager.io().process_fault(&node.file(LAZY), range, mode, move |granted| {
                sender.send(granted.unwrap().mode).unwrap();
            });
        }
    });
    assert_eq!([(); 2].map(|()| receiver.recv_timeout(TIMEOUT).unwrap()), [Mode::Read, Mode::Write]);
}

#[test]
fn three_nodes_write_adjacent_bytes_while_connections_break() {
    let cluster = cluster(3, 20);
    let barrier = Barrier::new(3);
    std::thread::scope(|threads| {
        for (number, node) in cluster.nodes.iter().enumerate() {
            let barrier = &barrier;
            let next = cluster.nodes[(number + 1) % 3].id;
            threads.spawn(move || {
                let mut seen = Vec::new();
                for round in 1..=60 {
                    for page in 0..20 {
                        store(node, page, (number + usize::from(round)) % 3, round);
                    }
                    let released = begin_release(node);
                    if usize::from(round) % 20 == 5 * number + 1 {
                        node.break_lanes(next);
                    }
                    let released = released.recv_timeout(TIMEOUT);
                    barrier.wait();
                    seen.push((round, released, (0..20).all(|page| load(node, page) == [round; 3])));
                    barrier.wait();
                }
                seen.retain(|(_, released, is_current)| *released != Ok(Ok(())) || !is_current);
                assert_eq!(seen, []);
            });
        }
    });
}

#[test]
fn a_release_waits_for_the_writeback_of_a_page_that_is_being_invalidated() {
    let cluster = cluster(2, 1);
    let a = &cluster.nodes[0];
    let b = &cluster.nodes[1];
    store(b, 0, 1, 2);
    store(a, 0, 0, 1);
    let blocked = b.kernel.block_invalidations();
    let page = b.file(LAZY).page(0);
    let first = begin_release(a);
    eventually("the update arrives", || {
        b.with_shard(page, |shard| shard.revocations().is_invalidating(page))
    });
    let second = begin_release(b);
    assert!(second.recv_timeout(Duration::from_millis(100)).is_err());
    drop(blocked);
    assert_eq!([first, second].map(|released| released.recv_timeout(TIMEOUT)), [Ok(Ok(())); 2]);
    assert_eq!(load(a, 0), [1, 2]);
}

#[test]
fn a_store_to_a_strict_page_is_a_release() {
    let cluster = cluster(2, 1);
    let a = &cluster.nodes[0];
    let b = &cluster.nodes[1];
    for round in 1..=50 {
        assert_eq!(load(b, 0), [round - 1]);
        store(a, 0, 0, round);
        a.increment(STRICT, 0);
        assert_eq!(b.load(STRICT, 0), u64::from(round));
    }
}

#[test]
fn increments_of_a_pinned_page_are_atomic() {
    let cluster = cluster(3, 1);
    std::thread::scope(|threads| {
        for node in &cluster.nodes[..2] {
            load::<1>(node, 0);
            node.pager.pin(&node.file(LAZY), 0..=0).unwrap();
            threads.spawn(|| {
                for _ in 0..2_000 {
                    node.increment(LAZY, 0);
                }
            });
        }
        for value in 0..=200 {
            store(&cluster.nodes[2], 0, 8, value);
            release(&cluster.nodes[2]);
        }
    });
    assert_eq!((cluster.nodes[2].load(LAZY, 0), load::<9>(&cluster.nodes[0], 0)[8]), (4_000, 200));
}

#[test]
fn a_sole_writer_becomes_the_owner_and_other_pages_stay_cached() {
    let cluster = cluster(2, 2);
    let a = &cluster.nodes[0];
    let b = &cluster.nodes[1];
    load::<1>(b, 0);
    store(b, 1, 0, 1);
    release(b);
    eventually("the writer owns the page", || state(b, 1) == Some(PageState::Exclusive));
    assert_eq!([state(a, 0), state(a, 1)], [Some(PageState::Shared), None]);

    let before = (b.pager.metrics().diffs_sent.get(), b.pager.counts().received);
    store(b, 1, 0, 2);
    release(b);
    load::<1>(b, 0);
    assert_eq!((b.pager.metrics().diffs_sent.get(), b.pager.counts().received), before);
    assert_eq!(load(a, 1), [2]);
}

/// This is what makes the cost of a release independent of the pages that are cached.
#[test]
fn pages_that_are_no_longer_written_leave_nothing_to_release() {
    let cluster = cluster(2, 8);
    let b = &cluster.nodes[1];
    for page in 0..8 {
        map_writable(b, page);
    }
    assert!(b.pager.metrics().twins.get() >= 8);
    for _ in 0..TWIN_IDLE_FLUSHES {
        release(b);
    }
    eventually("the twins are gone", || b.shards().releases().count() == 0);
    assert_eq!(state(b, 0), Some(PageState::Shared));
}

#[test]
fn a_leaving_node_flushes_its_writes() {
    for leaving in 0..2 {
        let mut cluster = cluster(3, 1);
        for node in &cluster.nodes {
            load::<1>(node, 0);
        }
        store(&cluster.nodes[leaving], 0, 0, 1);
        assert!(cluster.leave(leaving));
        for node in &cluster.nodes {
            assert_eq!(load(node, 0), [1]);
        }
    }
}

#[test]
fn a_release_waits_for_every_copy_and_ends_with_the_file() {
    let cluster = cluster(2, 1);
    let a = &cluster.nodes[0];
    let b = &cluster.nodes[1];
    load::<1>(b, 0);
    load::<1>(a, 0);
    let blocked = a.kernel.block_invalidations();
    store(b, 0, 0, 1);
    let released = begin_release(b);
    eventually("the diff is sent", || b.pager.metrics().diffs_sent.get() == 1);
    assert!(released.is_empty());
    b.pager.delete_file(LAZY);
    assert_eq!(released.recv_timeout(TIMEOUT), Ok(Ok(())));
    a.pager.delete_file(LAZY);
    drop(blocked);
}

#[test]
fn an_expelled_node_reports_the_writes_that_it_could_not_flush() {
    let cluster = cluster(2, 1);
    let a = &cluster.nodes[0];
    let b = &cluster.nodes[1];
    load::<1>(b, 0);
    load::<1>(a, 0);
    let blocked = a.kernel.block_invalidations();
    store(b, 0, 0, 1);
    let released = begin_release(b);
    assert_eq!(b.pager.lifecycle().abandon_lazy_writes(), [LAZY].into());
    assert_eq!(released.recv_timeout(TIMEOUT), Ok(Err(PagerError::MembershipEnded)));
    drop(blocked);
}
