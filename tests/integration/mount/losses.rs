//! What programs that survive the expulsion of their node can rely on: closed files are whole, discarded writes
//! are reported, and former holders of locks change nothing.

use std::fs::{self, File};
use std::io::Write;
use std::process::Command;

use rustix::process::Signal;
use scifs_harness::{Cluster, Daemon, Sandbox, assert_success, run, wait_for};

use super::process::{EIO, Process, Spawn, value};
use super::rollback::wait_for_members;

const OPTIONS: &str = "memory=64M,replicate_ms=3600000";
const VICTIM: usize = 2;

fn cluster(options: &str) -> Cluster {
    Cluster::with_options(3, &format!("{OPTIONS},{options}"))
}

/// Starts a process in the victim's mount, and has it run some commands.
fn start(cluster: &Cluster, commands: &[&str]) -> Process {
    let mut process = cluster.spawn(VICTIM);
    process.run(&format!("chdir {}", cluster.mountpoint(VICTIM).display()));
    for command in commands {
        process.run(command);
    }
    process
}

fn expel_victim(cluster: &Cluster, meanwhile: impl FnOnce()) {
    cluster.signal(VICTIM, Signal::STOP);
    cluster.expel(VICTIM);
    wait_for_members(cluster, &[0, 1]);
    meanwhile();
    cluster.signal(VICTIM, Signal::CONT);
    wait_for_members(cluster, &[0, 1, VICTIM]);
}

fn syncs(cluster: &Cluster, node: usize, name: &str) -> bool {
    File::open(cluster.path(node, name)).unwrap().sync_all().is_ok()
}

fn rolled_back_files(cluster: &Cluster) -> Vec<String> {
    let report = assert_success(&cluster.command("check", 0, &["--json"]), "check");
    let report: serde_json::Value = serde_json::from_str(&report).unwrap();
    let files = report["rolled_back_files"].as_array().unwrap();
    files.iter().map(|file| file["path"].as_str().unwrap().rsplit('/').next().unwrap().into()).collect()
}

fn check_closed_files(victim_options: &str) {
    let mut cluster = Cluster::with_options(2, OPTIONS);
    cluster.set_options(&format!("{OPTIONS},{victim_options}"));
    cluster.add();
    wait_for("the voters", || (cluster.status(0)["voters_settled"] == true).then_some(()));
    fs::write(cluster.path(0, "replaced"), "old").unwrap();
    start(&cluster, &["open f written rw", "pwrite f 0 7", "close f"]);
    start(&cluster, &["open f mapped rw", "truncate f 4096", "map f 1", "store f 0 7", "close f"]);
    let _still_open = start(&cluster, &["open f new rw", "pwrite f 0 7", "rename new replaced"]);
    cluster.crash(VICTIM);
    wait_for_members(&cluster, &[0, 1]);
    for name in ["written", "mapped", "replaced"] {
        assert_eq!(fs::read(cluster.path(0, name)).unwrap().first(), Some(&7), "{name}");
        assert!(syncs(&cluster, 0, name), "{name}");
    }
    assert!(rolled_back_files(&cluster).is_empty());
}

#[test]
fn closed_and_renamed_files_are_whole_with_replicas() {
    check_closed_files("replicas=2");
}

#[test]
fn closed_and_renamed_files_are_whole_with_consistent_rollback() {
    check_closed_files("replicas=2,rollback=consistent");
}

#[test]
fn closed_and_renamed_files_of_a_client_are_whole() {
    check_closed_files("role=client");
}

