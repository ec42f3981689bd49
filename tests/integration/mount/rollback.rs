//! Replicated files after a node has failed: what was synced survives, and no rollback is silent.

use rustix::process::Signal;
use scifs_client::abi::CONTROL_NAME;
use scifs_harness::{Cluster, wait_for};

use super::map::PAGE;
use super::process::{EAGAIN, EIO, Process, Reply, SIGBUS, Spawn, TIMEOUT, value};

const OPTIONS: &str = "memory=64M,replicas=2";
const NO_BACKGROUND_FLUSH: &str = "replicate_ms=3600000";
const VICTIM: usize = 2;
/// The commands that map a file through the page cache and through the fast path.
const MAPPINGS: [&str; 2] = ["map file 16", "share file 16"];

fn cluster(options: &str) -> Cluster {
    Cluster::with_options(3, &format!("{OPTIONS},{options}"))
}

/// Starts a process that has opened the test file and run some commands.
fn start(cluster: &Cluster, node: usize, commands: &[&str]) -> Process {
    let mut process = cluster.spawn(node);
    process.open("file");
    for command in commands.iter() {
        drop(process.run(command));
    }
    process
}

/// Starts a process on the victim that has written 10 to page 0 and 11 to page 1, and synced the file.
fn start_writer(cluster: &Cluster) -> Process {
    let truncate = format!("truncate file {}", 16 * PAGE);
    start(cluster, VICTIM, &[&truncate, "pwrite file 0 10", "pwrite file 1 11", "fsync file"])
}

/// Waits until some nodes serve in a view that has no other member.
pub(super) fn wait_for_members(cluster: &Cluster, nodes: &[usize]) {
    for node in nodes {
        let mut process = cluster.spawn(*node);
        let expected = format!("nodes={} ", nodes.len());
        let open = format!("open control {} r", cluster.path(*node, CONTROL_NAME).display());
        wait_for("the node to serve", || (process.try_run(&open) != EIO).then_some(()));
        wait_for("the view to change", || {
            matches!(process.try_run("info control"), Reply::Ok(info) if info.contains(&expected))
                .then_some(())
        });
    }
}

fn kill_victim(cluster: &mut Cluster) {
    cluster.crash(VICTIM);
    wait_for_members(cluster, &[0, 1]);
}

fn check_fencing(mut cluster: Cluster) {
    let mut writer = start_writer(&cluster);
    let mut old = [0, 1].map(|node| start(&cluster, node, &["pread file 0", "key file"]));
    let inode = old[0].run("inode file");
    let start_mapper = |(node, map)| start(&cluster, node, &[map, "load file 0", "store file 2 12"]);
    let mut mappers = [0, 1].map(|node| MAPPINGS.map(|map| start_mapper((node, map))));
    let mut sleeper = start(&cluster, 0, &[]);
    sleeper.run_until_blocked("wait file 0 10");
    writer.run("pwrite file 1 21");
    kill_victim(&mut cluster);

    assert_eq!(sleeper.recv(TIMEOUT), EIO);
    assert_eq!(start(&cluster, 0, &[]).try_run("fsync file"), EIO, "the first sync reports the rollback");
    for (node, process) in old.iter_mut().enumerate() {
        process.open_as(CONTROL_NAME, "r");
        // New mappings fill the page cache and the memfd while the old ones exist.
        for map in MAPPINGS {
            let mut new = start(&cluster, node, &[map, "key file"]);
            assert_eq!([new.run("load file 0"), new.run("inode file")], ["10", &inode]);
            assert!(["11", "21"].contains(&new.run("load file 1").as_str()));
            new.run("store file 3 13");
            new.open_as(CONTROL_NAME, "r");
            new.run("keyed_sync file");
            assert_eq!(start(&cluster, 1 - node, &["pwrite file 3 14"]).run("fsync file"), "0");
            assert_eq!([new.run("load file 3"), new.run("load file 0")], ["14", "10"]);
        }
        let _cached = start(&cluster, node, &["map file 16", "load file 0"]);
        for mapper in &mut mappers[node] {
            assert_eq!(mapper.try_run("load file 0"), SIGBUS);
        }
        for command in [
            "pread file 0",
            "pread file 99",
            "pwrite file 0 1",
            "truncate file 0",
            "allocate file 1",
            "fsync file",
            "keyed_sync file",
            "share file 16",
        ] {
            assert_eq!(process.try_run(command), EIO, "{command}");
        }
        process.run(&format!("open again {} rw", cluster.path(node, "file").display()));
        process.run("map again 16");
        assert_eq!([process.run("pread again 0"), process.run("load again 0")], ["10", "10"]);
        process.run("map file 16");
        assert_eq!(process.try_run("close file"), EIO);
        assert_eq!(process.try_run("load file 0"), SIGBUS, "a new mapping of the old descriptor");
    }
}

