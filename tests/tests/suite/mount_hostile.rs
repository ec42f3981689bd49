//! Fault injection on real mounts. When a daemon or client is stopped or killed, every other client must
//! continue or fail (EIO, SIGBUS) within a bounded time, and the remaining mounts must stay usable.
//!
//! These tests need root and /dev/fuse, so they are ignored by default. Run `cargo xtask test hostile`.

use std::process::Command;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use scifs_harness::process::{thread_states, wait_for_threads};
use scifs_harness::{Cluster, binary, run};
use scifs_tests::shared::map_mode::MapMode;
use scifs_tests::toucher::{Reply, Toucher};

const OPTIONS: &str = "memory=256M";
/// Bound on any request. Covers failure detection, the membership change and a loaded machine.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Time allowed for a killed process to exit on a loaded machine.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Instantiates each test for the FUSE path and for the fast path.
macro_rules! for_each_mode {
    ($($test:ident,)*) => {
        for_each_mode!(@ by_file, File, $($test,)*);
        for_each_mode!(@ by_vm, Vm, $($test,)*);
    };
    (@ $module:ident, $mode:ident, $($test:ident,)*) => {
        mod $module {
            $(
                #[test]
                #[ignore = "mounts: cargo xtask test hostile"]
                fn $test() {
                    super::$test(super::MapMode::$mode);
                }
            )*
        }
    };
}

for_each_mode! {
    killing_a_process_blocked_in_a_fault_does_not_affect_others,
    killing_contending_processes_does_not_block_others,
    briefly_stopped_node_only_delays_accesses,
    stopped_node_is_expelled_and_rejoins,
    cluster_survives_a_killed_node,
    cluster_survives_a_killed_founder,
    unmount_with_live_mappings_fails_or_detaches_safely,
}

/// A cluster of three nodes, whose clients map files in one mode.
struct Fixture {
    cluster: Cluster,
    mode: MapMode,
}

impl Fixture {
    fn new(mode: MapMode, options: &str) -> Self {
        Self { cluster: Cluster::with_options(3, options), mode }
    }

    /// Spawns a client process that accesses `file` through the mount of `node`.
    fn spawn_client(&self, node: usize, file: &str) -> Toucher {
        let scifs = self.cluster.sandbox().program();
        Toucher::start(self.mode, scifs, &binary("toucher").unwrap(), &self.cluster.path(node, file)).unwrap()
    }

    /// Spawns a client on each of the nodes, and lets it map `file`.
    fn mapping_clients(&self, nodes: &[usize], file: &str) -> Vec<Toucher> {
        let mut clients = Vec::new();
        for &node in nodes {
            let mut client = self.spawn_client(node, file);
            assert_eq!(client.call("map", TIMEOUT), Reply::Value(0), "map {file} on node {node}");
            clients.push(client);
        }
        clients
    }

    /// Stops a daemon while one of its threads is in uninterruptible sleep, waiting for a stopped thread.
    fn stop_in_kernel(&self, node: usize) {
        let daemon = &self.cluster.nodes()[node];
        let deadline = Instant::now() + TIMEOUT;
        loop {
            daemon.signal(Signal::STOP);
            // Check twice to rule out transient sleeps that do not depend on a stopped thread.
            if wait_for_threads(daemon.pid(), "TD").unwrap().contains('D')
                && thread_states(daemon.pid()).contains('D')
            {
                return;
            }
            assert!(Instant::now() < deadline, "node {node} never blocked in the kernel");
            daemon.signal(Signal::CONT);
            // Let the daemon make progress before the next attempt.
            daemon.status();
        }
    }

    /// Waits until all threads of a daemon have exited.
    fn wait_for_exit(&self, node: usize) {
        wait_for_threads(self.cluster.nodes()[node].pid(), "ZX").unwrap();
    }
}

/// Starts three nodes with one client each, all mapping the same file.
fn three_node_cluster(mode: MapMode) -> (Fixture, Vec<Toucher>) {
    let fixture = Fixture::new(mode, OPTIONS);
    let clients = fixture.mapping_clients(&[0, 1, 2], "shared");
    (fixture, clients)
}

fn expect_value(client: &mut Toucher, request: &str) -> u64 {
    match client.call(request, TIMEOUT) {
        Reply::Value(expect_value) => expect_value,
        other => panic!("{request}: {other:?}"),
    }
}

