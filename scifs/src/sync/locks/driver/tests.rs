//! Tests of the lock API on several in-process nodes.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;
use crate::sync::common::testing::{Network, Slot, completion, view};
use crate::sync::locks::LEAVE_LOCK_ID;

type Cluster = Network<Locks, Message>;

impl Cluster {
    fn start(nodes: u32) -> Self {
        Self::new(nodes, Locks::new, Locks::on_message)
    }

    fn set(&self, node: usize, unique: u64, request: LockRequest) -> Slot<()> {
        let (result, done) = completion();
        self.nodes[node].set(5, request, unique, done);
        result
    }
}

fn flock(owner: u64, kind: Option<Kind>, wait: bool) -> LockRequest {
    LockRequest { space: LockSpace::Flock, owner, pid: 1, start: 0, end: u64::MAX, kind, wait, handle: owner }
}

fn posix(owner: u64, start: u64, kind: Option<Kind>) -> LockRequest {
    LockRequest { space: LockSpace::Posix, owner, pid: 1, start, end: start, kind, wait: true, handle: owner }
}

#[test]
fn relocking_is_local_and_a_handoff_takes_one_message() {
    let cluster = Cluster::start(3);
    for node in 0..3 {
        let first = cluster.set(node, 1, flock(1, Some(Kind::Write), true));
        cluster.deliver();
        assert_eq!(*first.lock(), Some(Ok(())));
        for _ in 0..10 {
            cluster.set(node, 2, flock(1, None, false));
            let again = cluster.set(node, 3, flock(1, Some(Kind::Write), true));
            assert_eq!((*again.lock(), cluster.queue.lock().len()), (Some(Ok(())), 0));
        }
        let next = (node + 1) % 3;
        let waiting = cluster.set(next, 4, flock(1, Some(Kind::Write), true));
        cluster.deliver();
        assert_eq!(*waiting.lock(), None);
        cluster.set(node, 5, flock(1, None, false));
        let (from, to, message) = cluster.queue.lock().pop_front().unwrap();
        cluster.nodes[to.0 as usize].on_message(from, message);
        assert_eq!(*waiting.lock(), Some(Ok(())), "the first message is the grant");
        cluster.deliver();
        cluster.set(next, 6, flock(1, None, false));
        cluster.deliver();
    }
}

#[test]
fn blocked_requests_fail_on_interrupt_and_on_shutdown() {
    let cluster = Cluster::start(2);
    cluster.set(0, 1, flock(1, Some(Kind::Write), true));
    cluster.deliver();
    let waiting = cluster.set(1, 7, flock(2, Some(Kind::Read), true));
    cluster.deliver();
    assert!(!cluster.nodes[1].interrupt(8) && cluster.nodes[1].interrupt(7));
    cluster.deliver();
    assert_eq!(*waiting.lock(), Some(Err(Errno::INTR)));
    assert!(!cluster.nodes[1].interrupt(7));
    let waiting = cluster.set(1, 9, flock(2, Some(Kind::Read), true));
    let tried = cluster.set(1, 10, flock(3, Some(Kind::Read), false));
    cluster.deliver();
    assert_eq!((*waiting.lock(), *tried.lock()), (None, Some(Err(Errno::AGAIN))));
    cluster.nodes[1].shutdown();
    assert_eq!(*waiting.lock(), Some(Err(Errno::IO)));
    assert_eq!(*cluster.set(1, 11, flock(3, None, false)).lock(), Some(Err(Errno::IO)));
}

#[test]
fn request_closing_a_cycle_gets_edeadlk_and_close_unblocks_the_rest() {
    let cluster = Cluster::start(3);
    for node in 0..3 {
        cluster.set(node, 1, posix(1, node as u64, Some(Kind::Write)));
        cluster.deliver();
    }
    let waits: Vec<_> = (0..3)
        .map(|node| {
            let wait = cluster.set(node, 2, posix(1, (node as u64 + 1) % 3, Some(Kind::Read)));
            cluster.deliver();
            wait
        })
        .collect();
    let results: Vec<_> = waits.iter().map(|wait| *wait.lock()).collect();
    assert_eq!(results, [None, None, Some(Err(Errno::DEADLK))]);
    let closed = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&closed);
    cluster.nodes[2].release_owner(5, LockSpace::Posix, 1, move || {
        counter.fetch_add(1, Ordering::Relaxed);
    });
    cluster.deliver();
    assert_eq!((closed.load(Ordering::Relaxed), *waits[1].lock(), *waits[0].lock()), (1, Some(Ok(())), None));
    cluster.nodes[1].release_handle(5, 1);
    cluster.deliver();
    assert_eq!(*waits[0].lock(), Some(Ok(())));
}

