//! Tests of the futex API on several in-process nodes.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use super::*;
use crate::sync::common::testing::{Network, Slot, completion, view};
use crate::sync::futex::Body;
use crate::sync::futex::limits::BARRIERS_PER_PROCESS_MAX;

const WORD: FutexWord = FutexWord { inode: 5, offset: 8 };

struct Cluster {
    network: Network<Futexes, Message>,
    word: Arc<AtomicU64>,
    registry: Arc<Registry>,
}

impl Cluster {
    fn new(nodes: u32) -> Self {
        let registry = Registry::new();
        let network = Network::new(
            nodes,
            |me, view, transport| Futexes::new(me, view, transport, &registry),
            Futexes::on_message,
        );
        Self { network, word: Arc::default(), registry }
    }

    /// Starts a wait that expects the value 0.
    fn wait(&self, node: usize, unique: u64, timeout: Option<Duration>) -> Slot<u32> {
        let (result, done) = completion();
        let word = Arc::clone(&self.word);
        let checker: Arc<ValueChecker> = Arc::new(move |reply| {
            reply(if word.load(Ordering::SeqCst) == 0 { CheckResult::Match } else { CheckResult::Mismatch });
        });
        self.network.nodes[node].wait(WORD, checker, timeout, unique, done);
        self.network.deliver();
        result
    }

    fn notify(&self, node: usize, count: u32) -> u32 {
        let (result, done) = completion();
        self.network.nodes[node].notify(WORD, count, u64::MAX, done);
        self.network.deliver();
        result.lock().take().unwrap().unwrap()
    }

    fn arrive(&self, node: usize, unique: u64, parties: u32) -> Slot<u32> {
        self.arrive_as(node, None, "b", unique, parties)
    }

    fn arrive_as(
        &self,
        node: usize,
        process: Option<u64>,
        name: &str,
        unique: u64,
        parties: u32,
    ) -> Slot<u32> {
        let (result, done) = completion();
        let name = BarrierName::new(1000, name).unwrap();
        self.network.nodes[node].arrive(name, parties, process, None, unique, done);
        self.network.deliver();
        result
    }
}

#[test]
fn waiters_are_woken_in_fifo_order_across_nodes() {
    let cluster = Cluster::new(3);
    let waits: Vec<_> = (0..6).map(|n| cluster.wait(n % 3, n as u64, None)).collect();
    assert_eq!(cluster.notify(1, 2), 2);
    let results = || waits.iter().map(|wait| *wait.lock()).collect::<Vec<_>>();
    let woken = Some(Ok(0));
    assert_eq!(results(), [woken, woken, None, None, None, None]);
    assert!(cluster.network.nodes[2].interrupt(2) && !cluster.network.nodes[2].interrupt(9));
    cluster.network.deliver();
    assert_eq!(cluster.notify(2, 1), 1);
    assert_eq!(results(), [woken, woken, Some(Err(Errno::INTR)), woken, None, None]);
    cluster.word.store(1, Ordering::SeqCst);
    assert_eq!(*cluster.wait(0, 10, None).lock(), Some(Err(Errno::AGAIN)));
    assert_eq!(cluster.notify(0, u32::MAX), 2);
    assert_eq!(cluster.notify(0, u32::MAX), 0);
}

#[test]
fn waits_fail_on_timeout_and_on_shutdown() {
    let cluster = Cluster::new(2);
    let other = cluster.wait(1, 1, Some(Duration::from_secs(600)));
    let short = cluster.wait(0, 2, Some(Duration::from_millis(5)));
    let deadline = Instant::now() + Duration::from_secs(20);
    while short.lock().is_none() {
        assert!(Instant::now() < deadline);
        cluster.network.deliver();
        std::thread::yield_now();
    }
    assert_eq!((*short.lock(), *other.lock()), (Some(Err(Errno::TIMEDOUT)), None));
    let waiting = cluster.registry.gauge("scifs_waiting_count", "", &[]);
    assert_eq!(waiting.get(), 1);
    cluster.network.nodes[1].shutdown();
    assert_eq!((*other.lock(), waiting.get()), (Some(Err(Errno::IO)), 0));
    assert_eq!(*cluster.wait(1, 3, None).lock(), Some(Err(Errno::IO)));
}

#[test]
fn barrier_is_reusable_and_has_one_leader_per_round() {
    let cluster = Cluster::new(3);
    for round in 0..3 {
        let first: Vec<_> = (0..3).map(|node| cluster.arrive(node, node as u64, 4)).collect();
        assert!(first.iter().all(|party| party.lock().is_none()));
        assert_eq!(*cluster.arrive(1, 8, 5).lock(), Some(Err(Errno::INVAL)), "mismatched party count");
        let last = cluster.arrive(round, 9, 4);
        assert_eq!(*last.lock(), Some(Ok(1)));
        assert!(first.iter().all(|party| *party.lock() == Some(Ok(0))), "round {round}");
    }
    assert_eq!(*cluster.arrive(0, 1, 1).lock(), Some(Ok(1)));
    for parties in [0, u32::MAX] {
        assert_eq!(*cluster.arrive(0, 1, parties).lock(), Some(Err(Errno::INVAL)));
    }
}