/// Checks that mapping, reading, locking and creating new files work on the given nodes.
fn check_mounts_usable(fixture: &Fixture, nodes: &[usize], name: &str) {
    let mut clients = fixture.mapping_clients(nodes, name);
    for (index, client) in clients.iter_mut().enumerate() {
        expect_value(client, &format!("store 0 {}", index + 1));
        expect_value(client, "lock");
        expect_value(client, "unlock");
        expect_value(client, &format!("make {name}-{index}"));
    }
    for client in &mut clients {
        assert_eq!(expect_value(client, "load 0"), nodes.len() as u64);
        assert_eq!(expect_value(client, "pread 0"), nodes.len() as u64);
    }
}

fn killing_a_process_blocked_in_a_fault_does_not_affect_others(mode: MapMode) {
    let (fixture, mut clients) = three_node_cluster(mode);
    expect_value(&mut clients[1], "store 5 7");
    fixture.cluster.signal(1, Signal::STOP);
    // The load blocks because the page's owner is stopped.
    clients[0].send("load 5");
    assert_eq!(clients[0].recv(Duration::from_millis(100)), Reply::TimedOut);
    let mut kill = || clients[0].kill(EXIT_TIMEOUT);
    let has_exited = match mode {
        // On the FUSE path, the process exits only when its fault has ended.
        MapMode::File => fixture.cluster.expel_during(1, kill),
        MapMode::Vm => kill(),
    };
    assert!(has_exited, "a client blocked in a page fault survived SIGKILL");
    fixture.cluster.signal(1, Signal::CONT);
    let seen = clients[2].call("load 5", TIMEOUT);
    assert!(
        seen == Reply::Value(7) || seen.is_success_or_io_failure() && !matches!(seen, Reply::Value(_)),
        "{seen:?}"
    );
    check_mounts_usable(&fixture, &[0, 2], "after");
}

fn killing_contending_processes_does_not_block_others(mode: MapMode) {
    let (fixture, mut clients) = three_node_cluster(mode);
    clients[0].send("increment 3 4000");
    clients[1].send("increment 3 4000");
    for _ in 0..30 {
        let mut victim = fixture.spawn_client(2, "shared");
        expect_value(&mut victim, "map");
        victim.send("increment 3 10000");
        assert_eq!(victim.recv(Duration::from_millis(30)), Reply::TimedOut);
        assert!(victim.kill(EXIT_TIMEOUT), "a client contending for a page survived SIGKILL");
    }
    let mut done = Vec::new();
    for client in &mut clients[..2] {
        match client.recv(TIMEOUT) {
            Reply::Value(count) => done.push(count),
            other => panic!("{other:?}"),
        }
    }
    assert!(expect_value(&mut clients[2], "load 3") >= done.iter().sum());
}

fn briefly_stopped_node_only_delays_accesses(mode: MapMode) {
    let fixture = Fixture::new(mode, "memory=256M,failure_timeout_ms=30000");
    let mut requester = fixture.spawn_client(0, "shared");
    let mut owner = fixture.spawn_client(1, "shared");
    expect_value(&mut requester, "map");
    expect_value(&mut owner, "map");
    expect_value(&mut owner, "store 5 7");
    fixture.cluster.signal(1, Signal::STOP);
    requester.send("load 5");
    assert_eq!(requester.recv(Duration::from_millis(500)), Reply::TimedOut);
    fixture.cluster.signal(1, Signal::CONT);
    assert_eq!(requester.recv(TIMEOUT), Reply::Value(7));
    assert_eq!(expect_value(&mut owner, "load 5"), 7);
    check_mounts_usable(&fixture, &[0, 1, 2], "after");
}

fn stopped_node_is_expelled_and_rejoins(mode: MapMode) {
    let (fixture, mut clients) = three_node_cluster(mode);
    expect_value(&mut clients[2], "store 5 7");
    expect_value(&mut clients[2], "store 6 8");
    expect_value(&mut clients[2], "lock");
    fixture.cluster.signal(2, Signal::STOP);
    fixture.cluster.expel_during(2, || check_survivors_respond(&mut clients, &[0, 1]));
    check_mounts_usable(&fixture, &[0, 1], "during");
    fixture.cluster.signal(2, Signal::CONT);
    for request in ["load 5", "pread 6", "list"] {
        let reply = clients[2].call(request, TIMEOUT);
        assert!(reply.is_success_or_io_failure(), "{request} on the node that was stopped: {reply:?}");
        if matches!(reply, Reply::Signal(_)) {
            break;
        }
    }
    wait_for_rejoin(&fixture, 2);
    check_mounts_usable(&fixture, &[0, 1, 2], "after");
}