/// The kernel derives an OFD lock's owner ID from the address of its `struct file`, so the ID can be reused
/// before the daemon has processed the old file's `RELEASE`.
#[test]
fn release_does_not_drop_locks_of_a_reused_owner_id() {
    const OWNER: u64 = 1;
    const REUSED_OWNER: u64 = 2;
    let cluster = Cluster::start(1);
    let via_handle = |owner, start, handle| LockRequest { handle, ..posix(owner, start, Some(Kind::Write)) };
    assert_eq!(*cluster.set(0, 1, via_handle(OWNER, 0, 100)).lock(), Some(Ok(())));
    assert_eq!(*cluster.set(0, 2, via_handle(REUSED_OWNER, 1, 100)).lock(), Some(Ok(())));
    let node = Arc::clone(&cluster.nodes[0]);
    let second = via_handle(REUSED_OWNER, 1, 200);
    cluster.nodes[0].set(5, via_handle(3, 0, 300), 3, move |result| {
        assert_eq!(result, Ok(()), "the close must unblock this request");
        node.set(5, second, 4, |result| assert_eq!(result, Ok(())));
    });
    cluster.nodes[0].release_handle(5, 100);
    let other = LockRequest { wait: false, ..via_handle(4, 1, 400) };
    assert_eq!(*cluster.set(0, 5, other).lock(), Some(Err(Errno::AGAIN)));
    cluster.nodes[0].release_handle(5, 200);
    assert_eq!(*cluster.set(0, 6, other).lock(), Some(Ok(())));
}

#[test]
fn getlk_reports_the_conflicting_lock() {
    let cluster = Cluster::start(2);
    cluster.set(0, 1, LockRequest { pid: 42, end: 9, ..posix(1, 5, Some(Kind::Write)) });
    cluster.deliver();
    for (start, expected) in [(9, Some((42, 5, 9))), (10, None)] {
        let (seen, done) = completion();
        cluster.nodes[1].test(5, &posix(1, start, Some(Kind::Read)), 0, done);
        cluster.deliver();
        let reply = seen.lock().take().unwrap().unwrap();
        assert_eq!(reply.map(|c| (c.pid, c.range.start, c.range.end)), expected);
    }
    let backwards = cluster.set(0, 9, LockRequest { end: 4, ..posix(1, 5, None) });
    assert_eq!(*backwards.lock(), Some(Err(Errno::INVAL)));
}

#[test]
fn queued_waiter_is_granted_its_lock_only_under_a_lease() {
    for request in [flock, |owner, kind, _| posix(owner, 0, kind)] {
        for (is_renewed, expected) in [(true, Ok(())), (false, Err(Errno::IO))] {
            let cluster = Cluster::start(1);
            cluster.set(0, 1, request(1, Some(Kind::Write), true));
            let waiting = cluster.set(0, 2, request(2, Some(Kind::Write), true));
            cluster.set_lease(false);
            assert_eq!(*cluster.set(0, 3, request(1, None, false)).lock(), Some(Ok(())));
            assert_eq!(*waiting.lock(), None);
            cluster.set_lease(is_renewed);
            assert_eq!(*waiting.lock(), Some(expected));
        }
    }
}

#[test]
fn a_node_without_a_lease_gets_the_leave_lock_again_but_no_other() {
    let cluster = Cluster::start(2);
    cluster.set_lease(false);
    for attempt in 1..=2 {
        let (leave_lock, done) = completion();
        cluster.nodes[0].set(LEAVE_LOCK_ID, flock(attempt, Some(Kind::Write), true), attempt, done);
        cluster.deliver();
        assert_eq!(*leave_lock.lock(), Some(Ok(())));
        cluster.nodes[0].release_owner(LEAVE_LOCK_ID, LockSpace::Flock, attempt, || ());
    }
    let file_lock = cluster.set(0, 3, flock(3, Some(Kind::Write), true));
    cluster.deliver();
    assert_eq!(*file_lock.lock(), None);
}

#[test]
fn revoked_locks_pass_on_only_after_their_holders_are_fenced() {
    let cluster = Cluster::start(3);
    cluster.set(0, 1, posix(1, 0, Some(Kind::Write)));
    cluster.deliver();
    let fenced_waiter = cluster.set(0, 2, posix(2, 0, Some(Kind::Write)));
    cluster.deliver();
    cluster.nodes[1].on_view(view(2, 3), |_| Vec::new());
    let (conflict, done) = completion();
    cluster.nodes[1].test(5, &posix(1, 0, Some(Kind::Write)), 3, done);
    cluster.nodes[0].on_view(view(2, 3), |held| held.iter().map(|lock| lock.inode).collect());
    cluster.nodes[2].on_view(view(2, 3), |_| Vec::new());
    cluster.deliver();
    assert_eq!(*fenced_waiter.lock(), Some(Err(Errno::IO)));
    assert_eq!(*conflict.lock(), None);
    cluster.nodes[0].resume(5);
    cluster.deliver();
    assert_eq!(*conflict.lock(), Some(Ok(None)));
}

#[test]
fn member_that_starts_after_an_epoch_change_knows_the_locks_that_are_held() {
    const FILES: std::ops::Range<u64> = 1..20;
    let mut cluster = Cluster::start(2);
    for inode in FILES {
        cluster.nodes[0].set(inode, flock(1, Some(Kind::Write), true), inode, |_| ());
    }
    cluster.deliver();
    let mut later = view(2, 3);
    later.members[2].joined = Epoch(1);
    for node in &cluster.nodes {
        node.on_view(later.clone(), |_| Vec::new());
    }
    cluster.add(|me, transport| Locks::new(me, later, transport));
    for inode in FILES {
        let (result, done) = completion();
        cluster.nodes[1].set(inode, flock(2, Some(Kind::Write), false), inode, done);
        cluster.deliver();
        assert_eq!(*result.lock(), Some(Err(Errno::AGAIN)), "inode {inode}");
    }
}