#[test]
fn node_failure_removes_only_that_nodes_waiters() {
    let cluster = Cluster::new(3);
    let waits: Vec<_> = (0..2).map(|node| cluster.wait(node, 1, None)).collect();
    let parties: Vec<_> = (0..3).map(|node| cluster.arrive(node, 2, 4)).collect();
    for node in &cluster.network.nodes[..2] {
        node.on_view(view(2, 2));
    }
    cluster.network.queue.lock().retain(|(_, to, _)| to.0 != 2);
    cluster.network.deliver();
    assert_eq!(cluster.notify(1, 5), 2);
    assert!(waits.iter().all(|wait| *wait.lock() == Some(Ok(0))));
    cluster.arrive(0, 3, 4);
    assert!(parties.iter().all(|party| party.lock().is_none()), "only three of four parties have arrived");
    assert_eq!(*cluster.arrive(1, 4, 4).lock(), Some(Ok(1)));
    assert!(parties[..2].iter().all(|party| *party.lock() == Some(Ok(0))));
}

#[test]
fn each_thread_of_a_surviving_process_fails_once() {
    let cluster = Cluster::new(2);
    let arrive = |node, unique, parties| cluster.arrive_as(node, Some(1), "b", unique, parties);
    let first_round = [arrive(0, 1, 3), arrive(0, 2, 3), arrive(1, 3, 3)];
    assert!(first_round.iter().all(|party| party.lock().is_some_and(|result| result.is_ok())));
    let waiting = arrive(0, 4, 3);
    cluster.network.nodes[1].on_process_died(1);
    cluster.network.deliver();
    assert_eq!([*waiting.lock(), *arrive(0, 5, 3).lock()], [Some(Err(Errno::OWNERDEAD)); 2]);
    let next_group = [arrive(0, 6, 2), arrive(0, 7, 2)];
    assert_eq!(next_group.map(|party| *party.lock()), [Some(Ok(0)), Some(Ok(1))]);
    assert_eq!(cluster.registry.counter("scifs_barrier_broken_total", "", &[]).get(), 2);
}

#[test]
fn break_spreads_to_a_newcomer_that_waits_with_a_survivor() {
    let cluster = Cluster::new(3);
    let arrive = |node, unique, parties| cluster.arrive_as(node, Some(1), "b", unique, parties);
    drop([arrive(0, 1, 2), arrive(1, 1, 2)]);
    let waiting = [arrive(0, 2, 3), arrive(2, 2, 3)];
    cluster.network.nodes[1].on_process_died(1);
    cluster.network.deliver();
    assert_eq!(waiting.map(|party| *party.lock()), [Some(Err(Errno::OWNERDEAD)); 2]);
}

#[test]
fn process_leaves_its_oldest_barrier_when_it_uses_too_many() {
    let cluster = Cluster::new(2);
    let arrive = |node, process, name: usize| cluster.arrive_as(node, Some(process), &name.to_string(), 0, 2);
    for name in 0..=BARRIERS_PER_PROCESS_MAX {
        drop([arrive(0, 0, name), arrive(1, name as u64, name)]);
    }
    cluster.network.nodes[0].on_process_died(0);
    cluster.network.deliver();
    assert_eq!([*arrive(1, 0, 0).lock(), *arrive(1, 1, 1).lock()], [None, Some(Err(Errno::OWNERDEAD))]);
}

#[test]
fn repeated_release_reports_a_participant_that_died_meanwhile() {
    let mut lost_releases = 0;
    // The names have different queue owners.
    for name in ["a", "b", "c", "d", "e", "f"] {
        let cluster = Cluster::new(3);
        let Network { nodes, queue, .. } = &cluster.network;
        let survivor = cluster.arrive_as(0, Some(1), name, 1, 3);
        cluster.arrive_as(1, None, name, 1, 3);
        nodes[2].arrive(BarrierName::new(1000, name).unwrap(), 3, Some(1), None, 1, |_| ());
        for (from, to, message) in std::iter::from_fn(|| queue.lock().pop_front()) {
            match message.body {
                Body::Release { .. } if to.0 == 0 => lost_releases += 1,
                _ => nodes[to.0 as usize].on_message(from, message),
            }
        }
        for node in &nodes[..2] {
            node.on_view(view(2, 2));
        }
        cluster.network.deliver();
        assert_eq!(*survivor.lock(), Some(Ok(0)), "{name}");
        assert_eq!(*cluster.arrive_as(0, Some(1), name, 2, 3).lock(), Some(Err(Errno::OWNERDEAD)), "{name}");
    }
    assert!(lost_releases > 0);
}

#[test]
fn an_abandoned_wait_fails_without_a_reply_from_the_queue_owner() {
    let cluster = Cluster::new(3);
    for (index, node) in cluster.network.nodes.iter().enumerate() {
        let wait = cluster.wait(index, 2, None);
        assert!(node.interrupt(2));
        node.abandon(2);
        assert!(matches!(*wait.lock(), Some(Err(Errno::INTR | Errno::IO))));
        cluster.network.deliver();
        assert_eq!((node.waiting(), cluster.notify(index, 1)), (0, 0));
    }
}
