//! Nodes with `role=client`, on which the rest of the cluster must not depend.

use std::fs;
use std::io::{Read, Write};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};

use rustix::fs::{FallocateFlags, XattrFlags, fallocate, setxattr, statvfs};
use rustix::io::Errno;
use rustix::process::Signal;
use scifs_harness::{ChildGuard, Cluster, Daemon, Sandbox, binary, wait_for};

use super::map::{Map, PAGE, store_unflushed};

const MIB: usize = 1 << 20;

/// Only a sync, a close or a shortage of memory causes a write-back.
const NO_FLUSH: &str = "replicate_ms=600000";

/// Starts members with 64 MiB each, followed by clients.
fn start(members: usize, clients: usize, client_options: &str) -> Cluster {
    let mut cluster = Cluster::with_options(members, "memory=64M");
    cluster.set_options(&format!("role=client,memory=64M,{client_options}"));
    for _ in 0..clients {
        cluster.add();
    }
    cluster
}

fn pattern(bytes: usize, seed: usize) -> Vec<u8> {
    (0..bytes.div_ceil(8)).flat_map(|word| (word * 31 + seed).to_le_bytes()).take(bytes).collect()
}

#[track_caller]
fn assert_contents(cluster: &Cluster, node: usize, name: &str, data: &[u8]) {
    assert!(fs::read(cluster.path(node, name)).unwrap() == data, "{name} differs");
}

fn errno<T>(result: std::io::Result<T>) -> Option<Errno> {
    Errno::from_io_error(&result.err()?)
}

fn wait_for_members(cluster: &Cluster, count: usize) {
    wait_for("the members", || (cluster.status(0)["members"].as_array()?.len() == count).then_some(()));
}

#[test]
fn client_needs_a_member_and_cannot_keep_state() {
    let sandbox = Sandbox::new("client-options");
    let mountpoint = sandbox.mkdir("mount");
    sandbox.fails(&[&mountpoint, "-o", "role=client"], 1, "name a member with join=");
    sandbox.fails(&[&mountpoint, "-o", "role=client,join=127.0.0.1:1,state=/var/tmp"], 1, "remove state=");
}

#[test]
fn clients_neither_vote_nor_manage_nor_store() {
    let cluster = start(1, 2, "memory=256M");
    let status = cluster.status(0);
    for client in &status["members"].as_array().unwrap()[1..] {
        assert!(client["is_client"] == true && client["votes"] == false, "{client}");
    }
    assert_eq!(statvfs(cluster.mountpoint(1)).unwrap().f_blocks, (64 * MIB / PAGE) as u64);
    let refusal = cluster.command("recover", 1, &["--force"]);
    assert!(String::from_utf8_lossy(&refusal.stderr).contains("role=client"), "{refusal:?}");

    fs::write(cluster.path(1, "touched"), pattern(8 * MIB, 1)).unwrap();
    let stat = cluster.sandbox().json(&["stat", cluster.path(0, "touched").to_str().unwrap()]);
    assert_eq!(stat["home"], serde_json::json!(["n1"]));

    // Neither a replica nor an evicted page goes to a client, however much memory it has.
    let mut replicated = cluster.open(0, "replicated");
    setxattr(cluster.path(0, "replicated"), "user.scifs.replicas", b"2", XattrFlags::empty()).unwrap();
    replicated.write_all(b"data").unwrap();
    assert_eq!(errno(replicated.sync_all()), Some(Errno::IO));
    assert_eq!(errno(fs::write(cluster.path(0, "large"), vec![1; 80 * MIB])), Some(Errno::NOSPC));
    assert_eq!(cluster.status(2)["memory"]["segments_bytes"], 0);
}

#[test]
fn small_client_does_not_limit_the_namespace() {
    let mut cluster = Cluster::with_options(1, "memory=128M");
    cluster.set_options("memory=16M,role=client");
    cluster.add();
    // Each node counts five times the size of an attribute, which comes to more than the client has.
    for number in 0..100 {
        let path = cluster.path(number % 2, &format!("file-{number}"));
        fs::write(&path, b"data").unwrap();
        for name in ["user.a", "user.b", "user.c", "user.d"] {
            setxattr(&path, name, &[0; 10_000], XattrFlags::empty()).unwrap();
        }
    }
    let data = pattern(24 * MIB, 1);
    fs::write(cluster.path(1, "large"), &data).unwrap();
    assert_contents(&cluster, 0, "large", &data);
    assert_contents(&cluster, 1, "large", &data);
}

