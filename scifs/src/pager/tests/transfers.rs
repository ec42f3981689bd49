//! Tests of grants that are written from frame to frame, and of everything that can interrupt one.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, unbounded};
use scios::limits::PAGE_BYTES;

use super::cluster::{Cluster, ClusterOptions, Node, eventually};
use super::kernel::TIMEOUT;
use super::nic::{Nics, Operation};
use super::oracle::CounterOracle;
use crate::coherence::PageId;
use crate::pager::PagerError;
use crate::pager::file::segment;

const INODE: u64 = 5;
const PAGES: usize = 64;
const BYTES: usize = PAGES * PAGE_BYTES;

/// Returns the file's contents after a number of rewrites. Each word also names its page.
fn contents(rewrites: u64) -> Vec<u8> {
    let page = |index: u64| (rewrites << 8 | index).to_le_bytes().repeat(PAGE_BYTES / 8);
    (0..PAGES as u64).map(page).collect::<Vec<_>>().concat()
}

/// Starts three nodes, of which the first has the file.
fn start() -> (Cluster, Arc<Nics>) {
    let nics = Arc::new(Nics::default());
    let options = ClusterOptions { nodes: 3, nics: Some(Arc::clone(&nics)), ..ClusterOptions::default() };
    let cluster = Cluster::new(&options);
    cluster.nodes[0].write(INODE, 0, &contents(0)).unwrap();
    (cluster, nics)
}

fn placed(node: &Node) -> u64 {
    node.shards().metrics().pages_placed.get()
}

/// A read of the whole file whose transfer has stopped halfway.
struct StalledRead(Receiver<Result<Vec<u8>, PagerError>>);

impl StalledRead {
    fn start(node: &Node, nics: &Nics, after: Operation) -> Self {
        nics.stall_after(after);
        let (sender, receiver) = unbounded();
        node.pager
            .io()
            .read(&node.file(INODE), 0, BYTES, move |result| sender.send(result).unwrap_or_default());
        eventually("the transfer has begun", || nics.is_stalled());
        Self(receiver)
    }

    fn result(self) -> Result<Vec<u8>, PagerError> {
        self.0.recv_timeout(TIMEOUT).expect("read timed out")
    }
}

/// Returns whether a supplier could write to the frame of the file's first page.
fn is_reachable(node: &Node, nics: &Nics) -> bool {
    let frame = node.file(INODE).memory().page(0).unwrap();
    nics.windows().iter().any(|window| window.base() == frame.base())
}

#[test]
fn a_long_run_is_written_to_its_frames_unless_either_side_refuses() {
    for refused in [None, Some(Operation::Open), Some(Operation::Write)] {
        let (cluster, nics) = start();
        nics.refuse(refused);
        assert!(cluster.nodes[1].read(INODE, 0, BYTES) == Ok(contents(0)));
        assert_eq!(placed(&cluster.nodes[1]), if refused.is_some() { 0 } else { PAGES as u64 });
        assert!(nics.windows().is_empty());
    }
}

#[test]
fn a_supplier_that_loses_its_copy_sends_it_before_the_frames_are_reused() {
    let (cluster, nics) = start();
    let [supplier, reader, writer] = &cluster.nodes[..] else { unreachable!() };
    // A writer that has a copy needs no data, so the supplier simply drops its own.
    writer.read(INODE, 0, BYTES).unwrap();
    let read = StalledRead::start(reader, &nics, Operation::Open);
    // The write waits for the reader's ack, and so for a grant whose key has not arrived.
    writer.write(INODE, 0, &contents(1)).unwrap();
    supplier.with_shard(supplier.file(INODE).page(0), |shard| shard.frames().trim_spare(0));
    nics.resume();
    assert!(read.result() == Ok(contents(0)));
    assert!(reader.read(INODE, 0, BYTES) == Ok(contents(1)));
    assert_eq!(nics.invalid_writes(), 0);
}

#[test]
fn a_new_epoch_takes_the_frames_from_a_member_without_refusing_its_write() {
    let (cluster, nics) = start();
    let reader = &cluster.nodes[1];
    let read = StalledRead::start(reader, &nics, Operation::Write);
    assert!(is_reachable(reader, &nics));
    cluster.begin_epoch();
    eventually("the frames are replaced", || {
        reader.with_shard(reader.file(INODE).page(0), |_| !is_reachable(reader, &nics))
    });
    assert!(!nics.windows().is_empty());
    nics.resume();
    assert!(read.result() == Ok(contents(0)));
    assert!(nics.windows().is_empty());
}

#[test]
fn an_expelled_supplier_loses_its_key_and_what_it_wrote_is_not_used() {
    let (mut cluster, nics) = start();
    let read = StalledRead::start(&cluster.nodes[1], &nics, Operation::Write);
    cluster.kill(0);
    assert!(read.result().is_err());
    assert!(nics.windows().is_empty());
}

#[test]
fn a_page_that_moves_to_the_memfd_during_its_transfer_gets_its_contents() {
    let (cluster, nics) = start();
    let reader = &cluster.nodes[1];
    let read = StalledRead::start(reader, &nics, Operation::Open);
    let file = reader.file(INODE);
    reader.with_shard(file.page(7), |_| file.frames().expose(file.page(7), 1, true));
    nics.resume();
    assert!(read.result() == Ok(contents(0)));
    assert_eq!(placed(reader), PAGES as u64);
}

#[test]
fn the_successor_of_a_truncated_page_is_out_of_reach() {
    let (cluster, nics) = start();
    let reader = &cluster.nodes[1];
    let _read = StalledRead::start(reader, &nics, Operation::Open);
    assert!(is_reachable(reader, &nics));
    // This page arrives before the layout that would free the frames.
    let successor = PageId { segment: segment(INODE, 1), index: 0 };
    reader.file(INODE).frames().put(successor, &[1; PAGE_BYTES]);
    assert!(!is_reachable(reader, &nics));
}

#[test]
fn long_reads_are_never_stale_while_writers_move_and_epochs_change() {
    let (cluster, nics) = start();
    let rewrites = CounterOracle::default();
    let read_oldest = |node: &Node| {
        let bytes = node.read(INODE, 0, BYTES).unwrap();
        let versions = (0..).zip(bytes.chunks(PAGE_BYTES)).map(|(index, page)| {
            assert!(page[0] == index && page[8..] == page[..PAGE_BYTES - 8], "page {index} is damaged");
            u64::from_le_bytes(*page.first_chunk().unwrap()) >> 8
        });
        versions.min().unwrap()
    };
    read_oldest(&cluster.nodes[1]);
    let deadline = Instant::now() + Duration::from_secs(8);
    std::thread::scope(|scope| {
        for node in &cluster.nodes {
            scope.spawn(|| {
                while Instant::now() < deadline {
                    rewrites.check_read("a long read", || read_oldest(node));
                }
            });
        }
        for (round, writer) in
            (1..).zip(cluster.nodes.iter().cycle()).take_while(|_| Instant::now() < deadline)
        {
            rewrites.increment(|| writer.write(INODE, 0, &contents(round)).unwrap());
            if round % 8 == 0 {
                cluster.begin_epoch();
            }
        }
    });
    eventually("all keys are revoked", || nics.windows().is_empty());
    assert!(placed(&cluster.nodes[1]) > 0);
    assert_eq!(nics.invalid_writes(), 0);
}