#[test]
fn rollback_is_listed_and_fails_the_next_sync_or_replacing_rename() {
    let cluster = cluster("replicas=2");
    fs::write(cluster.path(0, "good"), "good").unwrap();
    let names = ["here", "locked", "renamed", "there"];
    let mut writers = names.map(|name| start(&cluster, &[&format!("open f {name} rw"), "pwrite f 0 7"]));
    expel_victim(&cluster, || {});
    for writer in &mut writers {
        assert_eq!(["seek_end f", "close f"].map(|command| writer.try_run(command)), [EIO, EIO]);
    }
    assert_eq!(rolled_back_files(&cluster), names);

    assert_eq!([VICTIM, VICTIM, 0].map(|node| syncs(&cluster, node, "here")), [false, true, true]);
    assert_eq!([0, VICTIM].map(|node| syncs(&cluster, node, "there")), [false, true]);
    start(&cluster, &["open f locked rw", "flock f exclusive try", "fsync f"]);
    let mut reader = start(&cluster, &["open f locked r", "flock f shared wait"]);
    assert_eq!(reader.try_run("fsync f"), EIO, "only a writer with a lock is recovering");
    for _ in 0..2 {
        assert_eq!(writers[0].try_run("rename renamed good"), EIO);
    }
    // RocksDB moves its log aside when it starts. That replaces nothing, and the file keeps its error.
    writers[0].run("rename renamed aside");
    assert_eq!(writers[0].try_run("rename aside good"), EIO);
    assert!(!syncs(&cluster, 0, "aside"));
    assert_eq!(fs::read(cluster.path(0, "good")).unwrap(), b"good");

    fs::write(cluster.path(0, "here"), "rewritten").unwrap();
    assert_eq!(rolled_back_files(&cluster), ["aside", "locked", "there"]);
}

#[test]
fn discarded_lazy_stores_fail_the_next_sync_without_replicas() {
    let cluster = cluster("consistency=lazy");
    let mut file = cluster.open(0, "file");
    file.write_all(&[1; 4096]).unwrap();
    drop(file);
    let mut writer = start(&cluster, &["open f file rw", "share f 1", "load f 0"]);
    // Without a second writer, the next periodic flush would make the victim the page's owner. An owner keeps
    // its stores when it is expelled, and then there is nothing to report.
    let mut other = cluster.spawn(0);
    other.open("file");
    other.run("share file 1");
    other.run("start_counting file 0");
    writer.run("start_counting f 0");
    expel_victim(&cluster, || {});
    assert_eq!([VICTIM, 0].map(|node| syncs(&cluster, node, "file")), [false, true]);
}

#[test]
fn workers_cannot_use_a_file_whose_writes_their_server_has_lost_until_one_syncs_it() {
    let cluster = cluster("replicas=2");
    let mut server = start(&cluster, &["open f table rw", "pwrite f 0 1", "fsync f", "pwrite f 0 2"]);
    expel_victim(&cluster, || {});
    // Other programs are not affected, and cannot take the error away.
    assert_eq!(start(&cluster, &[]).run("child reopen table pread 0"), "1");
    assert!(!syncs(&cluster, 0, "table"));
    assert_eq!(server.run("child reopen table pread 0"), "errno 5");
    assert_eq!(server.run("child reopen table close"), "errno 5");
    assert_eq!(server.run("child reopen table fsync"), "errno 5");
    assert_eq!(server.run("child reopen table pread 0"), "1");
}