#[test]
fn rollback_of_a_strict_file_fences_only_earlier_opens() {
    check_fencing(cluster(NO_BACKGROUND_FLUSH));
}

#[test]
fn rollback_of_a_lazy_file_fences_only_earlier_opens() {
    check_fencing(cluster(&format!("{NO_BACKGROUND_FLUSH},consistency=lazy")));
}

#[test]
fn writeback_barrier_follows_a_file_across_a_rollback() {
    let environment = [("SCIFS_FORCE_WRITEBACK_BARRIER", "1")];
    check_fencing(Cluster::in_environment(3, &format!("{OPTIONS},{NO_BACKGROUND_FLUSH}"), &environment));
}

#[test]
fn accesses_that_wait_for_the_failed_node_never_see_the_restored_page() {
    let mut cluster = cluster(NO_BACKGROUND_FLUSH);
    let mut writer = start_writer(&cluster);
    let accesses =
        [("size file", "pread file 1"), (MAPPINGS[0], "load file 1"), (MAPPINGS[1], "load file 1")];
    let mut readers = [0, 1].map(|node| accesses.map(|(prepare, _)| start(&cluster, node, &[prepare])));
    writer.run("pwrite file 1 21");
    cluster.kill(VICTIM);
    for processes in &mut readers {
        for (process, (_, access)) in processes.iter_mut().zip(accesses) {
            process.send(access);
        }
    }
    cluster.expel_during(VICTIM, || {
        for processes in &mut readers {
            assert_eq!(processes.each_mut().map(|process| process.recv(TIMEOUT)), [EIO, SIGBUS, SIGBUS]);
        }
    });
    assert_eq!(start(&cluster, 0, &[]).run("pread file 1"), "11");
}

#[test]
fn expelled_writer_is_fenced_when_it_rejoins() {
    let cluster = cluster(NO_BACKGROUND_FLUSH);
    let mut writer = start_writer(&cluster);
    let mut mappers = MAPPINGS.map(|map| start(&cluster, VICTIM, &[map, "store file 1 21"]));
    cluster.signal(VICTIM, Signal::STOP);
    cluster.expel(VICTIM);
    wait_for_members(&cluster, &[0, 1]);
    assert_eq!(start(&cluster, 0, &[]).run("pread file 1"), "11");
    cluster.signal(VICTIM, Signal::CONT);
    wait_for_members(&cluster, &[0, 1, VICTIM]);
    for map in MAPPINGS {
        assert_eq!(start(&cluster, VICTIM, &[map]).run("load file 1"), "11", "the rollback is final");
    }
    assert_eq!([writer.try_run("pread file 1"), writer.try_run("fsync file")], [EIO, EIO]);
    assert_eq!(mappers.each_mut().map(|mapper| mapper.try_run("load file 1")), [SIGBUS, SIGBUS]);
}

/// Checks that no process notices the death of the victim after `prepare` has left `expected` in page 1.
fn check_unnoticed(options: &str, expected: u64, prepare: impl FnOnce(&Cluster, &mut Process)) {
    let mut cluster = cluster(options);
    let mut writer = start_writer(&cluster);
    let mut mappers = MAPPINGS.map(|map| start(&cluster, 0, &[map, "load file 0"]));
    prepare(&cluster, &mut writer);
    kill_victim(&mut cluster);
    for process in &mut mappers {
        let results = ["load file 1", "pread file 1", "load file 0"].map(|command| process.try_run(command));
        assert_eq!(results, [value(expected), value(expected), value(10)]);
        process.run("store file 2 12");
        process.run("fsync file");
    }
}

#[test]
fn nothing_is_fenced_if_the_dead_node_had_synced() {
    for model in ["strict", "lazy"] {
        check_unnoticed(&format!("{NO_BACKGROUND_FLUSH},consistency={model}"), 21, |_, writer| {
            for command in ["map file 16", "store file 1 21", "fsync file"] {
                writer.run(command);
            }
        });
    }
}

#[test]
fn nothing_is_fenced_after_a_background_flush() {
    check_unnoticed("replicate_ms=50", 21, |cluster, writer| {
        writer.run("pwrite file 1 21");
        let is_flushed = || cluster.status(VICTIM)["replication"]["unflushed_files"] == 0;
        wait_for("the background flush", || is_flushed().then_some(()));
    });
}

