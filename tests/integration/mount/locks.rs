//! fcntl(2) and flock(2) locks across nodes.

use std::time::Duration;

use rustix::process::Signal;
use scifs_harness::Cluster;

use super::process::{EAGAIN, EDEADLK, EINTR, Process, Reply, Spawn, TIMEOUT, value};

/// Starts a process on each of `nodes` and opens `file` in it.
fn start_processes(cluster: &Cluster, nodes: &[usize], file: &str) -> Vec<Process> {
    let started = nodes.iter().map(|&node| {
        let mut process = cluster.spawn(node);
        process.open(file);
        process
    });
    started.collect()
}

/// Starts a blocking lock request and returns once it is queued. A node's requests are handled in order, so
/// the reply to a later non-blocking request proves that.
fn enqueue(cluster: &Cluster, node: usize, process: &mut Process, command: &str) {
    process.run_until_blocked(command);
    let mut later = cluster.spawn(node);
    later.open(command.split(' ').nth(1).unwrap());
    assert_eq!(later.try_run(&command.replace(" wait", " try")), EAGAIN);
}

#[test]
fn posix_range_locks_conflict_across_nodes() {
    check_range_locks("posix");
}

#[test]
fn ofd_range_locks_conflict_across_nodes() {
    check_range_locks("ofd");
}

fn check_range_locks(space: &str) {
    let cluster = Cluster::new(2);
    let mut both = start_processes(&cluster, &[0, 1], "file");
    both[0].run(&format!("lock file {space} try write 100 50"));
    assert_eq!(both[1].try_run(&format!("lock file {space} try write 149 1")), EAGAIN);
    assert_eq!(both[1].try_run(&format!("lock file {space} get read 0 0")), value("write 100 50"));
    both[1].run(&format!("lock file {space} try write 0 100"));
    both[1].run(&format!("lock file {space} try write 150 0"));
    // Unlocking the middle of a range frees only that part.
    both[0].run(&format!("lock file {space} try none 110 10"));
    assert_eq!(both[1].try_run(&format!("lock file {space} try read 109 5")), EAGAIN);
    both[1].run(&format!("lock file {space} try read 110 10"));
    assert_eq!(both[0].try_run(&format!("lock file {space} get write 105 10")), value("read 110 10"));
    both[0].run(&format!("lock file {space} try read 110 10"));
    assert_eq!(
        both[0].try_run(&format!("lock file {space} try write 110 10")),
        EAGAIN,
        "the range is shared"
    );
    both[1].run("close file");
    // OFD locks are released asynchronously after the close, so block.
    both[0].run(&format!("lock file {space} wait write 0 0"));
}

/// The kernel derives the lock owner from the address of the `struct file`, which can be reused before the
/// daemon has processed the close. The new file's lock must be neither dropped nor leaked.
#[test]
fn locks_stay_exclusive_across_rapid_close_and_reopen() {
    let cluster = Cluster::new(2);
    drop(cluster.open(0, "file"));
    let rounds = scios::sample_size(300, 1500);
    for api in ["flock", "ofd"] {
        let mut processes: Vec<_> = [0, 0, 0, 1].into_iter().map(|node| cluster.spawn(node)).collect();
        for (process, node) in processes.iter_mut().zip([0, 0, 0, 1]) {
            process.send(&format!("lock_loop {} {api} {rounds}", cluster.path(node, "file").display()));
        }
        for process in &mut processes {
            assert_eq!(process.recv(TIMEOUT), value(0), "{api}");
        }
    }
}

#[test]
fn flock_is_available_immediately_after_close() {
    let cluster = Cluster::new(1);
    for _ in 0..500 {
        let [first, second] = [(); 2].map(|()| cluster.open(0, "file"));
        first.lock().unwrap();
        drop(first);
        second.try_lock().unwrap();
    }
}

#[test]
fn request_closing_a_two_file_cycle_gets_edeadlk() {
    let cluster = Cluster::new(2);
    let mut both = start_processes(&cluster, &[0, 1], "a");
    for process in both.iter_mut() {
        process.open("b");
    }
    both[0].run("lock a posix try write 0 1");
    both[1].run("lock b posix try write 0 1");
    enqueue(&cluster, 0, &mut both[0], "lock b posix wait write 0 1");
    assert_eq!(both[1].try_run("lock a posix wait write 0 1"), EDEADLK);
    assert_eq!(both[0].recv(Duration::from_millis(100)), Reply::Pending, "must still be blocked");
    both[1].run("lock b posix try none 0 1");
    assert_eq!(both[0].recv(TIMEOUT), value(0));
}

#[test]
fn three_node_deadlock_is_detected() {
    let cluster = Cluster::new(3);
    let mut all = start_processes(&cluster, &[0, 1, 2], "file");
    for (process, byte) in all.iter_mut().zip(0..) {
        process.run(&format!("lock file posix try write {byte} 1"));
    }
    enqueue(&cluster, 0, &mut all[0], "lock file posix wait write 1 1");
    enqueue(&cluster, 1, &mut all[1], "lock file posix wait write 2 1");
    assert_eq!(all[2].try_run("lock file posix wait write 0 1"), EDEADLK);
    all[2].run("lock file posix try none 2 1");
    assert_eq!(all[1].recv(TIMEOUT), value(0));
    all[1].run("lock file posix try none 0 0");
    assert_eq!(all[0].recv(TIMEOUT), value(0));
}