/// Unlike a stopped node, the victim of a partial partition finds its removal and the rollback in the log.
#[test]
fn workers_cannot_use_a_file_whose_writes_their_server_has_lost_in_a_partial_partition() {
    let sandbox = Sandbox::new("partition");
    // The nodes share one network namespace, in which their groups tell their sockets apart.
    let mount = |number: u32, join: &str, network: &[&str]| {
        let options = format!("{OPTIONS},replicas=2,failure_timeout_ms=3000,allow_other");
        let options = format!("{options},listen=127.0.0.{number}:0{join}");
        let group = format!("--regid={number}");
        let wrapper = [network, &["setpriv", "--keep-groups", &group]].concat();
        let wrapper: Vec<_> = wrapper.into_iter().map(String::from).collect();
        let mut node = Daemon::mount(&sandbox, &format!("n{number}"), &options, &wrapper).unwrap();
        node.wait_until_ready().unwrap();
        node
    };
    let leader = mount(1, "", &["unshare", "--net", "sh", "-c", r#"ip link set lo up && exec "$@""#, "sh"]);
    let network = format!("--net=/proc/{}/ns/net", leader.pid());
    let join = format!(",join={}", leader.address);
    let [peer, victim] = [2, 3].map(|number| mount(number, &join, &["nsenter", &network]));
    wait_for("the voters", || (victim.status()["voters_settled"] == true).then_some(()));
    let mut server = Process::start(victim.mountpoint());
    server.run(&format!("chdir {}", victim.mountpoint().display()));
    for command in ["open f table rw", "pwrite f 0 1", "fsync f", "pwrite f 0 2"] {
        server.run(command);
    }

    let nft = |rules| run(Command::new("nsenter").args([&network, "nft", rules])).unwrap();
    nft("add table ip t; add chain ip t c { type filter hook output priority 0; }");
    nft("add rule ip t c skgid 2 ip daddr 127.0.0.3 drop; add rule ip t c skgid 3 ip daddr 127.0.0.2 drop");
    // This needs the broken link, and so waits until the leader has removed the newer of the two nodes. It
    // fails if the file was open by then.
    let seen = fs::read(peer.mountpoint().join("table")).map(|data| data[0]);
    assert!(matches!(seen, Err(_) | Ok(1)), "{seen:?}");
    nft("delete table ip t");

    let table = victim.mountpoint().join("table");
    assert_eq!(wait_for("the victim to rejoin", || fs::read(&table).ok())[0], 1);
    assert_eq!(server.run("child reopen table pread 0"), "errno 5");
    assert_eq!(server.run("child reopen table fsync"), "errno 5");
    assert_eq!(server.run("child reopen table pread 0"), "1");
}

#[test]
fn process_that_has_lost_a_lock_changes_nothing_until_it_gives_the_lock_up() {
    const CHANGES: [&str; 10] = [
        "mv spare data",
        "rm data",
        "ln data link",
        "ln -s data link",
        "mkdir new",
        "rmdir dir",
        "chmod 0 data",
        "touch new",
        "echo x >data",
        "echo x >>data",
    ];
    let cluster = cluster("replicas=1");
    let mut bystander = start(&cluster, &["shell touch spare data; mkdir dir"]);
    let cases = [
        ("flock f exclusive try", "close f"),
        ("flock f shared try", "flock f none try"),
        ("lock f posix try write 0 1", "close f"),
        ("lock f posix try write 1 1", "lock f posix try none 0 0"),
        ("lock f ofd try write 2 1", "close f"),
    ];
    let mut holders = Vec::new();
    for (number, (lock, _)) in cases.iter().enumerate() {
        holders.push(start(&cluster, &[&format!("open f lock{} rw", number.min(1)), lock]));
    }
    expel_victim(&cluster, || fs::write(cluster.path(0, "data"), "next holder").unwrap());

    for (holder, (lock, give_up)) in holders.iter_mut().zip(cases) {
        assert_eq!(holder.try_run("rename spare data"), EIO, "{lock}");
        for change in CHANGES {
            assert_ne!(holder.run(&format!("shell exec 2>/dev/null; {change}")), "0", "{lock}: {change}");
        }
        bystander.run("reopen own pwrite 0 1");
        holder.try_run(give_up);
        assert_eq!(holder.try_run("reopen own pwrite 0 1"), value(8), "{lock}, then {give_up}");
    }
    assert_eq!(fs::read(cluster.path(0, "data")).unwrap(), b"next holder");
}

#[test]
fn process_that_loses_its_lock_in_a_rollback_cannot_rename() {
    let mut cluster = cluster("replicas=2");
    let mut holder = cluster.spawn(0);
    holder.open("file");
    holder.run("flock file exclusive try");
    let _writer = start(&cluster, &["open f file rw", "pwrite f 0 1"]);
    cluster.crash(VICTIM);
    wait_for_members(&cluster, &[0, 1]);
    cluster.open(1, "file").lock().unwrap();
    cluster.open(0, "spare");
    let rename = format!("rename {0}/spare {0}/other", cluster.mountpoint(0).display());
    assert_eq!(holder.try_run(&rename), EIO);
    assert_eq!(holder.try_run("close file"), EIO);
    holder.run(&rename);
}