#[test]
fn crash_of_a_client_damages_only_what_it_has_not_synced() {
    let mut cluster = start(2, 1, NO_FLUSH);
    let data = pattern(5 * MIB + 5, 1);
    fs::write(cluster.path(1, "read"), &data).unwrap();
    assert_contents(&cluster, 2, "read", &data);
    cluster.open(0, "sparse").set_len(8 * MIB as u64).unwrap();
    assert_contents(&cluster, 2, "sparse", &vec![0; 8 * MIB]);

    let mut synced = cluster.open(2, "synced");
    synced.write_all(&data).unwrap();
    synced.sync_all().unwrap();
    fs::create_dir(cluster.path(0, "lazy")).unwrap();
    setxattr(cluster.path(0, "lazy"), "user.scifs.consistency", b"lazy", XattrFlags::empty()).unwrap();
    let mut still_open = Vec::new();
    for name in ["mapped", "lazy/mapped"] {
        fs::write(cluster.path(0, name), [0; 4 * PAGE]).unwrap();
        let file = cluster.open(2, name);
        Map::new(&file, 4 * PAGE).store(PAGE, b"stored");
        file.sync_all().unwrap();
        still_open.push(file);
    }
    let mut unsynced = cluster.open(2, "unsynced");
    unsynced.write_all(&data).unwrap();
    assert_eq!(fs::metadata(cluster.path(0, "unsynced")).unwrap().len(), data.len() as u64);
    let lock = cluster.open(2, "read");
    lock.lock().unwrap();

    cluster.kill(2);
    cluster.expel_during(2, || {
        // This asks every node, and must wait for the expulsion instead of failing.
        fallocate(cluster.open(0, "read"), FallocateFlags::empty(), 0, PAGE as u64).unwrap();
    });
    cluster.open(0, "read").lock().unwrap();
    assert_contents(&cluster, 0, "read", &data);
    assert_contents(&cluster, 0, "sparse", &vec![0; 8 * MIB]);
    assert_contents(&cluster, 0, "synced", &data);
    for name in ["mapped", "lazy/mapped"] {
        let mut stored = [0; 6];
        cluster.open(1, name).read_exact_at(&mut stored, PAGE as u64).unwrap();
        assert_eq!(&stored, b"stored");
    }
    assert!(fs::read(cluster.path(0, "unsynced")).unwrap().iter().all(|byte| *byte == 0));
}

#[test]
fn crash_of_a_client_rolls_the_pages_that_it_was_writing_back_to_their_last_sync() {
    let mut cluster = start(2, 1, NO_FLUSH);
    let data = pattern(3 * MIB, 1);
    fs::create_dir(cluster.path(0, "lazy")).unwrap();
    setxattr(cluster.path(0, "lazy"), "user.scifs.consistency", b"lazy", XattrFlags::empty()).unwrap();
    let mut maps = Vec::new();
    for name in ["overwritten", "loaded", "lazy/stored"] {
        fs::write(cluster.path(1, name), &data).unwrap();
    }
    let mut overwritten = cluster.open(2, "overwritten");
    overwritten.write_all(&pattern(3 * MIB, 2)).unwrap();
    // A load through a plain mapping takes write access if the file is open for writing.
    for name in ["loaded", "lazy/stored"] {
        let map = Map::new(&cluster.open(2, name), data.len());
        assert!(map.load(0, data.len()) == data);
        maps.push(map);
    }
    maps[1].store(PAGE, &data[PAGE..2 * PAGE]);
    let mut log = cluster.open(2, "log");
    log.write_all(b"synced\n").unwrap();
    log.sync_all().unwrap();
    log.write_all(b"not synced\n").unwrap();
    let opened_before = cluster.open(0, "overwritten");

    cluster.crash(2);
    wait_for_members(&cluster, 2);
    for name in ["overwritten", "loaded", "lazy/stored"] {
        assert_contents(&cluster, 0, name, &data);
    }
    let log = fs::read(cluster.path(1, "log")).unwrap();
    assert_eq!(&log[..7], b"synced\n");
    // Its process may have relied on the writes that are now undone.
    assert_eq!(errno(opened_before.read_at(&mut [0], 0)), Some(Errno::IO));
    assert_eq!(cluster.status(0)["unavailable_pages"], 0);
}