/// Waits for an expelled node to rejoin. Its mount returns EIO until then.
fn wait_for_rejoin(fixture: &Fixture, node: usize) {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match fixture.spawn_client(node, "served-again").call("map", TIMEOUT) {
            Reply::Value(0) => return,
            reply => assert!(reply.is_success_or_io_failure() && Instant::now() < deadline, "{reply:?}"),
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

fn cluster_survives_a_killed_node(mode: MapMode) {
    check_node_kill(mode, 2);
}

fn cluster_survives_a_killed_founder(mode: MapMode) {
    check_node_kill(mode, 0);
}

fn check_node_kill(mode: MapMode, victim: usize) {
    let (fixture, mut clients) = three_node_cluster(mode);
    let others: Vec<_> = (0..3).filter(|node| *node != victim).collect();
    expect_value(&mut clients[victim], "store 5 7");
    expect_value(&mut clients[victim], "store 6 8");
    expect_value(&mut clients[victim], "lock");
    // A page whose only copy is on a surviving node must be preserved.
    expect_value(&mut clients[others[0]], "store 9 11");
    fixture.cluster.signal(victim, Signal::KILL);
    fixture.cluster.expel_during(victim, || check_survivors_respond(&mut clients, &others));
    let mut fresh = fixture.spawn_client(others[0], "shared");
    expect_value(&mut fresh, "map");
    assert_eq!(expect_value(&mut fresh, "load 9"), 11);
    // A client of the dead node may see resident data or an error, but never zeros in place of data.
    let orphan = clients[victim].call("load 9", TIMEOUT);
    assert!(orphan.is_success_or_io_failure() && orphan != Reply::Value(0), "remote page: {orphan:?}");
    let orphan = clients[victim].call("load 6", TIMEOUT);
    assert!(
        orphan.is_success_or_io_failure() && orphan != Reply::Value(0),
        "client of the dead node: {orphan:?}"
    );
    let orphan = clients[victim].call("load 7", TIMEOUT);
    assert!(orphan.is_success_or_io_failure(), "client of the dead node: {orphan:?}");
    check_mounts_usable(&fixture, &others, "after");
}

/// An invalidating thread blocks in the kernel until another daemon thread handles the writeback. Killing the
/// daemon at that point must not leave it unable to exit, with its mount hung.
#[test]
#[ignore = "mounts: cargo xtask test hostile"]
fn node_killed_during_invalidation_exits_and_unmounts() {
    let (fixture, mut clients) = three_node_cluster(MapMode::File);
    for client in &mut clients[1..] {
        client.send("increment 3 600000");
    }
    fixture.stop_in_kernel(2);
    fixture.cluster.signal(2, Signal::KILL);
    fixture.wait_for_exit(2);
    fixture.cluster.expel(2);
    let reply = fixture.spawn_client(2, "shared").call("list", TIMEOUT);
    assert!(matches!(reply, Reply::Errno(_)) && reply.is_success_or_io_failure(), "{reply:?}");
    assert!(clients.iter_mut().all(|client| client.kill(EXIT_TIMEOUT)), "a client survived SIGKILL");
    check_mounts_usable(&fixture, &[0, 1], "after");
}

/// Checks that each survivor's requests for a failed node's pages and lock complete or fail in time.
fn check_survivors_respond(clients: &mut [Toucher], survivors: &[usize]) {
    for &node in survivors {
        for request in ["pread 5", "pwrite 5 1", "lock", "unlock", "list", "load 6"] {
            let reply = clients[node].call(request, TIMEOUT);
            assert!(reply.is_success_or_io_failure(), "{request} on node {node}: {reply:?}");
            if matches!(reply, Reply::Signal(_)) {
                break;
            }
        }
    }
}

fn unmount_with_live_mappings_fails_or_detaches_safely(mode: MapMode) {
    let (fixture, mut clients) = three_node_cluster(mode);
    expect_value(&mut clients[2], "store 5 7");
    let point = fixture.cluster.mountpoint(2).display().to_string();
    assert!(run(Command::new("umount").arg(&point)).is_err(), "unmounting a busy mount succeeded");
    assert_eq!(expect_value(&mut clients[2], "load 5"), 7);
    run(Command::new("umount").args(["--lazy", &point])).unwrap();
    for request in ["store 5 8", "load 5", "pread 5"] {
        let reply = clients[2].call(request, TIMEOUT);
        assert!(reply.is_success_or_io_failure(), "{request} after the unmount: {reply:?}");
    }
    drop(clients.pop());
    fixture.wait_for_exit(2);
    // The node left gracefully, so it handed its pages over to the others.
    let reply = clients[0].call("load 5", TIMEOUT);
    assert!(matches!(reply, Reply::Value(7 | 8)), "{reply:?}");
    check_mounts_usable(&fixture, &[0, 1], "after");
}
