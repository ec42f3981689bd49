//! Nodes that are killed, or are stopped or isolated until their lease has expired.

use std::fs;
use std::time::{Duration, Instant};

use rustix::fs::XattrFlags;
use rustix::process::Signal;
use scifs_harness::{Cluster, wait_for};

use super::map::PAGE;
use super::process::{EAGAIN, EIO, Process, Reply, SIGBUS, Spawn, TIMEOUT, value};

const OPTIONS: &str = "memory=64M";
/// An upper bound for accessing a resident page, even on a loaded machine.
const LOCAL_ACCESS_TIMEOUT: Duration = Duration::from_secs(5);

/// Starts one process per node with the test file open and mapped.
fn start_processes(cluster: &Cluster, nodes: usize) -> Vec<Process> {
    let start = |node| {
        let mut process = cluster.spawn(node);
        process.open("file");
        if node == 0 {
            process.run("truncate file 65536");
        }
        process.run("map file 16");
        process
    };
    (0..nodes).map(start).collect()
}

/// Runs a command that must succeed or fail with `EIO`.
fn expect_ok_or_eio(process: &mut Process, command: &str) -> Reply {
    let answer = process.try_run(command);
    assert!(matches!(answer, Reply::Ok(_)) || answer == EIO, "{command}: {answer:?}");
    answer
}