#[test]
fn waiters_are_granted_in_fifo_order() {
    let cluster = Cluster::new(3);
    for (space, prefix) in [("posix", "lock file posix"), ("ofd", "lock file ofd"), ("flock", "flock file")] {
        let nodes = [0, 1, 2, 1, 0, 2];
        let mut all = start_processes(&cluster, &nodes, "file");
        let (command, unlock) = match space {
            "flock" => (format!("{prefix} exclusive wait"), format!("{prefix} none wait")),
            _ => (format!("{prefix} wait write 0 0"), format!("{prefix} try none 0 0")),
        };
        all[0].run(&command);
        for (process, node) in all.iter_mut().zip(nodes).skip(1) {
            enqueue(&cluster, node, process, &command);
        }
        for turn in 1..nodes.len() {
            for later in &mut all[turn..] {
                assert_eq!(later.recv(Duration::ZERO), Reply::Pending, "{space}, turn {turn}");
            }
            all[turn - 1].run(&unlock);
            assert_eq!(all[turn].recv(TIMEOUT), value(0), "{space}, turn {turn}");
        }
    }
}

/// The blocking whole-file lock command and the unlock command of each locking API.
const EXCLUSIVE: [(&str, &str); 3] = [
    ("lock file posix wait write 0 0", "lock file posix try none 0 0"),
    ("lock file ofd wait write 0 0", "lock file ofd try none 0 0"),
    ("flock file exclusive wait", "flock file none wait"),
];

#[test]
fn interrupted_waiter_leaves_the_queue() {
    let cluster = Cluster::new(2);
    for (command, unlock) in EXCLUSIVE {
        let mut all = start_processes(&cluster, &[0, 1, 1], "file");
        all[0].run(command);
        enqueue(&cluster, 1, &mut all[1], command);
        enqueue(&cluster, 1, &mut all[2], command);
        all[1].signal(Signal::INT);
        assert_eq!(all[1].recv(TIMEOUT), EINTR, "{command}");
        all[0].run(unlock);
        assert_eq!(all[2].recv(TIMEOUT), value(0), "{command}: next waiter");
        all[2].run(unlock);
        all[0].run(command);
    }
}

#[test]
fn killed_waiter_leaves_the_queue() {
    let cluster = Cluster::new(2);
    for (command, unlock) in EXCLUSIVE {
        let mut all = start_processes(&cluster, &[0, 1, 1], "file");
        all[0].run(command);
        enqueue(&cluster, 1, &mut all[1], command);
        enqueue(&cluster, 1, &mut all[2], command);
        assert!(all[1].kill(), "{command}");
        all[0].run(unlock);
        assert_eq!(all[2].recv(TIMEOUT), value(0), "{command}: next waiter");
    }
}

#[test]
fn locks_of_a_killed_process_are_released() {
    let cluster = Cluster::new(2);
    for (hold, command) in [
        ("lock file posix try write 0 0", "lock file posix wait write 5 1"),
        ("lock file ofd try write 0 0", "lock file ofd wait read 5 1"),
        ("flock file exclusive try", "flock file shared wait"),
    ] {
        let mut both = start_processes(&cluster, &[0, 1], "file");
        both[0].run(hold);
        both[1].run_until_blocked(command);
        assert!(both[0].kill());
        assert_eq!(both[1].recv(TIMEOUT), value(0), "{command}");
    }
}

#[test]
fn locks_of_a_killed_node_are_released() {
    let cluster = Cluster::with_options(3, "memory=64M");
    let mut all = start_processes(&cluster, &[0, 1, 2], "file");
    all[2].run("lock file posix try write 0 10");
    all[2].run("lock file ofd try write 20 10");
    all[2].run("flock file exclusive try");
    let mut more = start_processes(&cluster, &[0], "file");
    all[0].run_until_blocked("lock file posix wait write 0 1");
    all[1].run_until_blocked("lock file ofd wait write 20 1");
    more[0].run_until_blocked("flock file shared wait");
    cluster.signal(2, Signal::KILL);
    cluster.expel(2);
    assert_eq!(all[0].recv(TIMEOUT), value(0));
    assert_eq!(all[1].recv(TIMEOUT), value(0));
    assert_eq!(more[0].recv(TIMEOUT), value(0));
}

#[test]
fn flock_converts_between_shared_and_exclusive() {
    let cluster = Cluster::new(2);
    let mut both = start_processes(&cluster, &[0, 1], "file");
    both[0].run("flock file shared try");
    both[1].run("flock file shared try");
    assert_eq!(both[0].try_run("flock file exclusive try"), EAGAIN);
    // As flock(2) documents, the failed conversion may have dropped the shared lock.
    both[1].run("flock file none try");
    both[0].run("flock file exclusive try");
    assert_eq!(both[1].try_run("flock file shared try"), EAGAIN);
    both[1].run_until_blocked("flock file shared wait");
    both[0].run("flock file shared try");
    assert_eq!(both[1].recv(TIMEOUT), value(0), "a downgrade must admit readers");
    both[1].run_until_blocked("flock file exclusive wait");
    both[0].run("flock file none try");
    assert_eq!(both[1].recv(TIMEOUT), value(0));
    both[0].run_until_blocked("flock file exclusive wait");
    both[1].run("close file");
    assert_eq!(both[0].recv(TIMEOUT), value(0));
}
