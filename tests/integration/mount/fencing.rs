//! Processes must not access mapped pages after the lease of their stopped daemon has expired.

use std::time::Duration;

use rustix::process::Signal;
use scifs_harness::{Cluster, wait_for};

use super::process::{Process, Reply, Spawn, TIMEOUT, value};

/// For the tests that wait until the lease of a single node runs out. No other node can expel it.
const SHORT_TIMEOUT: &str = "memory=128M,failure_timeout_ms=3000";

/// The commands that map a file on the FUSE path and on the fast path. Each maps a file of the same name.
const PATHS: [&str; 2] = ["map", "share"];

/// Starts a process that has stored 33 to page 3, and returns it with its PID.
fn writer(cluster: &Cluster, node: usize, path: &str) -> (Process, String) {
    let mut process = cluster.spawn(node);
    process.open(path);
    process.run(&format!("truncate {path} 65536"));
    process.run(&format!("{path} {path} 16"));
    process.run(&format!("store {path} 3 33"));
    let pid = process.run("pid");
    (process, pid)
}

fn wait_until_suspended(pid: &str) {
    let status = || std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap().to_lowercase();
    wait_for("the process to be suspended", || status().contains("state:\tt").then_some(()));
}

#[test]
fn processes_of_an_expelled_node_never_read_stale_pages() {
    let cluster = Cluster::new(3);
    let mut others = PATHS.map(|path| writer(&cluster, 0, path).0);
    let mut fenced = PATHS.map(|path| writer(&cluster, 2, path));
    cluster.signal(2, Signal::STOP);
    cluster.expel_during(2, || {
        for (path, other) in PATHS.iter().zip(&mut others) {
            other.run(&format!("write_ones {path} {} 1", 3 * 4096));
            other.run(&format!("store {path} 3 34"));
        }
    });
    for (path, (process, pid)) in PATHS.iter().zip(&mut fenced) {
        wait_until_suspended(pid);
        process.send(&format!("load {path} 3"));
        assert_eq!(process.recv(Duration::from_millis(100)), Reply::Pending, "{path}");
    }
    cluster.signal(2, Signal::CONT);
    for (process, _) in &mut fenced {
        assert_eq!(process.recv(TIMEOUT), value(34));
    }
}

#[test]
fn fenced_processes_keep_their_stores_and_can_be_killed() {
    let cluster = Cluster::with_options(1, SHORT_TIMEOUT);
    let (mut victim, victim_pid) = writer(&cluster, 0, "share");
    // Exiting with an open descriptor would wait for the daemon to answer FLUSH.
    victim.run("close share");
    let mut fenced = PATHS.map(|path| writer(&cluster, 0, path));
    let mut bystander = cluster.spawn(0);
    bystander.open("map");
    cluster.signal(0, Signal::STOP);
    for (_, pid) in fenced.iter() {
        wait_until_suspended(pid);
    }
    wait_until_suspended(&victim_pid);
    assert!(victim.kill());
    bystander.run("pid");
    cluster.signal(0, Signal::CONT);
    for (path, (process, _)) in PATHS.iter().zip(&mut fenced) {
        assert_eq!(process.try_run(&format!("load {path} 3")), value(33));
    }
}

#[test]
fn killing_a_stopped_daemon_lifts_the_fence() {
    let mut cluster = Cluster::with_options(1, SHORT_TIMEOUT);
    let (mut process, pid) = writer(&cluster, 0, "share");
    cluster.signal(0, Signal::STOP);
    wait_until_suspended(&pid);
    cluster.kill(0);
    assert_eq!(process.try_run("load share 9"), super::process::SIGBUS);
}