/// Waits until a node has rejoined. Until then it returns `EIO`.
pub(super) fn wait_until_rejoined(cluster: &Cluster, node: usize) {
    let deadline = Instant::now() + TIMEOUT;
    while let Err(error) = fs::write(cluster.path(node, "served"), b"again") {
        assert_eq!(error.raw_os_error(), Some(5), "{error}");
        assert!(Instant::now() < deadline, "node {node} did not rejoin");
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Runs a command that must succeed or report that its page was lost with the failed node.
fn expect_ok_or_lost(process: &mut Process, command: &str) {
    let answer = process.try_run(command);
    assert!(matches!(answer, Reply::Ok(_)) || [EIO, SIGBUS].contains(&answer), "{command}: {answer:?}");
}

#[test]
fn failpoint_ends_the_lease_of_a_node_and_expels_it_long_before_the_timeout() {
    let cluster = Cluster::with_options(2, "memory=64M,failure_timeout_ms=600000");
    let mut process = start_processes(&cluster, 2).remove(1);
    process.run("store file 1 11");
    let status = format!("/proc/{}/status", process.run("pid"));
    cluster.signal(1, Signal::STOP);
    cluster.expel(1);
    assert_eq!(cluster.nodes()[0].members(), ["n1"]);
    let is_suspended = || fs::read_to_string(&status).unwrap().to_lowercase().contains("state:\tt");
    wait_for("the process to be suspended", || is_suspended().then_some(()));

    // The node cannot learn of its expulsion, so only its clock tells it that it must not serve.
    cluster.signal(0, Signal::STOP);
    cluster.signal(1, Signal::CONT);
    assert_eq!(cluster.nodes()[1].status()["standing"], "isolated");
    cluster.signal(0, Signal::CONT);
    wait_until_rejoined(&cluster, 1);
    assert_eq!(process.run("load file 1"), "11");
}

#[test]
fn expelled_node_rejoins_without_stale_data() {
    let cluster = Cluster::with_options(3, OPTIONS);
    let mut all = start_processes(&cluster, 2);
    all[0].run("store file 1 11");
    all[1].run("store file 6 22");
    let mut writer = cluster.spawn(0);
    writer.open("other");
    writer.run("fill other 0 4 1");
    // Populate node 2's frames, page cache, sizes and directory entries.
    let mut reader = cluster.spawn(2);
    for name in ["file", "other"] {
        reader.open_as(name, "r");
        reader.run(&format!("map {name} {}", if name == "file" { 16 } else { 4 }));
    }
    assert_eq!([reader.run("load file 1"), reader.run("load file 6")], ["11", "22"]);
    assert_eq!((reader.run("check other 0 4 1"), reader.run("size other")), ("4".into(), "16384".into()));
    let mut waiter = cluster.spawn(2);
    waiter.open("file");

    cluster.signal(2, Signal::STOP);
    waiter.run_until_blocked("pread file 1");
    cluster.expel_during(2, || {
        assert_eq!(expect_ok_or_eio(&mut all[0], "store file 1 111"), value(0));
    });
    assert_eq!(expect_ok_or_eio(&mut all[1], "pwrite file 6 222"), value(8));
    assert_eq!(expect_ok_or_eio(&mut all[1], "store file 12 333"), value(0));
    assert_eq!(expect_ok_or_eio(&mut writer, "truncate other 4096"), value(0));
    assert_eq!(expect_ok_or_eio(&mut writer, "truncate other 8192"), value(0));
    fs::write(cluster.path(0, "new"), b"made meanwhile").unwrap();
    cluster.signal(2, Signal::CONT);

    let outcome = waiter.recv(TIMEOUT);
    assert!(outcome == EIO || outcome == value(111), "read blocked on the stopped node: {outcome:?}");
    wait_until_rejoined(&cluster, 2);
    // Descriptors and mappings from the previous incarnation must see the new data too.
    for (page, expected) in [(1, "111"), (6, "222"), (12, "333")] {
        assert_eq!(reader.run(&format!("load file {page}")), expected);
        assert_eq!(waiter.run(&format!("pread file {page}")), expected);
    }
    assert_eq!(reader.run("size other"), "8192");
    assert_eq!([reader.run("check other 0 4 1"), reader.run("pread other 1")], ["1", "0"]);
    assert_eq!([reader.run("load other 1"), reader.run("pread other 2")], ["0", "0"]);
    assert_eq!(reader.run(&format!("stat {}", cluster.path(2, "other").display())), "8192");
    assert_eq!(fs::read(cluster.path(2, "new")).unwrap(), b"made meanwhile");
    // Coherence works in both directions again.
    waiter.run("map file 16");
    waiter.run("store file 1 5");
    assert_eq!(all[0].run("load file 1"), "5");
    all[1].run("store file 6 6");
    assert_eq!([waiter.run("load file 6"), reader.run("load file 6")], ["6", "6"]);
    waiter.run("flock file exclusive try");
}

#[test]
fn expelled_node_returns_its_pages_unless_they_were_replaced() {
    let cluster = Cluster::with_options(3, OPTIONS);
    let [mut other, mut victim] = [0, 2].map(|node| cluster.spawn(node));
    let names = ["written", "map", "share", "overwritten", "truncated", "deleted"];
    for name in names {
        victim.open(name);
        victim.run(&format!("truncate {name} {}", 16 * PAGE));
        if ["map", "share"].contains(&name) {
            victim.run(&format!("{name} {name} 16"));
            victim.run(&format!("store_all {name} 0 8 1"));
        } else {
            victim.run(&format!("fill {name} 0 8 1"));
        }
        other.open(name);
    }
    // Only the victim has this file open, so it extends it without telling the cluster.
    victim.open("appended");
    for page in 0..8 {
        drop(victim.run(&format!("fill appended {page} 1 1")));
    }

    cluster.signal(2, Signal::STOP);
    assert_eq!(cluster.expel_during(2, || other.try_run("pread written 0")), EIO);
    other.run("fill overwritten 2 1 2");
    other.run(&format!("truncate truncated {}", 4 * PAGE));
    other.run(&format!("truncate truncated {}", 16 * PAGE));
    other.run("close deleted");
    fs::remove_file(cluster.path(0, "deleted")).unwrap();
    cluster.signal(2, Signal::CONT);
    wait_until_rejoined(&cluster, 2);

    for process in [&mut other, &mut victim] {
        process.open("appended");
        for name in ["written", "map", "share", "appended"] {
            assert_eq!(process.run(&format!("check {name} 0 8 1")), "8", "{name}");
        }
        assert_eq!(process.run("size appended"), (8 * PAGE).to_string());
        assert_eq!(process.run(&format!("zeros written {0} {0}", 8 * PAGE)), (8 * PAGE).to_string());
        assert_eq!(["1", "2"].map(|seed| process.run(&format!("check overwritten 0 8 {seed}"))), ["7", "1"]);
        assert_eq!(process.run("check truncated 0 8 1"), "4");
        assert_eq!(process.run(&format!("zeros truncated {0} {0}", 4 * PAGE)), (4 * PAGE).to_string());
    }
    victim.run("store map 1 5");
    victim.run("store share 1 6");
    assert_eq!([other.run("pread map 1"), other.run("pread share 1")], ["5", "6"]);
}

#[test]
fn pages_return_although_another_node_has_crashed_meanwhile() {
    let mut cluster = Cluster::with_options(5, OPTIONS);
    let mut all = start_processes(&cluster, 5);
    all[0].run("store file 0 10");
    all[3].run("store file 3 13");
    all[4].run("store file 4 14");
    cluster.signal(3, Signal::STOP);
    assert_eq!(cluster.expel_during(3, || all[0].try_run("pread file 3")), EIO);
    cluster.kill(4);
    assert_eq!(cluster.expel_during(4, || all[0].try_run("pread file 4")), EIO);
    cluster.signal(3, Signal::CONT);
    wait_until_rejoined(&cluster, 3);
    assert_eq!([3, 4].map(|page| all[3].try_run(&format!("pread file {page}"))), [value(13), EIO]);
}

#[test]
fn failed_accesses_do_not_damage_the_data_of_expelled_nodes() {
    let cluster = Cluster::with_options(5, OPTIONS);
    let [mut other, mut holder, mut home] = [0, 3, 4].map(|node| cluster.spawn(node));
    for process in [&mut home, &mut holder, &mut other] {
        process.open("file");
    }
    home.run("pwrite file 4 14");
    holder.run("pwrite file 3 13");
    // The truncation publishes a size within a page. The append is not published.
    holder.open("log");
    holder.run("pwrite log 0 1");
    holder.run("truncate log 4");
    holder.run("write_ones log 4 2");
    cluster.signal(3, Signal::STOP);
    assert_eq!(cluster.expel_during(3, || other.try_run("pread file 3")), EIO);
    other.open("log");
    assert_eq!(other.try_run("pwrite log 9 2"), EIO, "the last page is unavailable");

    // Only the home knows that the holder's copy is still current.
    cluster.signal(4, Signal::STOP);
    assert_eq!(cluster.expel_during(4, || other.try_run("pread file 4")), EIO);
    cluster.signal(3, Signal::CONT);
    wait_until_rejoined(&cluster, 3);
    holder.run("share file 5");
    assert_eq!(holder.try_run("load file 3"), SIGBUS);
    cluster.signal(4, Signal::CONT);
    wait_until_rejoined(&cluster, 4);
    wait_for("the page to return", || (other.try_run("pread file 3") != EIO).then_some(()));
    assert_eq!([other.run("pread file 3"), other.run("pread file 4")], ["13", "14"]);
    assert_eq!(other.run("size log"), (2 * PAGE + 4).to_string());
}

#[test]
fn pages_lost_with_a_stopped_node_can_be_overwritten() {
    let cluster = Cluster::with_options(3, OPTIONS);
    let mut all = start_processes(&cluster, 3);
    for page in 0..4 {
        drop(all[2].run(&format!("store file {page} 22")));
    }
    all[2].run("flock file exclusive try");
    let mut sharer = cluster.spawn(2);
    sharer.open("file");
    sharer.run("share file 16");
    cluster.signal(2, Signal::STOP);
    cluster.expel_during(2, || {
        expect_ok_or_lost(&mut all[0], "pread file 1");
        expect_ok_or_lost(&mut all[1], "load file 2");
    });
    assert_eq!(expect_ok_or_eio(&mut all[0], "flock file exclusive wait"), value(0));
    assert_eq!(expect_ok_or_eio(&mut all[0], "fill file 1 1 7"), value(1), "full-page overwrite");
    assert_eq!(expect_ok_or_eio(&mut all[0], "check file 1 1 7"), value(1));
    cluster.signal(2, Signal::CONT);
    wait_until_rejoined(&cluster, 2);
    // Node 2 has lost its lock, so its existing descriptors and mappings of the file must fail.
    assert_eq!([all[2].try_run("pread file 1"), all[2].try_run("pwrite file 1 22")], [EIO, EIO]);
    assert_eq!([all[2].try_run("truncate file 0"), all[2].try_run("allocate file 4096")], [EIO, EIO]);
    assert_eq!(all[2].try_run("flock file none try"), EIO, "unlocking a lost lock");
    assert_eq!([all[2].try_run("load file 1"), sharer.try_run("load file 1")], [SIGBUS, SIGBUS]);
    let mut fresh = cluster.spawn(2);
    fresh.open("file");
    assert_eq!(fresh.run("check file 1 1 7"), "1");
    assert_eq!(fresh.try_run("flock file exclusive try"), EAGAIN);
}

#[test]
fn unlinked_file_on_an_expelled_node_never_shows_another_files_data() {
    let cluster = Cluster::with_options(3, OPTIONS);
    let mut process = cluster.spawn(2);
    process.open("gone");
    process.run("fill gone 0 4 1");
    cluster.signal(2, Signal::STOP);
    cluster.expel_during(2, || {
        fs::remove_file(cluster.path(0, "gone")).unwrap();
        let mut others = start_processes(&cluster, 1);
        expect_ok_or_eio(&mut others[0], "pwrite file 1 1");
    });
    cluster.signal(2, Signal::CONT);
    // The node may serve its own copy until it learns that it was expelled.
    let deadline = Instant::now() + TIMEOUT;
    let answer = loop {
        match process.try_run("check gone 0 1 1") {
            Reply::Ok(matching) if matching == "1" && Instant::now() < deadline => {}
            other => break other,
        }
    };
    assert!(matches!(answer, Reply::Errno(_)), "{answer:?}");
    wait_until_rejoined(&cluster, 2);
    // The other nodes free the inode asynchronously after the unlink. Until then its pages can return.
    while matches!(process.try_run("check gone 0 1 1"), Reply::Ok(_)) {
        assert!(Instant::now() < deadline);
    }
    assert!(matches!(process.try_run("check gone 0 1 1"), Reply::Errno(_)));
}

#[test]
fn survivors_make_progress_after_a_node_is_killed() {
    for victim in [0, 2] {
        let cluster = Cluster::with_options(3, OPTIONS);
        let mut all = start_processes(&cluster, 3);
        for page in 0..8 {
            all[victim].run(&format!("store file {page} {page}"));
        }
        all[victim].run("lock file posix try write 0 0");
        cluster.signal(victim, Signal::KILL);
        cluster.expel_during(victim, || {
            for node in (0..3).filter(|node| *node != victim) {
                for command in
                    ["pread file 1", "pwrite file 2 2", "lock file posix wait write 0 0", "size file"]
                {
                    expect_ok_or_lost(&mut all[node], command);
                }
                expect_ok_or_eio(&mut all[node], "lock file posix try none 0 0");
                expect_ok_or_eio(&mut all[node], &format!("list {}", cluster.mountpoint(node).display()));
            }
        });
    }
}

#[test]
fn node_without_quorum_blocks_until_its_peers_return() {
    let cluster = Cluster::with_options(3, "memory=64M,failure_timeout_ms=4000");
    let mut all = start_processes(&cluster, 3);
    all[2].run("store file 1 11");
    all[2].run("store file 2 12");
    cluster.signal(0, Signal::STOP);
    cluster.signal(1, Signal::STOP);
    // When node 2's lease expires, it invalidates its page cache and loads start to block.
    let deadline = Instant::now() + TIMEOUT;
    loop {
        all[2].send("load file 1");
        match all[2].recv(LOCAL_ACCESS_TIMEOUT) {
            Reply::Ok(value) => assert!(value == "11" && Instant::now() < deadline, "{value}"),
            Reply::Pending => break,
            other => panic!("{other:?}"),
        }
    }
    let mut late = cluster.spawn(2);
    late.send(&format!("stat {}", cluster.path(2, "file").display()));
    assert!(!matches!(late.recv(Duration::from_millis(300)), Reply::Ok(_)));
    cluster.signal(0, Signal::CONT);
    cluster.signal(1, Signal::CONT);
    // The blocked load succeeds, or raises SIGBUS if a node was expelled.
    let outcome = all[2].recv(TIMEOUT);
    assert!([value(11), Reply::Killed(7)].contains(&outcome), "{outcome:?}");
    for node in 0..3 {
        wait_until_rejoined(&cluster, node);
    }
    let mut fresh = start_processes(&cluster, 3);
    fresh[0].run("store file 1 100");
    assert_eq!(fresh[1].run("load file 1"), "100");
    assert_eq!(fresh[2].run("pread file 1"), "100");
}

#[test]
fn node_without_quorum_grants_no_locks_and_stops_waiting_after_the_timeout() {
    let cluster = Cluster::with_options(2, "memory=64M,failure_timeout_ms=2000");
    let mut process = start_processes(&cluster, 2).remove(1);
    // Make node 1 the manager of the file's locks, so that it needs no other node to grant them.
    for _ in 0..100 {
        process.run("lock file posix try write 0 0");
        process.run("lock file posix try none 0 0");
    }
    cluster.signal(0, Signal::STOP);
    let stat = format!("stat {}", cluster.path(1, "file").display());
    wait_for("the timeout", || {
        process.send(&stat);
        (process.recv(TIMEOUT) == EIO).then_some(())
    });
    for command in [&stat, "lock file posix try write 0 0", "flock file exclusive wait"] {
        process.send(command);
        assert_eq!(process.recv(LOCAL_ACCESS_TIMEOUT), EIO, "{command}");
    }
    cluster.signal(0, Signal::CONT);
    wait_until_rejoined(&cluster, 1);
    start_processes(&cluster, 2)[1].run("lock file posix try write 0 0");
}

#[test]
fn expelled_node_grants_no_queued_waiter_and_its_holders_cannot_write() {
    let cluster = Cluster::with_options(3, OPTIONS);
    let kinds = [
        ["flock lock exclusive wait", "flock lock none try"],
        ["lock lock posix wait write 0 1", "lock lock posix try none 0 1"],
        ["lock lock ofd wait write 1 1", "lock lock ofd try none 1 1"],
    ];
    let start = |node| {
        let mut process = cluster.spawn(node);
        process.open("lock");
        process
    };
    let mut holders = kinds.map(|_| start(2));
    let mut waiters = kinds.map(|_| start(2));
    let mut writer = start(2);
    writer.open("data");
    writer.run("lock lock posix try write 2 1");
    for (index, [lock, _]) in kinds.iter().enumerate() {
        holders[index].run(lock);
        waiters[index].run_until_blocked(lock);
    }
    // The daemon reads requests in order, so it has queued the waiters by the time that it answers this.
    writer.run("size lock");

    cluster.signal(2, Signal::STOP);
    let _successor = cluster.expel_during(2, || {
        let mut successor = start(0);
        for (holder, [lock, unlock]) in holders.iter_mut().zip(kinds) {
            successor.run(lock);
            holder.run_until_blocked(unlock);
        }
        successor
    });
    // With its peers stopped, the node cannot learn of its expulsion before it has handled the unlocks.
    cluster.signal(0, Signal::STOP);
    cluster.signal(1, Signal::STOP);
    cluster.signal(2, Signal::CONT);
    for holder in &mut holders {
        assert_ne!(holder.recv(TIMEOUT), Reply::Pending);
    }
    cluster.signal(0, Signal::CONT);
    cluster.signal(1, Signal::CONT);
    assert_eq!(waiters.each_mut().map(|waiter| waiter.recv(TIMEOUT)), [EIO, EIO, EIO]);
    wait_until_rejoined(&cluster, 2);
    assert_eq!(writer.try_run("pwrite data 0 1"), EIO, "a file that the lock may have protected");
}

#[test]
fn descendants_and_heirs_of_an_expelled_lock_holder_cannot_write() {
    let cluster = Cluster::with_options(3, OPTIONS);
    let start = |name: &str, wrapper: &[&str]| {
        let mut process = Process::start_under(wrapper, cluster.mountpoint(2));
        process.open(name);
        process.run(&format!("pwrite {name} 0 1"));
        process
    };
    let lock = |name| cluster.path(2, name).display().to_string();
    // The shell stays between flock(1) and the writer, and neither inherits the descriptor of the lock.
    let mut grandchild = start("a", &["flock", "--close", &lock("a.lock"), "sh", "-c", "\"$@\"; true", "sh"]);
    // The ancestors of this writer exit, and its descriptor keeps the lock.
    let mut daemon = start("b", &["flock", &lock("b.lock"), "setsid", "--fork"]);
    let mut daemon_with_pid_file = start("d", &["flock", &lock("d.lock"), "setsid", "--fork"]);
    daemon_with_pid_file.open("d.lock");
    let mut bystander = start("c", &["env"]);
    bystander.open("a.lock");

    let mut successor = cluster.spawn(0);
    successor.open("b.lock");
    assert_eq!(successor.try_run("flock b.lock exclusive try"), EAGAIN);
    cluster.signal(2, Signal::STOP);
    cluster.expel_during(2, || successor.run("flock b.lock exclusive wait"));
    cluster.signal(2, Signal::CONT);
    wait_until_rejoined(&cluster, 2);
    assert_eq!([grandchild.try_run("pwrite a 0 2"), daemon.try_run("pwrite b 0 2")], [EIO, EIO]);
    assert_eq!(daemon_with_pid_file.try_run("pwrite d 0 2"), EIO);
    bystander.run("pwrite c 0 2");
}

#[test]
fn mutex_never_returns_without_the_lazy_stores_that_it_protected() {
    let cluster = Cluster::with_options(3, OPTIONS);
    for (name, model) in [("lazy", "lazy"), ("data", "lazy"), ("strict", "strict"), ("unrelated", "strict")] {
        let path = cluster.path(0, name);
        fs::write(&path, [0; 2 * PAGE]).unwrap();
        let set =
            || rustix::fs::setxattr(&path, "user.scifs.consistency", model.as_bytes(), XattrFlags::empty());
        wait_for("the file to be closed", || set().ok());
    }
    let start = |node, (mutex, data): (&str, &str)| {
        let mut process = Process::start_preloaded(cluster.mountpoint(node));
        for name in [mutex, data] {
            process.open(name);
            process.run(&format!("map {name} 2"));
        }
        process
    };
    let update = |process: &mut Process, (mutex, data): (&str, &str), value: u64| {
        process.run(&format!("mutex {mutex} 0 lock"));
        process.run(&format!("store {data} 1 {value}"));
        process.run(&format!("mutex {mutex} 0 unlock"));
    };
    // The file with the mutex, and the file with the data.
    let layouts = [("lazy", "lazy"), ("strict", "data"), ("unrelated", "unrelated")];
    let mut writers = layouts.map(|layout| start(2, layout));
    // These copies make the writers' stores need a release.
    let mut readers = layouts.map(|layout| start(0, layout));
    for (index, layout) in layouts.into_iter().enumerate() {
        update(&mut readers[index], layout, 1);
        update(&mut writers[index], layout, 2);
    }
    cluster.signal(2, Signal::STOP);
    // The pages are mapped, so this needs no daemon.
    for (writer, layout) in writers.iter_mut().zip(layouts) {
        update(writer, layout, 3);
    }
    cluster.expel(2);
    wait_for("the expulsion", || readers[0].run("info lazy").contains("nodes=2 ").then_some(()));
    cluster.signal(2, Signal::CONT);
    wait_for("the rejoin", || (cluster.status(0)["members"].as_array()?.len() == 3).then_some(()));
    wait_until_rejoined(&cluster, 2);

    for layout @ (mutex, data) in layouts {
        let mut locker = start(0, layout);
        match locker.try_run(&format!("mutex {mutex} 0 lock")) {
            Reply::Ok(_) => assert_eq!(locker.run(&format!("load {data} 1")), "3", "{mutex}"),
            failure => assert!(failure == SIGBUS && mutex != "unrelated", "{mutex}: {failure:?}"),
        }
    }
}
