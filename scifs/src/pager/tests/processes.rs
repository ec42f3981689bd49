//! Faults and revocations on the fast path.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use crossbeam_channel::unbounded;
use parking_lot::{Condvar, Mutex};
use scios::Nanos;
use scios::limits::PAGE_BYTES;

use super::cluster::{Cluster, ClusterOptions, Node, eventually};
use super::kernel::TIMEOUT;
use crate::coherence::{Input, MapperId, Mode, PageState};
use crate::namespace::{Layout, Piece};
use crate::pager::file::{Run, segments};
use crate::pager::shard::{ShardContext, UnmapTo, shard_of};
use crate::pager::{FaultRange, PagerError, ProcessMappings};

/// Fake process mappings whose write protection can be blocked.
#[derive(Default)]
struct BlockingMappings {
    mapped: Mutex<HashSet<(u64, u32)>>,
    blocked: Mutex<bool>,
    changed: Condvar,
    /// Set once a revocation has started.
    revoking: AtomicBool,
}

impl BlockingMappings {
    fn set_blocked(&self, blocked: bool) {
        *self.blocked.lock() = blocked;
        self.changed.notify_all();
    }

    fn map(&self, node: &Node, inode: u64) -> Result<Mode, PagerError> {
        let mode = store(node, inode, 0);
        self.mapped.lock().insert((inode, 0));
        mode
    }
}

/// Simulates a write fault.
fn store(node: &Node, inode: u64, page: u32) -> Result<Mode, PagerError> {
    let (sender, receiver) = unbounded();
    let range = FaultRange { page, pages_max: 1, shared_max: 1, has_stored: false };
    node.pager.io().process_fault(&node.file(inode), range, Mode::Write, move |granted| {
        sender.send(granted.map(|granted| granted.mode)).unwrap();
    });
    receiver.recv_timeout(TIMEOUT).expect("fault timed out")
}

impl ProcessMappings for BlockingMappings {
    fn write_protect(&self, _: u64, _: u32, _: u32) -> bool {
        self.revoking.store(true, Ordering::SeqCst);
        let mut blocked = self.blocked.lock();
        while *blocked {
            self.changed.wait(&mut blocked);
        }
        true
    }

    fn kill_mappers(&self, _: u64, _: u32) -> bool {
        true
    }

    fn may_be_mapped(&self, inode: u64, page: u32) -> bool {
        self.mapped.lock().contains(&(inode, page))
    }

    fn on_unmapped(&self, inode: u64, page: u32) {
        self.mapped.lock().remove(&(inode, page));
    }
}

/// If two threads revoked the same page, the first to finish would let processes map it again. The second
/// would then report it as unmapped, and later stores would be lost.
#[test]
fn only_one_thread_revokes_a_page_at_a_time() {
    let processes = Arc::new(BlockingMappings::default());
    let cluster = Cluster::new(&ClusterOptions {
        nodes: 1,
        processes: Arc::clone(&processes) as _,
        ..ClusterOptions::default()
    });
    let node = &cluster.nodes[0];
    assert_eq!(processes.map(node, 7), Ok(Mode::Write));
    processes.set_blocked(true);
    let scans = AtomicUsize::new(0);
    std::thread::scope(|threads| {
        threads.spawn(|| node.load(7, 0));
        eventually("the first revocation starts", || processes.revoking.load(Ordering::SeqCst));
        let second = threads.spawn(|| {
            node.pager.dispatcher().revoke_matching(segments(7), |mapper, _| {
                scans.fetch_add(1, Ordering::SeqCst);
                mapper == MapperId::VM
            });
        });
        eventually("the second thread rescans", || scans.load(Ordering::SeqCst) > 1 || second.is_finished());
        if second.is_finished() {
            processes.map(node, 7).unwrap();
        }
        processes.set_blocked(false);
    });
    if !processes.may_be_mapped(7, 0) {
        processes.map(node, 7).unwrap();
    }
    let page = node.file(7).page(0);
    let mode = node.with_shard(page, |shard| shard.pages().process_mode(page));
    assert_eq!(mode, Some(Mode::Write), "the engine must know about the writable mapping");
}