#[test]
fn nothing_is_fenced_if_the_dead_node_only_read() {
    check_unnoticed(NO_BACKGROUND_FLUSH, 21, |cluster, reader| {
        start(cluster, 1, &["pwrite file 1 21"]);
        reader.run("share file 16");
        assert_eq!([reader.run("pread file 1"), reader.run("load file 1")], ["21", "21"]);
    });
}

#[test]
fn msync_on_the_fast_path_survives_the_death_of_its_node() {
    check_unnoticed(NO_BACKGROUND_FLUSH, 21, |cluster, _| {
        let mut writer = Process::start_preloaded(cluster.mountpoint(VICTIM));
        writer.open("file");
        writer.run("map file 16");
        assert!(writer.run("info file").contains("attached=1"), "the mapping must use the fast path");
        writer.run("store file 1 21");
        writer.run("flush file");
    });
}

#[test]
fn process_with_a_fenced_descriptor_loses_all_its_locks_and_files() {
    let mut cluster = cluster(NO_BACKGROUND_FLUSH);
    let mut writer = start_writer(&cluster);
    let locks = ["lock file posix try write 0 1", "lock file ofd try write 1 1", "flock file exclusive try"];
    let mut holders = [0, 1, 0].map(|node| start(&cluster, node, &[]));
    for (holder, lock) in holders.iter_mut().zip(locks) {
        holder.run(lock);
    }
    let mut claimant = start(&cluster, 1, &["key file"]);
    claimant.open_as(CONTROL_NAME, "r");
    claimant.run("claim file exclusive 7");
    let mut waiter = start(&cluster, 1, &[]);
    waiter.run_until_blocked("flock file exclusive wait");
    // This process has no lock on the file that rolls back, and the next does not even have it open.
    let mut indirect = start(&cluster, 0, &[]);
    let mut neighbour = cluster.spawn(0);
    let mut bystander = cluster.spawn(0);
    for (process, name) in [(&mut indirect, "a"), (&mut neighbour, "b"), (&mut bystander, "c")] {
        process.open(name);
        process.run(&format!("flock {name} exclusive try"));
    }
    indirect.open("data");
    neighbour.open("data");
    indirect.open_as("c", "r");
    writer.run("pwrite file 1 21");
    kill_victim(&mut cluster);

    assert_eq!(waiter.recv(TIMEOUT), EIO);
    let mut new = start(&cluster, 1, &locks);
    new.open_as(CONTROL_NAME, "r");
    new.run("key file");
    assert_eq!(new.run("claim file test 7"), "0");
    assert_eq!(claimant.try_run("claim file exclusive 8"), EIO);
    for (holder, lock) in holders.iter_mut().zip(locks) {
        assert_eq!(holder.try_run(lock), EIO, "{lock}");
    }
    for (name, expected) in [("a", value(0)), ("b", value(0)), ("c", EAGAIN)] {
        new.open(name);
        assert_eq!(new.try_run(&format!("flock {name} exclusive try")), expected, "{name}");
    }
    assert_eq!([indirect.try_run("pwrite data 0 1"), indirect.try_run("pread c 0")], [EIO, EIO]);
    assert_eq!(neighbour.try_run("pwrite b 0 1"), EIO);
    bystander.run("pwrite c 0 1");
}

#[test]
fn sqlite_keeps_every_acknowledged_commit_when_its_node_dies() {
    for (journal, is_open_elsewhere) in [("delete", false), ("wal", false), ("wal", true)] {
        // An idle connection keeps the WAL index in use, which SQLite never syncs.
        let mut cluster = cluster(if is_open_elsewhere { NO_BACKGROUND_FLUSH } else { "replicate_ms=50" });
        let mut idle = cluster.spawn(1);
        if is_open_elsewhere {
            idle.run(&format!("sqlite_idle {}", cluster.path(1, "db").display()));
        }
        let mut writer = cluster.spawn(VICTIM);
        writer.send(&format!("sqlite_write {} {journal}", cluster.path(VICTIM, "db").display()));
        for commit in 1..=30 {
            assert_eq!(writer.recv(TIMEOUT), value(commit));
        }
        cluster.kill(VICTIM);
        let acked =
            30 + std::iter::from_fn(|| matches!(writer.recv(TIMEOUT), Reply::Ok(_)).then_some(())).count();
        cluster.expel(VICTIM);
        wait_for_members(&cluster, &[0, 1]);
        let report = cluster.spawn(0).run(&format!("sqlite_check {}", cluster.path(0, "db").display()));
        // One more commit may have been in progress.
        assert!(
            [acked, acked + 1].map(|rows| format!("ok {rows} {rows}")).contains(&report),
            "{acked}: {report}"
        );
    }
}
