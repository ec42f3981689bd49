//! Futexes and barriers across nodes.

use std::time::{Duration, Instant};

use rustix::process::Signal;
use scifs_harness::Cluster;

use super::map::PAGE;
use super::process::{
    EAGAIN, EBADF, EINTR, EINVAL, ENOTTY, ETIMEDOUT, Process, Reply, Spawn, TIMEOUT, value,
};

/// Starts a process on each of `nodes` with a zero-filled file open.
fn start_processes(cluster: &Cluster, nodes: &[usize]) -> Vec<Process> {
    let started = nodes.iter().map(|&node| {
        let mut process = cluster.spawn(node);
        process.open("file");
        process
    });
    let mut all: Vec<_> = started.collect();
    all[0].run(&format!("truncate file {}", 16 * PAGE));
    all
}

/// Notifies until `count` waiters have been woken. A new waiter cannot be woken until it has checked the
/// value.
fn wake(process: &mut Process, offset: usize, count: u32) {
    let deadline = Instant::now() + TIMEOUT;
    let mut remaining = count;
    while remaining > 0 {
        assert!(Instant::now() < deadline, "{remaining} of {count} waiters were not woken");
        remaining -= process.run(&format!("notify file {offset} {remaining}")).parse::<u32>().unwrap();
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
            waiter.run_until_blocked(&format!("wait file {offset} 0"));
        }
        wake(&mut all[3], offset, 3);
        assert!(all[..3].iter_mut().all(|waiter| waiter.recv(TIMEOUT) == value(0)));
        assert_eq!(all[3].try_run(&format!("notify file {offset} 9")), value(0), "the queue must be empty");
    }
}

#[test]
fn wait_fails_on_value_mismatch_timeout_and_interrupt() {
    let cluster = Cluster::new(2);
    let mut both = start_processes(&cluster, &[0, 1]);
    both[0].run("pwrite file 1 7");
    assert_eq!(both[1].try_run(&format!("wait file {PAGE} 0")), EAGAIN);
    assert_eq!(both[1].try_run(&format!("wait file {PAGE} 0 0")), EAGAIN, "zero timeout");
    assert_eq!(both[1].try_run(&format!("wait file {PAGE} 7 20")), ETIMEDOUT);
    assert_eq!(both[0].try_run(&format!("wait file {PAGE} 7 20 4")), ETIMEDOUT, "32-bit futex word");
    both[1].run_until_blocked(&format!("wait file {PAGE} 7"));
    both[1].signal(Signal::INT);
    assert_eq!(both[1].recv(TIMEOUT), EINTR);
    assert_eq!(both[0].try_run(&format!("notify file {PAGE} 5")), value(0), "the queue must be empty");
}

#[test]
fn killed_waiter_does_not_consume_a_wakeup() {
    let cluster = Cluster::new(2);
    let mut all = start_processes(&cluster, &[0, 1, 1]);
    all[1].run_until_blocked("wait file 0 0");
    all[2].run_until_blocked("wait file 0 0");
    assert!(all[1].kill());
    wake(&mut all[0], 0, 1);
    assert_eq!(all[2].recv(TIMEOUT), value(0));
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
        assert_eq!(process.try_run(&command), errno, "{command}");
    }
    assert_eq!(process.try_run("barrier . b 1"), value(1));
    assert_eq!(process.try_run(&format!("barrier . {} 1", "x".repeat(63))), value(1));
    let path = cluster.path(0, "file");
    process.run("close file");
    process.run(&format!("open file {} w", path.display()));
    assert_eq!(process.try_run("wait file 0 0"), EBADF);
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
            process.send(&format!("ring file {PAGE} {me} {count} {ROUNDS}"));
        }
        for (me, process) in all.iter_mut().enumerate() {
            assert_eq!(process.recv(TIMEOUT), value(0), "process {me} of {count}");
        }
        assert_eq!(all[1].try_run("pread file 1"), value(count as u32 * ROUNDS));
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
            process.send(&format!("phases file meet {me} 6 {PHASES}"));
        }
        let times_leader = all.iter_mut().map(|process| match process.recv(TIMEOUT) {
            Reply::Ok(times_leader) => {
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
    all[0].run_until_blocked("barrier file b 2");
    let deadline = Instant::now() + TIMEOUT;
    while all[1].try_run("barrier file b 3 0") != EINVAL {
        assert!(Instant::now() < deadline, "the first party never arrived");
        // If the second party reached the queue owner first, the first one is rejected instead.
        match all[0].recv(Duration::ZERO) {
            Reply::Pending => {}
            refused => {
                assert_eq!(refused, EINVAL);
                all[0].send("barrier file b 2");
            }
        }
    }
    all[0].signal(Signal::INT);
    assert_eq!(all[0].recv(TIMEOUT), EINTR);
    assert_eq!(all[1].try_run("barrier file b 2 20"), ETIMEDOUT, "the interrupted party must not count");
    all[2].run_until_blocked("barrier file b 2");
    assert!(all[2].kill());
    all[1].run_until_blocked("barrier file b 2");
    assert_eq!(all[1].recv(Duration::from_millis(100)), Reply::Pending, "the killed party must not count");
    let last = all[0].try_run("barrier file b 2");
    assert_eq!([last, all[1].recv(TIMEOUT)], [value(1), value(0)]);
}

#[test]
fn waiters_survive_the_failure_of_another_node() {
    const WORDS: usize = 6;
    let cluster = Cluster::with_options(3, "memory=64M");
    let nodes: Vec<_> = (0..WORDS).map(|n| n % 2).collect();
    let mut waiters = start_processes(&cluster, &nodes);
    let mut parties = start_processes(&cluster, &[0, 1, 2]);
    let mut others = start_processes(&cluster, &[0, 1]);
    // Use several futex words, so that the failing node owns some of the queues.
    for (word, waiter) in waiters.iter_mut().enumerate() {
        waiter.run_until_blocked(&format!("wait file {} 0", word * 8));
    }
    for party in &mut parties {
        party.run_until_blocked("barrier file b 4");
    }
    cluster.signal(2, Signal::KILL);
    cluster.expel(2);
    let deadline = Instant::now() + TIMEOUT;
    while !others.iter_mut().all(|process| process.run("info file").contains(" nodes=2 ")) {
        assert!(Instant::now() < deadline, "the failure was not detected");
    }
    for (word, waiter) in waiters.iter_mut().enumerate() {
        wake(&mut others[1], word * 8, 1);
        // A notification that races with the epoch change causes a spurious wake-up.
        let answer = waiter.recv(TIMEOUT);
        assert!([value(0), EAGAIN].contains(&answer), "word {word}: {answer:?}");
    }
    others[0].run_until_blocked("barrier file b 4");
    for party in &mut parties[..2] {
        assert_eq!(
            party.recv(Duration::from_millis(50)),
            Reply::Pending,
            "only three of four parties have arrived"
        );
    }
    let mut results = vec![others[1].try_run("barrier file b 4"), others[0].recv(TIMEOUT)];
    results.extend(parties[..2].iter_mut().map(|party| party.recv(TIMEOUT)));
    results.sort_by_key(|result| *result == value(1));
    assert_eq!(results, [value(0), value(0), value(0), value(1)]);
}
