//! Futexes and barriers across nodes.

use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::program::{Answer, EAGAIN, EBADF, EINTR, EINVAL, ENOTTY, ETIMEDOUT, PATIENCE, Program, value};
use crate::support::{Cluster, PAGE};

/// Starts a process on each of `nodes` with a zero-filled file open.
fn start_processes(cluster: &Cluster, nodes: &[usize]) -> Vec<Program> {
    let started = nodes.iter().map(|&node| {
        let mut process = cluster.program(node);
        process.open("file");
        process
    });
    let mut all: Vec<_> = started.collect();
    all[0].get(&format!("truncate file {}", 16 * PAGE));
    all
}

/// Notifies until `count` waiters have been woken. A new waiter cannot be woken until it has checked the
/// value.
fn wake(process: &mut Program, offset: usize, count: u32) {
    let (deadline, mut remaining) = (Instant::now() + PATIENCE, count);
    while remaining > 0 {
        assert!(Instant::now() < deadline, "{remaining} of {count} waiters were not woken");
        remaining -= process.get(&format!("notify file {offset} {remaining}")).parse::<u32>().unwrap();
        if remaining > 0 {
            // Back off: a waiter whose checks keep racing with notifications fails with `EAGAIN`.
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

#[test]
fn notify_wakes_waiters_on_all_nodes() {
    let cluster = Cluster::new(3);
    let mut all = start_processes(&cluster, &[0, 1, 2, 0]);
    for offset in [0, 64, 5 * PAGE + 8] {
        for waiter in &mut all[..3] {
            waiter.begin_waiting(&format!("wait file {offset} 0"));
        }
        wake(&mut all[3], offset, 3);
        assert!(all[..3].iter_mut().all(|waiter| waiter.answer(PATIENCE) == value(0)));
        assert_eq!(all[3].ask(&format!("notify file {offset} 9")), value(0), "the queue must be empty");
    }
}

#[test]
fn wait_fails_on_value_mismatch_timeout_and_interrupt() {
    let cluster = Cluster::new(2);
    let mut both = start_processes(&cluster, &[0, 1]);
    both[0].get("pwrite file 1 7");
    assert_eq!(both[1].ask(&format!("wait file {PAGE} 0")), EAGAIN);
    assert_eq!(both[1].ask(&format!("wait file {PAGE} 0 0")), EAGAIN, "zero timeout");
    assert_eq!(both[1].ask(&format!("wait file {PAGE} 7 20")), ETIMEDOUT);
    assert_eq!(both[0].ask(&format!("wait file {PAGE} 7 20 4")), ETIMEDOUT, "32-bit futex word");
    both[1].begin_waiting(&format!("wait file {PAGE} 7"));
    both[1].signal(Signal::INT);
    assert_eq!(both[1].answer(PATIENCE), EINTR);
    assert_eq!(both[0].ask(&format!("notify file {PAGE} 5")), value(0), "the queue must be empty");
}

#[test]
fn killed_waiter_does_not_consume_a_wakeup() {
    let cluster = Cluster::new(2);
    let mut all = start_processes(&cluster, &[0, 1, 1]);
    all[1].begin_waiting("wait file 0 0");
    all[2].begin_waiting("wait file 0 0");
    assert!(all[1].kill());
    wake(&mut all[0], 0, 1);
    assert_eq!(all[2].answer(PATIENCE), value(0));
}

#[test]
fn invalid_requests_are_rejected() {
    let cluster = Cluster::new(1);
    let mut process = start_processes(&cluster, &[0]).remove(0);
    process.open_as(".", "r");
    for (command, errno) in [
        ("wait file 4 0".to_owned(), EINVAL),
        ("wait file 8 0 0 2".to_owned(), EINVAL),
        (format!("wait file {} 0", 16 * PAGE), EINVAL),
        ("notify file 2 1".to_owned(), EINVAL),
        ("wait . 0 0".to_owned(), ENOTTY),
        ("notify . 0 1".to_owned(), ENOTTY),
        ("barrier file b 0".to_owned(), EINVAL),
        ("barrier . b 999999".to_owned(), EINVAL),
        (format!("barrier file {} 1", "x".repeat(64)), EINVAL),
    ] {
        assert_eq!(process.ask(&command), errno, "{command}");
    }
    assert_eq!(process.ask("barrier . b 1"), value(1));
    assert_eq!(process.ask(&format!("barrier . {} 1", "x".repeat(63))), value(1));
    let path = cluster.path(0, "file");
    process.get("close file");
    process.get(&format!("open file {} w", path.display()));
    assert_eq!(process.ask("wait file 0 0"), EBADF);
}

#[test]
fn token_ring_never_loses_a_wakeup() {
    const ROUNDS: u32 = 200;
    for nodes in [2, 3] {
        let cluster = Cluster::new(nodes);
        let placement: Vec<_> = (0..nodes).chain([0]).collect();
        let mut all = start_processes(&cluster, &placement);
        let count = all.len();
        for (me, process) in all.iter_mut().enumerate() {
            process.begin(&format!("ring file {PAGE} {me} {count} {ROUNDS}"));
        }
        for (me, process) in all.iter_mut().enumerate() {
            assert_eq!(process.answer(PATIENCE), value(0), "process {me} of {count}");
        }
        assert_eq!(all[1].ask("pread file 1"), value(count as u32 * ROUNDS));
    }
}

#[test]
fn barrier_keeps_parties_in_lockstep_with_one_leader_per_phase() {
    const PHASES: u32 = 100;
    for nodes in [2, 3] {
        let cluster = Cluster::new(nodes);
        let placement: Vec<_> = (0..6).map(|n| n % nodes).collect();
        let mut all = start_processes(&cluster, &placement);
        for (me, process) in all.iter_mut().enumerate() {
            process.begin(&format!("phases file meet {me} 6 {PHASES}"));
        }
        let times_leader = all.iter_mut().map(|process| match process.answer(PATIENCE) {
            Answer::Ok(times_leader) => {
                times_leader.parse::<u32>().unwrap_or_else(|_| panic!("{times_leader}"))
            }
            other => panic!("{other:?}"),
        });
        assert_eq!(times_leader.sum::<u32>(), PHASES);
    }
}

#[test]
fn barrier_rejects_mismatched_counts_and_drops_cancelled_parties() {
    let cluster = Cluster::new(2);
    let mut all = start_processes(&cluster, &[0, 1, 1]);
    all[0].begin_waiting("barrier file b 2");
    let deadline = Instant::now() + PATIENCE;
    while all[1].ask("barrier file b 3 0") != EINVAL {
        assert!(Instant::now() < deadline, "the first party never arrived");
        // If the second party reached the queue owner first, the first one is rejected instead.
        match all[0].answer(Duration::ZERO) {
            Answer::Nothing => {}
            refused => {
                assert_eq!(refused, EINVAL);
                all[0].begin("barrier file b 2");
            }
        }
    }
    all[0].signal(Signal::INT);
    assert_eq!(all[0].answer(PATIENCE), EINTR);
    assert_eq!(all[1].ask("barrier file b 2 20"), ETIMEDOUT, "the interrupted party must not count");
    all[2].begin_waiting("barrier file b 2");
    assert!(all[2].kill());
    all[1].begin_waiting("barrier file b 2");
    assert_eq!(all[1].answer(Duration::from_millis(100)), Answer::Nothing, "the killed party must not count");
    let last = all[0].ask("barrier file b 2");
    assert_eq!([last, all[1].answer(PATIENCE)], [value(1), value(0)]);
}

#[test]
fn waiters_survive_the_failure_of_another_node() {
    const WORDS: usize = 6;
    let cluster = Cluster::with(3, "memory=64M,failure_timeout_ms=4000");
    let nodes: Vec<_> = (0..WORDS).map(|n| n % 2).collect();
    let mut waiters = start_processes(&cluster, &nodes);
    let mut parties = start_processes(&cluster, &[0, 1, 2]);
    let mut others = start_processes(&cluster, &[0, 1]);
    // Use several futex words, so that the failing node owns some of the queues.
    for (word, waiter) in waiters.iter_mut().enumerate() {
        waiter.begin_waiting(&format!("wait file {} 0", word * 8));
    }
    for party in &mut parties {
        party.begin_waiting("barrier file b 4");
    }
    cluster.signal(2, Signal::KILL);
    let deadline = Instant::now() + PATIENCE;
    while !others.iter_mut().all(|process| process.get("info file").contains(" nodes=2 ")) {
        assert!(Instant::now() < deadline, "the failure was not detected");
    }
    for (word, waiter) in waiters.iter_mut().enumerate() {
        wake(&mut others[1], word * 8, 1);
        // A notification that races with the epoch change causes a spurious wake-up.
        let answer = waiter.answer(PATIENCE);
        assert!([value(0), EAGAIN].contains(&answer), "word {word}: {answer:?}");
    }
    others[0].begin_waiting("barrier file b 4");
    for party in &mut parties[..2] {
        assert_eq!(
            party.answer(Duration::from_millis(50)),
            Answer::Nothing,
            "only three of four parties have arrived"
        );
    }
    let mut results = vec![others[1].ask("barrier file b 4"), others[0].answer(PATIENCE)];
    results.extend(parties[..2].iter_mut().map(|party| party.answer(PATIENCE)));
    results.sort_by_key(|result| *result == value(1));
    assert_eq!(results, [value(0), value(0), value(0), value(1)]);
}