/// Lets node 1 write to a page that processes on node 0 map. `start_access` runs during the revocation, and a
/// turn is extended, so that a single step of the engine serves that access and then sends the page.
fn access_departing_page(start_access: impl FnOnce(&Node)) -> Cluster {
    let processes = Arc::new(BlockingMappings::default());
    let cluster = Cluster::new(&ClusterOptions {
        hold_min: Duration::ZERO,
        processes: Arc::clone(&processes) as _,
        ..ClusterOptions::default()
    });
    let owner = &cluster.nodes[0];
    owner.write(7, 0, b"old").unwrap();
    processes.map(owner, 7).unwrap();
    let page = owner.file(7).page(0);
    assert!(owner.with_shard(page, |shard| shard.revocations().claim(page, MapperId::VM)));
    std::thread::scope(|threads| {
        threads.spawn(|| cluster.nodes[1].write(7, 3, b"!").unwrap());
        eventually("the request waits for the revocation", || {
            owner.with_shard(page, |shard| shard.engine().unwrap().page(page).unwrap().busy)
        });
        start_access(owner);
        owner.pager.dispatcher().with_shard(shard_of(page), |shard| {
            shard.input(Input::Hold { page, until: Nanos::monotonic() + TIMEOUT });
            assert_eq!(shard.frames().unmap(Run::single(page), UnmapTo::Pool), []);
            shard.process_requests().finish_unmap(Run::single(page), None);
        });
    });
    cluster
}

#[test]
fn read_in_the_step_that_sends_an_unmapped_page_finds_its_contents() {
    let (sender, receiver) = unbounded();
    let _cluster = access_departing_page(|node| {
        node.pager.io().read(&node.file(7), 0, 4, move |data| sender.send(data).unwrap());
    });
    assert_eq!(receiver.recv_timeout(TIMEOUT).unwrap().unwrap(), b"old\0");
}

#[test]
fn write_in_the_step_that_sends_an_unmapped_page_reaches_the_next_owner() {
    let cluster = access_departing_page(|node| {
        node.pager.io().write(&node.file(7), 0, b"new".to_vec(), Result::unwrap);
    });
    assert_eq!(cluster.nodes[1].read(7, 0, 4).unwrap(), b"new!");
}

/// Without readahead, each write fault would cost a round trip.
#[test]
fn sequential_stores_upgrade_shared_pages_in_advance() {
    let cluster = Cluster::new(&ClusterOptions::default());
    let a = &cluster.nodes[0];
    let b = &cluster.nodes[1];
    let data = vec![1; 64 * PAGE_BYTES];
    a.write(7, 0, &data).unwrap();
    assert_eq!(b.read(7, 0, data.len()).unwrap(), data);
    b.file(7).cached_size().update(1, data.len() as u64);
    assert!((0..8).all(|page| store(b, 7, page) == Ok(Mode::Write)));
    let later = b.file(7).page(12);
    let state = |shard: &mut ShardContext<'_>| shard.engine().unwrap().page(later).map(|page| page.state);
    eventually("a later page is exclusive", || b.with_shard(later, state) == Some(PageState::Exclusive));
    assert_eq!(a.read(7, 12 * PAGE_BYTES as u64, 1).unwrap(), [1]);
}

#[test]
fn fault_around_skips_pages_that_are_not_held() {
    let cluster = Cluster::new(&ClusterOptions { nodes: 1, ..ClusterOptions::default() });
    let node = &cluster.nodes[0];
    let (sender, receiver) = unbounded();
    // On the second fault, the node holds the first page but not the next.
    for _ in 0..2 {
        let sender = sender.clone();
        let range = FaultRange { page: 0, pages_max: 8, shared_max: 8, has_stored: false };
        node.pager.io().process_fault(&node.file(7), range, Mode::Read, move |granted| {
            sender.send(granted.map(|granted| granted.pages)).unwrap();
        });
        assert_eq!(receiver.recv_timeout(TIMEOUT), Ok(Ok(1)));
    }
    let next = node.file(7).page(1);
    assert_eq!(node.with_shard(next, |shard| shard.pages().process_mode(next)), None);
}

#[test]
fn fault_around_at_the_end_of_a_hole_preserves_the_next_page() {
    let cluster = Cluster::new(&ClusterOptions { nodes: 1, ..ClusterOptions::default() });
    let node = &cluster.nodes[0];
    let next = 4 * PAGE_BYTES as u64;
    node.write(7, next, b"kept").unwrap();
    let hole = Layout::new(&[Piece { first_page: 0, generation: 1 }, Piece { first_page: 4, generation: 0 }]);
    node.pager.apply_layout(&node.file(7), &hole, 1, 2 * next);
    let (sender, receiver) = unbounded();
    let range = FaultRange { page: 3, pages_max: 8, shared_max: 8, has_stored: false };
    node.pager.io().process_fault(&node.file(7), range, Mode::Write, move |granted| {
        sender.send(granted.map(|granted| granted.pages)).unwrap();
    });
    assert_eq!(receiver.recv_timeout(TIMEOUT), Ok(Ok(1)));
    assert_eq!(node.read(7, next, 4).unwrap(), b"kept");
}