#[test]
fn sync_on_a_member_and_its_departure_save_the_writes_of_a_client() {
    let mut cluster = start(2, 1, NO_FLUSH);
    let data = pattern(MIB, 2);
    for name in ["synced", "handed-over"] {
        fs::write(cluster.path(1, name), pattern(MIB, 1)).unwrap();
        store_unflushed(&cluster.path(2, name), &data);
    }
    cluster.open(0, "synced").sync_all().unwrap();
    wait_for("the write-back", || (cluster.status(2)["replication"]["unflushed_files"] == 1).then_some(()));
    assert!(cluster.unmount(1));
    cluster.kill(2);
    cluster.expel_during(2, || assert_contents(&cluster, 0, "synced", &data));
    assert_contents(&cluster, 0, "handed-over", &data);
}

#[test]
fn crash_of_a_writing_client_right_after_a_member_has_left_loses_no_synced_byte() {
    let mut cluster = start(2, 1, NO_FLUSH);
    let mut data = vec![1; MIB];
    data.resize(2 * MIB, 0);
    // The leaving member is the home of one file, and has the fallbacks of both. Half of each is a hole.
    let names = ["homed-on-0", "homed-on-1"];
    for (home, name) in names.into_iter().enumerate() {
        cluster.open(home, name).set_len(data.len() as u64).unwrap();
        for node in [home, 1] {
            cluster.open(node, name).write_all(&data[..MIB]).unwrap();
        }
    }
    let files = names.map(|name| cluster.open(2, name));
    let rewrite = || -> std::io::Result<()> {
        for offset in (0..data.len()).step_by(8 * PAGE) {
            for file in &files {
                file.write_all_at(&data[offset..=offset], offset as u64)?;
            }
        }
        Ok(())
    };
    rewrite().unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| while rewrite().is_ok() {});
        let has_left = cluster.unmount(1);
        cluster.kill(2);
        assert!(has_left);
    });
    cluster.expel(2);
    wait_for_members(&cluster, 1);
    for name in names {
        assert_contents(&cluster, 0, name, &data);
    }
}

#[test]
fn hole_that_has_rolled_back_survives_a_second_client() {
    let mut cluster = start(1, 2, NO_FLUSH);
    cluster.open(0, "file").set_len(4 * PAGE as u64).unwrap();
    let mut file = cluster.open(1, "file");
    file.write_all(&[1; 4 * PAGE]).unwrap();
    cluster.crash(1);
    wait_for_members(&cluster, 2);
    assert_contents(&cluster, 2, "file", &[0; 4 * PAGE]);
    cluster.kill(2);
    cluster.expel_during(2, || assert_contents(&cluster, 0, "file", &[0; 4 * PAGE]));
}

#[test]
fn truncation_zeroes_the_last_page_although_a_dead_client_shares_it() {
    let mut cluster = start(1, 1, "");
    fs::write(cluster.path(0, "file"), [1; PAGE]).unwrap();
    assert_contents(&cluster, 1, "file", &[1; PAGE]);
    let file = cluster.open(0, "file");
    cluster.kill(1);
    cluster.expel_during(1, || file.set_len(1).unwrap());
    assert_eq!(Map::new(&file, PAGE).load(0, 2), [1, 0]);
}

#[test]
fn members_do_not_wait_for_a_sleeping_client_that_has_another_file_open() {
    let options = "memory=64M,failure_timeout_ms=60000";
    let mut cluster = Cluster::with_options(2, options);
    cluster.set_options(&format!("role=client,{options}"));
    cluster.add();
    // A descriptor in this process would block each of its children, whose exec closes it.
    let mut shell = Command::new("sh");
    shell.args(["-c", r#"exec 3>"$0"; echo open >"$1"; read line"#]).stdin(Stdio::piped());
    let marker = cluster.sandbox().path("marker");
    let holder = shell.arg(cluster.path(2, "other")).arg(&marker).spawn().unwrap();
    wait_for("the open", || fs::metadata(&marker).ok());
    cluster.signal(2, Signal::STOP);

    let path = cluster.path(0, "file");
    fs::write(&path, pattern(MIB, 1)).unwrap();
    fs::write(&path, pattern(MIB, 2)).unwrap();
    let mut file = fs::File::options().append(true).open(cluster.path(1, "file")).unwrap();
    file.write_all(b"appended").unwrap();
    fallocate(&file, FallocateFlags::empty(), 0, 8 * MIB as u64).unwrap();
    fallocate(&file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, 0, 7 * MIB as u64).unwrap();
    setxattr(&path, "user.scifs.replicas", b"2", XattrFlags::empty()).unwrap();
    setxattr(&path, "user.scifs.rollback", b"consistent", XattrFlags::empty()).unwrap();
    file.sync_all().unwrap();
    drop(file);
    fs::remove_file(&path).unwrap();
    wait_for("the deletion", || (cluster.status(1)["memory"]["segments_bytes"] == 0).then_some(()));
    // Anything that waits for the client ends only with its expulsion.
    assert_eq!(cluster.nodes()[0].members().len(), 3);
    cluster.signal(2, Signal::CONT);
    holder.wait_with_output().unwrap();
}

#[test]
fn client_sees_each_resize_of_a_file_that_it_has_open_and_keeps_it_after_its_removal() {
    let cluster = start(1, 1, "");
    let mut writer = fs::File::options().append(true).create(true).open(cluster.path(0, "file")).unwrap();
    let reader = cluster.open(1, "file");
    let map = Map::new(&reader, PAGE);
    for round in 1..20 {
        writer.set_len(0).unwrap();
        writer.write_all(&[round]).unwrap();
        writer.write_all(&[round]).unwrap();
        assert_eq!(map.load(0, 3), [round, round, 0]);
    }
    drop(writer);
    fs::write(cluster.path(0, "unused"), pattern(MIB, 1)).unwrap();
    for name in ["file", "unused"] {
        fs::remove_file(cluster.path(0, name)).unwrap();
    }
    let stored_bytes = || cluster.status(0)["memory"]["segments_bytes"].as_u64().unwrap();
    wait_for("the deletion", || (stored_bytes() < MIB as u64).then_some(()));
    assert_eq!(reader.metadata().unwrap().len(), 2);
}

#[test]
fn checkpoint_outlasts_a_sleeping_client() {
    let cluster = start(1, 1, "");
    fs::write(cluster.path(0, "file"), b"data").unwrap();
    cluster.signal(1, Signal::STOP);
    let image = cluster.sandbox().path("image");
    let output = cluster.expel_during(1, || cluster.command("checkpoint", 0, &[&image]));
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn client_writes_its_changes_back_without_a_sync() {
    let mut cluster = start(1, 1, "");
    let data = pattern(3 * MIB, 1);
    store_unflushed(&cluster.path(1, "file"), &data);
    wait_for("the write-back", || (cluster.status(1)["replication"]["unflushed_files"] == 0).then_some(()));
    cluster.kill(1);
    cluster.expel_during(1, || assert_contents(&cluster, 0, "file", &data));
}

#[test]
fn member_hands_its_pages_to_a_member_although_a_client_has_copies() {
    let mut cluster = start(2, 1, "");
    let data = pattern(5 * MIB, 1);
    fs::write(cluster.path(1, "file"), &data).unwrap();
    assert_contents(&cluster, 2, "file", &data);
    assert!(cluster.unmount(1));
    cluster.kill(2);
    cluster.expel_during(2, || assert_contents(&cluster, 0, "file", &data));
}

#[test]
fn last_member_stays_until_its_clients_have_left() {
    let mut cluster = start(1, 2, NO_FLUSH);
    let data = pattern(MIB, 1);
    store_unflushed(&cluster.path(2, "file"), &data);
    assert!(cluster.unmount(2));
    cluster.signal(0, Signal::TERM);
    let log = cluster.sandbox().path("n1.log");
    wait_for("the refusal", || fs::read_to_string(&log).ok()?.contains("only clients").then_some(()));
    assert_contents(&cluster, 1, "file", &data);
    assert!(cluster.unmount(1));
    wait_for("the member to exit", || (!cluster.is_running(0)).then_some(()));
}

#[test]
fn client_that_has_overwritten_pages_can_leave_a_full_cluster() {
    let mut cluster = start(1, 1, NO_FLUSH);
    let data = pattern(8 * MIB, 2);
    fs::write(cluster.path(0, "file"), pattern(8 * MIB, 1)).unwrap();
    store_unflushed(&cluster.path(1, "file"), &data);
    assert_eq!(errno(fs::write(cluster.path(0, "filler"), vec![1; 64 * MIB])), Some(Errno::NOSPC));
    assert!(cluster.unmount(1));
    assert_contents(&cluster, 0, "file", &data);
}

#[test]
fn shutdown_stops_the_clients_too() {
    let mut cluster = start(1, 2, "");
    fs::write(cluster.path(2, "file"), b"data").unwrap();
    cluster.sandbox().ok(&["shutdown", "n1"]);
    wait_for("all nodes to exit", || (0..3).all(|node| !cluster.is_running(node)).then_some(()));
}

#[test]
fn clients_share_files_although_they_accept_no_connections() {
    // The rule for the clients' ports must precede the one for local addresses.
    let script = "ip link set lo up; ip rule add priority 2 lookup local; ip rule delete priority 0
                  ip rule add priority 1 ipproto tcp dport 7002-7003 prohibit; echo; exec cat";
    let mut unshare = Command::new("unshare");
    unshare.args(["--net", "sh", "-ec", script]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut network = ChildGuard(unshare.spawn().unwrap());
    network.0.stdout.as_mut().unwrap().read_exact(&mut [0]).expect("this test needs ip(8)");
    let wrapper = ["nsenter".into(), format!("--net=/proc/{}/ns/net", network.0.id())];
    let sandbox = Sandbox::new("client-tunnels");
    let nodes = [0, 1, 2, 3].map(|node| {
        let role = if node < 2 { "member" } else { "client" };
        let join = if node == 0 { "" } else { ",join=127.0.0.1:7000" };
        let options = format!("memory=64M,role={role},listen=127.0.0.1:700{node}{join}");
        let mut daemon = Daemon::mount(&sandbox, &format!("n{node}"), &options, &wrapper).unwrap();
        daemon.wait_until_ready().unwrap();
        daemon
    });
    let path = |node: usize| nodes[node].mountpoint().join("file");
    for (writer, reader) in [(2, 3), (3, 2), (1, 2), (3, 1)] {
        let data = pattern(3 * MIB, writer + 4 * reader);
        let mut file = fs::File::create(path(writer)).unwrap();
        file.write_all(&data).unwrap();
        assert!(fs::read(path(reader)).unwrap() == data);
        fs::File::open(path(reader)).unwrap().sync_all().unwrap();
    }
    let log = |name| fs::read_to_string(sandbox.path(name)).unwrap();
    assert!(log("n3.log").contains("a member relays the traffic"));
    assert!(!log("n0.log").contains("expel"), "{}", log("n0.log"));
}

fn fsx() -> PathBuf {
    let scifs = binary("scifs").unwrap();
    let tools = fs::read_dir(scifs.ancestors().nth(2).unwrap().join("tools")).into_iter().flatten();
    let mut candidates = tools.map(|tool| tool.unwrap().path().join("bin/fsx"));
    candidates.find(|path| path.exists()).expect("fsx is missing; run: cargo xtask setup file-tests")
}

#[test]
#[ignore = "needs fsx, which the suite posix/clients installs"]
fn fsx_on_a_member_reports_no_error_while_clients_join_read_and_are_killed() {
    /// Each batch stalls the member until its clients have been expelled.
    const BATCH: usize = 4;
    let cluster = start(2, 0, "");
    let sandbox = cluster.sandbox();
    let config = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/config/fsx.toml");
    let run_fsx = |seed: usize| {
        let mut command = Command::new(fsx());
        command.args(["-q", "-N", "100", "-S", &seed.to_string(), "-f", config, "-P"]).arg(&sandbox.dir);
        ChildGuard(command.arg(cluster.path(1, "fsx")).spawn().unwrap())
    };
    let options = format!("role=client,memory=16M,listen=127.0.0.1:0,join={}", cluster.nodes()[0].address);
    cluster.open(1, "fsx");

    let finished_runs = AtomicUsize::new(0);
    let use_clients = || {
        for batch in 0..scios::sample_size(8, 100) / BATCH {
            let names: Vec<_> = (0..BATCH).map(|number| format!("c{batch}-{number}")).collect();
            let mut clients: Vec<_> =
                names.iter().map(|name| Daemon::mount(sandbox, name, &options, &[]).unwrap()).collect();
            let mut readers = Vec::new();
            for client in &mut clients {
                client.wait_until_ready().unwrap();
                let file = client.mountpoint().join("fsx");
                fs::read(&file).unwrap();
                // The kill is to interrupt a read.
                let script = r#"while cat "$0"; do :; done >/dev/null 2>&1"#;
                readers.push(ChildGuard(Command::new("sh").args(["-c", script]).arg(file).spawn().unwrap()));
            }
            // Without this, fsx would spend the whole test stalled by one batch after another.
            wait_for("a run of fsx", || (finished_runs.load(Ordering::Relaxed) > batch).then_some(()));
            for client in &mut clients {
                fs::read(client.mountpoint().join("fsx")).unwrap();
                client.kill();
            }
            for name in &names {
                sandbox.expel(name);
            }
        }
        wait_for_members(&cluster, 2);
    };
    std::thread::scope(|scope| {
        let clients = scope.spawn(use_clients);
        let mut seed = 0;
        while !clients.is_finished() {
            seed += 1;
            assert!(run_fsx(seed).0.wait().unwrap().success(), "fsx failed with seed {seed}");
            finished_runs.store(seed, Ordering::Relaxed);
        }
    });
    assert_eq!(cluster.status(0)["unavailable_pages"], 0);
}

#[test]
fn changes_that_wait_for_a_sleeping_client_delay_no_other_request() {
    const CHANGES: usize = 100;
    let mut cluster = Cluster::with_options(1, "memory=64M,failure_timeout_ms=30000");
    cluster.set_options("memory=64M,failure_timeout_ms=30000,role=client");
    cluster.add();
    fs::write(cluster.path(0, "unrelated"), b"data").unwrap();
    let names: Vec<_> = (0..CHANGES).map(|number| number.to_string()).collect();
    for name in &names {
        fs::write(cluster.path(0, name), b"data").unwrap();
    }
    wait_for("the client to cache the names and the attributes", || {
        assert!(names.iter().all(|name| cluster.path(1, name).exists()));
        (super::caches::leases(&cluster, 1) >= 2 * CHANGES as u64).then_some(())
    });
    cluster.signal(1, Signal::STOP);
    std::thread::scope(|scope| {
        let (sender, started) = std::sync::mpsc::channel();
        for (number, name) in names.iter().enumerate() {
            let (path, sender) = (cluster.path(0, name), sender.clone());
            let change = scope.spawn(move || {
                let mut file = fs::File::options().append(true).open(&path).unwrap();
                sender.send(rustix::thread::gettid()).unwrap();
                if number % 2 == 0 {
                    rustix::fs::chmod(path, rustix::fs::Mode::RUSR).unwrap();
                } else {
                    file.write_all(b"more").unwrap();
                }
            });
            let status = format!("/proc/self/task/{}/status", started.recv().unwrap());
            while !change.is_finished()
                && fs::read_to_string(&status).is_ok_and(|text| text.contains("(running)"))
            {
                std::thread::yield_now();
            }
        }
        assert_eq!(std::io::read_to_string(cluster.open(0, "unrelated")).unwrap(), "data");
        // A read that queued behind the changes would have returned only after the client's expulsion.
        assert_eq!(cluster.nodes()[0].members().len(), 2);
        cluster.signal(1, Signal::CONT);
    });
}
